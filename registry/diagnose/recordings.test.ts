// Tests the automatic recording of failed requests on failing edges of the graph.
import { expect, test } from "bun:test";
import type { EdgeSample } from "#agent/api/messages/edge-report.ts";
import type { FailedCall } from "#agent/api/messages/failed-call.ts";
import type { Role } from "#agent/api/operator/roles.ts";
import { EDGES_FORMAT } from "#agent/api/session/edges.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { recordingPage } from "#registry/dashboard/views/recording-view.ts";
import { EdgeHistory } from "#registry/traffic/edge-history.ts";
import {
  identityOf,
  RecordedMesh,
  refusalOf,
  workloadOf,
} from "#test/support/server/recorded-mesh.ts";
import { sample } from "#test/support/server/reporting-mesh.ts";
import {
  ENDS_AFTER_MS,
  FIRST_CALLS,
  LAST_CALLS,
  QUERIES_MAX,
  RECORDINGS_MAX,
  RECORDINGS_PER_EDGE_MAX,
  RETENTION_MS,
  type Recording,
  Recordings,
} from "./recordings.ts";

const CART = { workload: "cart", namespace: "shop", identity: identityOf("shop/cart") };
const PAY = { workload: "pay", namespace: "bank", identity: identityOf("bank/pay") };

const edge = (failed: number, parts: Partial<EdgeSample> = {}): EdgeSample =>
  sample("cart", "pay", {
    source: CART,
    destination: PAY,
    service: "pay.bank.mesh",
    requests: 100,
    failed,
    ...parts,
  });
const call = (path: string, parts: Partial<FailedCall> = {}): FailedCall => ({
  id: path,
  agoMs: 0,
  protocol: "http",
  method: "GET",
  path,
  status: 500,
  flags: "-",
  durationMs: 1,
  attempts: 1,
  ...parts,
});

async function start() {
  const mesh = await RecordedMesh.start();
  const { clock, hub } = mesh;
  const edges = new EdgeHistory({ clock, log: SILENT_LOG });
  const recordings = new Recordings({ hub, edges, clock, timers: clock, log: SILENT_LOG });
  /** Hosts report these samples every five seconds. */
  const run = async (seconds: number, reports: { [host: string]: EdgeSample[] } = {}) => {
    for (let at = 0; at < seconds; at += 5) {
      for (const [host, some] of Object.entries(reports)) {
        const form = { type: "edges", format: EDGES_FORMAT, overMs: 5_000, omitted: 0 } as const;
        edges.onReport(host, { ...form, edges: some }, mesh.latest.facts);
        recordings.onReport({ ...form, edges: some });
      }
      clock.pass(5_000);
      await new Promise((resolve) => setImmediate(resolve));
    }
  };
  const page = (...roles: Role[]) => {
    const [first] = recordings.all;
    if (first === undefined) throw new Error("nothing is recorded");
    const { latest, mesh: server } = mesh;
    return recordingPage(first, { roles, latest, mesh: server.settings, atMs: clock.wallMs() });
  };
  return { mesh, recordings, run, page };
}
const bothEnds = (failed: number) => ({
  vm1: [edge(failed)],
  vm2: [edge(failed, { reporter: "destination" })],
});

test("an edge with few failures, or one that a host may not report, queries no agent", async () => {
  const { mesh, recordings, run } = await start();
  await run(30, { vm1: [edge(4)], vm2: [edge(100)] });
  expect([recordings.all, mesh.queried]).toEqual([[], []]);
});

test("a burst of failures is recorded with no dashboard open, and kept for a day after the edge recovers", async () => {
  const { mesh, recordings, run, page } = await start();
  const traceId = "ab".repeat(16);
  mesh.reply = (host) => [call("/a", { requestId: "1", ...(host === "vm1" && { traceId }) })];
  await run(5, bothEnds(50));
  await run(180, bothEnds(0));
  expect(page("admin")).toMatchObject({
    source: "cart.shop",
    destination: "pay.bank",
    isOngoing: false,
    health: "failing",
    calls: [{ host: "vm2", path: "/a", traceId, traceUrl: undefined }],
  });
  const { length } = mesh.queried;
  mesh.clock.pass(RETENTION_MS);
  expect([recordings.all, mesh.queried.length]).toEqual([[], length]);
});

test("a flapping edge has one recording, with its first and its last requests", async () => {
  const { mesh, recordings, run, page } = await start();
  let count = 0;
  mesh.reply = () => Array.from({ length: 10 }, (_, i) => call(`/${count++}`, { agoMs: 10 - i }));
  for (let flap = 0; flap < 4; flap++) {
    await run(10, { vm1: [edge(100)] });
    await run(40);
  }
  const paths = page("admin").calls.map(({ path }) => path);
  expect(recordings.all).toHaveLength(1);
  expect(paths).toHaveLength(FIRST_CALLS + LAST_CALLS);
  expect([paths[0], paths.at(-1)]).toEqual([`/${count - 1}`, "/0"]);
  for (let later = 0; later < 5; later++) {
    mesh.clock.pass(ENDS_AFTER_MS);
    await run(25, { vm1: [edge(100)] });
    await run(25);
  }
  expect(recordings.all).toHaveLength(RECORDINGS_PER_EDGE_MAX);
});

