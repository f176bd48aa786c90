// Runs the Istio lab for manual tests. `up` stays in the foreground, and the other commands reach it
// through a Unix socket. See docs/development/istio-lab.md.
import { spawnSync } from "node:child_process";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { z } from "zod";
import { ADDRESS, enter, HOST_NAMES } from "#test/support/hosts/hosts.ts";
import { fillTokenSecrets } from "#test/support/istio/token-secrets.ts";
import { IstioLab } from "./lab.ts";

const USAGE = `usage: bun test/e2e/istio/main.ts COMMAND
  up [--connect] [--deno] [--only-sidecars]   start the lab, and stay in the foreground
  down                                        remove the lab
  list                                        list the hosts and pods, and the directory of the logs
  exec WHERE COMMAND...                       run a command on a, b or c as root, as vm, or in a pod
  call WHERE HOST                             send one request with each protocol, as vm or from a pod
  add-pod NAMESPACE APP MODE [ACCOUNT]        MODE is ambient, sidecar, sidecar-hbone or plain
  add-service NAMESPACE APP                   add a Service for the app's pods
  add-waypoint NAMESPACE NAME                 add a waypoint, or another pod to it
  delete-pod POD [PRE_STOP_SECONDS]           terminate a pod gracefully (default: 2 s)
  ready POD true|false                        report a pod's readiness
  stop|start a|b|server|api-server            kill or start an agent, the config server or the API server`;
const SOCKET = process.env["IRONMESH_LAB_SOCKET"] ?? "dist/istio-lab.sock";
const POD_MODE = z.enum(["ambient", "sidecar", "sidecar-hbone", "plain"]);
const PROGRAM = z.enum(["a", "b", "server", "api-server"]);

const [command = "", ...args] = process.argv.slice(2);
if (command === "up") await up();
else process.exitCode = await forward();

function send(words: readonly string[]): Promise<Response | undefined> {
  const request = { unix: SOCKET, method: "POST", body: JSON.stringify(words) };
  return fetch("http://lab", request).catch(() => undefined);
}

async function forward(): Promise<number> {
  const response = await send([command, ...args]);
  if (!response?.ok) {
    console.error((await response?.text()) ?? `no lab runs: start it with "up"\n${USAGE}`);
    return 1;
  }
  if (command === "exec")
    return spawnSync("env", (await response.json()) as string[], { stdio: "inherit" }).status ?? 1;
  console.log(await response.text());
  return 0;
}

async function up(): Promise<void> {
  const flag = { type: "boolean", default: false } as const;
  const { values } = parseArgs({
    args,
    options: { connect: flag, deno: flag, "only-sidecars": flag },
  });
  for (const name of ["IRONMESH_ISTIO", "IRONMESH_PLATFORMS"])
    if (!process.env[name])
      throw new Error(`${name} is not set: see docs/development/istio-lab.md`);
  if (await send(["list"])) throw new Error('a lab already runs: remove it with "down"');
  const lab = await IstioLab.up({
    usesDeno: values.deno,
    hasOnlySidecars: values["only-sidecars"],
  });
  const { directory } = lab.mesh.hosts;
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"])
    process.on(signal, () => lab.down().then(() => process.exit()));
  mkdirSync(`${directory}/bin`);
  for (const name of ["echo-client", "echo-server"])
    writeFileSync(
      `${directory}/bin/${name}`,
      `#!/bin/sh\nexec node ${directory}/${name}.mjs "$@"\n`,
      { mode: 0o755 },
    );
  // These find Services and Secrets from kubectl. They fail while the API server is stopped.
  setInterval(
    () => Promise.allSettled([lab.cluster.slices.reconcile(), fillTokenSecrets(lab.cluster.api)]),
    2_000,
  );
  rmSync(SOCKET, { force: true });
  Bun.serve({
    unix: SOCKET,
    async fetch(request, server) {
      server.timeout(request, 0);
      return new Response(
        String((await execute(lab, (await request.json()) as string[])) ?? "done"),
      );
    },
    error: ({ message }) => new Response(message, { status: 400 }),
  });
  if (values.connect) await connect(lab).catch(console.error);
  console.log(`${list(lab)}\nthe lab is up`);
}

async function connect(lab: IstioLab): Promise<void> {
  console.log(await lab.connect());
  await lab.export("ledger");
  await lab.export("reports");
}

async function execute(lab: IstioLab, [verb, ...words]: readonly string[]): Promise<unknown> {
  const { cluster, mesh } = lab;
  const word = (index: number): string => {
    if (words[index] === undefined) throw new Error(USAGE);
    return words[index];
  };
  switch (verb) {
    case "down":
      return void setTimeout(() => process.kill(process.pid), 100);
    case "list":
      return list(lab);
    case "exec":
      return JSON.stringify([...envArguments(lab, word(0)), word(1), ...words.slice(2)]);
    case "call":
      return JSON.stringify(await lab.call(word(0), word(1)), undefined, 2);
    case "add-pod": {
      const mode = POD_MODE.parse(word(2));
      await cluster.api.createNamespace(word(0));
      return (await cluster.addPod({ namespace: word(0), app: word(1), mode, account: words[3] }))
        .name;
    }
    case "add-service":
      return cluster.addService(word(0), word(1));
    case "add-waypoint":
      return (await cluster.addWaypoint(word(0), word(1))).name;
    case "delete-pod":
      return cluster.deletePod(cluster.pod(word(0)), Number(words[1] ?? 2) * 1_000);
    case "ready":
      return cluster.setReady(cluster.pod(word(0)), z.stringbool().parse(word(1)));
    case "stop":
    case "start": {
      const name = PROGRAM.parse(word(0));
      await (name === "api-server" ? cluster.api.kill() : mesh.kill(name));
      if (verb === "stop") return undefined;
      if (name === "api-server") return cluster.api.start();
      return void (name === "server" ? mesh.startServer() : mesh.startAgent(name));
    }
    default:
      throw new Error(USAGE);
  }
}

/** The arguments of env(1) that run a command on a host or as a client. */
function envArguments(lab: IstioLab, where: string): readonly string[] {
  const { hosts } = lab.mesh;
  const path = `PATH=${hosts.directory}/bin:${hosts.directory}:${process.env["PATH"]}`;
  const host = HOST_NAMES.find((name) => name === where);
  if (host === undefined) return [path, ...lab.enter(where)];
  return [
    path,
    `KUBECONFIG=${lab.cluster.api.kubeconfig}`,
    `IRONMESH_CONFIG=${hosts.directory}/contexts`,
    `IRONMESH_ADMIN_SOCKET=${lab.mesh.stateOf(`agent-${host}`)}/admin.sock`,
    ...enter(hosts.namespaceOf(host), { uid: 0 }),
  ];
}

function list({ mesh, cluster }: IstioLab): string {
  const hosts = HOST_NAMES.map((host) => [host, ADDRESS[host], "host"]);
  const pods = [...cluster.pods].map((pod) => [
    pod.name,
    pod.sandbox.address,
    pod.mode,
    `${pod.namespace}/${pod.account}`,
  ]);
  const rows = [...hosts, ...pods].map((row) =>
    row
      .map((cell) => cell.padEnd(18))
      .join(" ")
      .trim(),
  );
  return `${rows.join("\n")}\nlogs: ${mesh.hosts.directory}`;
}
