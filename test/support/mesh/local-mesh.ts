// `npm run local [FILE]`: runs the agent's data path on loopback, without root, redirect or config
// server. All workloads of FILE run on this machine. Each client workload gets a port for each
// service. From there a request takes the same path as on a host: route, balance, mTLS, authorize,
// app. Saving FILE reloads the configuration.

import { watchFile } from "node:fs";
import { createServer } from "node:http";
import { readResources } from "#agent/api/read-yaml.ts";
import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import type { ThreadSnapshot } from "#agent/control/supervisor/thread-messages.ts";
import { CONTENT_ENCODERS } from "#agent/os/compression/encoders.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { threadCpuMs } from "#agent/os/sys/thread-cpu.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { installCompression } from "#agent/proxy/filters/compression/filter.ts";
import { startOnceWith } from "#agent/thread/plugins/sandbox-start.ts";
import { startPlugins } from "#agent/thread/plugins/start-plugins.ts";
import { ThreadModules } from "#agent/thread/plugins/thread-modules.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";
import { admitLocally } from "#registry/plugins/local-admission.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { type RealPlane, realPlane } from "./real-proxy.ts";

const HERE = "127.0.0.1";
const HOST = "local";

const printProblems = (problems: readonly Problem[]): void => {
  for (const { document, path, reason, severity } of problems)
    console.error(`${severity}: ${[document, path, reason].filter(Boolean).join(" ")}`);
};

/** Moves a Workload to this machine, ignoring the hosts that the file names. */
function moveHere(document: ResourceDocument): ResourceDocument {
  if (document.kind !== "Workload") return document;
  const { hostSelector: _, ...spec } = readWorkload(document);
  return { ...document, spec: { ...spec, hosts: [HOST] } };
}

/** Compiles the file and prints its problems. Returns undefined if it has errors. */
async function load(file: string, meshPort: number): Promise<ThreadSnapshot | undefined> {
  const read = readResources(await Bun.file(file).text(), file);
  const admitted = await admitLocally(read.resources, startOnceWith(threadCpuMs));
  if (!admitted.ok) {
    printProblems([...read.problems, ...admitted.error]);
    return undefined;
  }
  const resources = admitted.value.documents.map(moveHere);
  const serviceAccounts = resources.flatMap((one) =>
    one.kind === "Workload"
      ? [`${one.metadata.namespace}/${readWorkload(one).serviceAccount}`]
      : [],
  );
  const host = { name: HOST, serviceAccounts, addresses: [HERE] };
  const input = { resources, hosts: [host], reservations: [], discovered: [], nowMs: 0 };
  const catalog = buildCatalog(input);
  if (!catalog.ok) {
    printProblems([...read.problems, ...catalog.error]);
    return undefined;
  }
  const { snapshot, problems } = compile({
    epoch: 1,
    version: 1,
    host,
    resources,
    ...catalog.value,
    mesh: { trustDomain: "mesh.local", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
    slots: new SlotAllocator(64, 16_384).draft(),
    ports: new PortAllocator().draft(),
  });
  const all = [...read.problems, ...catalog.value.warnings, ...problems];
  printProblems(all);
  if (all.some(({ severity }) => severity === "error")) return undefined;
  const endpoints = snapshot.endpoints.map((one) =>
    one.mesh === undefined ? one : { ...one, mesh: { ...one.mesh, port: meshPort } },
  );
  return { ...snapshot, endpoints, pluginModules: admitted.value.modules };
}

/** Starts an echo app on each workload port where no program listens yet. */
function startApps({ workloads }: Snapshot): void {
  for (const { name, ports } of workloads)
    for (const { appPort, appAddress, protocol } of ports) {
      if (protocol === "udp") continue;
      const app = createServer((request, response) => {
        response.end(`${name}: ${request.method} ${request.url}\n`);
      });
      app.on("error", (error: NodeJS.ErrnoException) => {
        if (error.code !== "EADDRINUSE") throw error;
        console.log(`${name}: uses the program that listens on ${appAddress}:${appPort}`);
      });
      app.listen(appPort, appAddress);
    }
}

/** Issues an identity for each workload, from a CA that exists only in this process. */
async function makeKeys({ workloads }: Snapshot) {
  const ca = await testCa();
  const identities = await Promise.all(
    workloads.map(({ identity }) => testLeaf(ca, [identity], 86_400_000)),
  );
  return { identities, trustBundle: [ca.anchor] };
}

function listenForCallers({ workloads, services }: Snapshot, { listen }: RealPlane): void {
  workloads.forEach((caller, index) => {
    for (const { name, vip4, ports } of services)
      for (const { port, protocol } of ports) {
        if (vip4 === undefined || protocol === "udp") continue;
        const at = listen("outbound", { address: vip4, port }, index);
        console.log(`curl http://${HERE}:${at}/   # ${caller.name} calls ${name}:${port}`);
      }
  });
}

const file = process.argv[2] ?? "docs/examples/local.yaml";
const loop = new Loop();
const local = realPlane(loop, HOST, {}, console.error, (lines) => process.stdout.write(lines));
await loop.start();
const first = await load(file, 0);
if (first === undefined) process.exit(1);
const meshPort = local.listenMesh(await makeKeys(first));
const modules = new ThreadModules();
startPlugins(local.plane, loop, modules, ({ name, reason }) => console.error(`${name}: ${reason}`));
installCompression(local.plane, CONTENT_ENCODERS);
const serve = async (): Promise<void> => {
  const snapshot = await load(file, meshPort);
  if (snapshot === undefined) return;
  modules.update(snapshot);
  local.plane.swap(snapshot);
};
await serve();
startApps(first);
listenForCallers(first, local);
console.log(`Save ${file} to change the configuration; restart for new workloads or code.`);
watchFile(file, { interval: 300 }, () => void serve().catch(console.error));