test("recorded requests need the same tap role as a live tap", async () => {
  const { mesh, run, page } = await start();
  mesh.reply = (host) => [call(`/of-${host}`)];
  await run(15, bothEnds(50));
  const seen = (...roles: Role[]) => {
    const { calls, missingRoles } = page(...roles);
    return [...calls.map(({ path }) => path).sort(), ...missingRoles.toSorted()];
  };
  expect(seen("read", "write:bank", "tap:other")).toEqual(["tap:bank", "tap:shop"]);
  expect(seen("tap:shop")).toEqual(["/of-vm1", "tap:bank"]);
  expect(seen("tap:bank")).toEqual(["/of-vm1", "/of-vm2"]);
});

test("a host that fails to reply is named, and a hostile host's records are dropped", async () => {
  const { mesh, run, page } = await start();
  const forged = [
    ...[null, { ...call("/typed"), status: "500" }, call(`/${"x".repeat(300)}`)],
    ...[call("/old", { agoMs: 3_600_000 }), call("/future", { agoMs: -1 })],
    call("/link", { traceId: "javascript:alert(1)" }),
    call("/of-another-host", { decision: refusalOf("GET", "/") }),
  ];
  mesh.reply = (host) => (host === "vm2" ? "too old" : [...forged, call("/\u202e\x1b")]);
  await run(15, bothEnds(50));
  expect(page("admin")).toMatchObject({
    calls: [{ host: "vm1", path: "/\ufffd\ufffd" }],
    gaps: [{ host: "vm2", error: "too old" }],
  });
});

test.each(["source", "destination"] as const)(
  "one host cannot keep another from the %s end of a recording",
  async (reporter) => {
    const { mesh, recordings, run } = await start();
    const own = reporter === "source" ? CART : PAY;
    const ref = `${own.namespace}/${own.workload}`;
    await mesh.join("evil", [ref], "10.0.0.3");
    const twins = ["one", "two"].map((name) => {
      const { spec, ...rest } = workloadOf(ref, "evil");
      const targetPort = name === "one" ? 8_081 : 8_082;
      const services = [
        { name: own.workload, ports: [{ port: 80, targetPort, protocol: "HTTP" }] },
      ];
      const metadata = { ...rest.metadata, name };
      return {
        ...rest,
        metadata,
        spec: { ...(spec as object), process: { uid: targetPort }, services },
      };
    });
    await mesh.put(...twins);
    const evil = twins.map(({ metadata }) =>
      edge(100, { reporter, [reporter]: { ...own, workload: metadata.name } }),
    );
    const hosts = () => recordings.all.map(({ witnesses }) => witnesses.map(({ host }) => host));
    await run(10, { evil });
    expect(hosts()).toEqual([["evil", "evil"]]);
    const honest = reporter === "source" ? "vm1" : "vm2";
    await run(20, { evil, [honest]: [edge(10, { reporter })] });
    expect(hosts()).toEqual([["evil", honest]]);
    expect(mesh.queried).toContain(honest);
  },
);

test("in a mass outage queries are rate limited, and one source displaces no other's recording", async () => {
  const { mesh, recordings, run } = await start();
  const names = Array.from({ length: RECORDINGS_MAX + 10 }, (_, i) => `s${i}`);
  const ports = [{ number: 80, name: "http", protocol: "HTTP" }];
  await mesh.put({
    ...workloadOf("shop/many", "vm1"),
    apiVersion: "networking.istio.io/v1",
    kind: "ServiceEntry",
    spec: { hosts: names.map((name) => `${name}.test`), ports },
  });
  const unknown = { workload: "unknown", namespace: "unknown", identity: "unknown" };
  const to = (name: string, source = CART) =>
    edge(100, { source, destination: unknown, service: `${name}.test` });
  await run(10, { vm2: [to("s0", PAY)] });
  await run(200);
  mesh.queried.length = 0;
  for (let round = 1; round <= 12; round++) {
    await run(5, { vm1: names.map((name) => to(name)) });
    expect(mesh.queried.length).toBeLessThanOrEqual(round * QUERIES_MAX);
  }
  expect([recordings.all.length, recordings.isFull]).toEqual([RECORDINGS_MAX, true]);
  expect(recordings.all.every(({ witnesses }) => (witnesses[0]?.queriedAtMs ?? 0) > 0)).toBe(true);
  await run(15, { vm2: [to("s1", PAY)] });
  expect(recordings.all.filter((one) => one.edge.source.name === "pay")).toHaveLength(2);
});

test("a host that invents many clients displaces no other host's recording", async () => {
  const { mesh, recordings, run } = await start();
  await run(10, { vm1: [edge(100)] });
  await run(200);
  const honest = recordings.all[0];
  const invented = Array.from({ length: RECORDINGS_MAX + 10 }, (_, i) => {
    const source = { workload: `w${i}`, namespace: "shop", identity: identityOf(`shop/w${i}`) };
    return edge(100, { reporter: "destination", source });
  });
  // The clients exist, but have never called.
  await mesh.put(...invented.map((_, i) => workloadOf(`shop/w${i}`, `other${i}`)));
  await run(15, { vm2: invented });
  expect([recordings.all.length, recordings.isFull]).toEqual([RECORDINGS_MAX, true]);
  expect(recordings.all[0]).toBe(honest as Recording);
});
