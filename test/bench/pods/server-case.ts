// One case of `npm run bench:pods`: `server-case.ts SERVICES PODS` prints the CPU milliseconds for a
// change of one pod. The source, the runner, the store on disk, the model and the push are real. The
// clock is virtual, so no idle time counts. A script replaces the API server, with prepared events.
import { generateKeyPairSync, sign } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { setImmediate } from "node:timers/promises";
import { SESSION_PROTOCOL } from "#agent/api/session/session.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { ANNOUNCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { kubernetesSource } from "#registry/sources/kubernetes/kubernetes.ts";
import { SourceRunner, WRITE_GAP_MS } from "#registry/sources/runner.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { ClusterObjects } from "#test/support/istio/cluster-objects.ts";
import { PushedMesh } from "#test/support/server/pushed-mesh.ts";

const WARM_UP_CHANGES = 240;
/** They span four of the runner's periodic comparisons, which the result includes. */
const CHANGES = 480;
const [services = 0, pods = 0] = process.argv.slice(2).map(Number);

const written: { kind: string; json: string }[] = [];
class RecordedObjects extends ClusterObjects {
  protected override write(kind: string, _key: string, object: object): void {
    written.push({ kind, json: JSON.stringify(object) });
  }
}
const toggle = new RecordedObjects().fill(services, pods);
const lists = Map.groupBy(written.splice(0), ({ kind }) => kind);
const changes = Array.from({ length: WARM_UP_CHANGES + CHANGES }, (_, i) => {
  toggle((i * 7_919) % pods);
  return written.splice(0).map(({ kind, json }) => ({
    kind,
    line: Buffer.from(`{"type":"MODIFIED","object":${json}}\n`),
  }));
});

const watches = new Map<string, ServerResponse>();
const api = createServer((request, response) => {
  const { pathname, searchParams } = new URL(request.url ?? "", "http://api");
  const kind = pathname.slice(pathname.lastIndexOf("/") + 1);
  const items = lists.get(kind)?.map(({ json }) => json) ?? [];
  if (searchParams.has("watch")) watches.set(kind, response);
  else response.end(`{"metadata":{"resourceVersion":"1"},"items":[${items}]}`);
});
await new Promise<void>((resolve) => api.listen(0, "127.0.0.1", resolve));

const directory = mkdtempSync(`${tmpdir()}/ironmesh-pods-`);
const server = new PushedMesh(new SqliteStore({ path: `${directory}/store`, epoch: 1 }));
const { clock, mesh, store, hub } = server;
await mesh.open();
await server.join("vm", [], "10.0.0.1");
let pushes = 0;
const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
const send = async (text: string): Promise<void> => {
  const { type, epoch, version, payload } = JSON.parse(text);
  if (type !== "delta") return;
  sign("sha256", Buffer.from(payload), privateKey); // PushedMesh signs nothing.
  await setImmediate();
  session?.receive(JSON.stringify({ type: "ack", epoch, version }));
  pushes++;
};
const session = hub.connect(
  { host: "vm", remoteAddress: undefined },
  { send, close: console.error, isAlive: async () => true },
);
const hello = { type: "hello", agentVersion: "1", host: "vm", epoch: 0, version: 0, chunks: [] };
session?.receive(
  JSON.stringify({ ...hello, capabilities: ANNOUNCED, features: [SESSION_PROTOCOL] }),
);

const deps = { log: SILENT_LOG, random: new SeededRandom(1) };
const address = `http://127.0.0.1:${(api.address() as AddressInfo).port}`;
const config = {
  name: "k8s",

  address,
  token: "token",
  namespaces: ["shop"],
  cidrs: ["10.0.0.0/8"],
};
const source = kubernetesSource(config, { ...deps, clock: systemClock(), timers: systemTimers() });
let event = Promise.withResolvers<void>();
new SourceRunner(
  {
    ...source,
    run: (sink, signal) =>
      source.run({ ...sink, changed: (read) => event.resolve(sink.changed(read)) }, signal),
  },
  { ...deps, clock, timers: clock, state: () => store.state(), discover: mesh.discover.bind(mesh) },
).start();
await event.promise;
await server.settle();
while (!watches.has("pods") || !watches.has("endpointslices")) await setImmediate();

let start = process.cpuUsage();
for (const [i, events] of changes.entries()) {
  if (i === WARM_UP_CHANGES) start = process.cpuUsage();
  const before = pushes;
  event = Promise.withResolvers();
  for (const { kind, line } of events) watches.get(kind)?.write(line);
  await event.promise;
  for (clock.pass(WRITE_GAP_MS); pushes === before; clock.pass(1)) await setImmediate();
}
const { user, system } = process.cpuUsage(start);
console.log((user + system) / 1_000 / CHANGES);
rmSync(directory, { recursive: true });
process.exit();
