// Tests how config servers that share one store advance Rollouts, based on the figures that hosts
// report.

import { beforeEach, describe, expect, test } from "bun:test";
import type { RolloutStatus } from "#agent/api/ironmesh/rollout-status.ts";
import type { RolloutFigures } from "#agent/api/messages/rollout-report.ts";
import { readResources } from "#agent/api/read-yaml.ts";
import { rolloutStatusOf } from "#agent/api/schema/document.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { GROUP_SIZE, latencyIndex } from "#agent/policy/rollout-analysis.ts";
import { Mesh } from "#registry/changes/mesh.ts";
import { Hub } from "#registry/push/hub.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { RolloutController } from "./rollout-controller.ts";
import { applyRolloutAction } from "./rollout-steps.ts";

const NAME = "default/shop";
const documents = (more = "") =>
  readResources(
    `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: shop }
spec:
  hosts: [shop.example]
  ports: [{ number: 80, name: http, protocol: HTTP }]
  resolution: STATIC
  endpoints: [{ address: 192.0.2.1, labels: { version: v1 } }, { address: 192.0.2.2, labels: { version: v2 } }]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: shop }
spec:
  host: shop.example
  subsets: [{ name: v1, labels: { version: v1 } }, { name: v2, labels: { version: v2 } }]
---
apiVersion: ironmesh.dev/v1
kind: Rollout
metadata: { name: shop }
spec:
  from: { host: shop.example, subset: v1 }
  to: { host: shop.example, subset: v2 }
  steps: [10, 50]
${more}`,
    "test",
  ).resources;

const group = (requests: number, { failed = 0, ms = 20 } = {}): number[] => {
  const counts = new Array<number>(GROUP_SIZE).fill(0);
  counts[0] = failed;
  counts[latencyIndex(ms)] = requests;
  return counts;
};

let clock: VirtualClock;
let store: SqliteStore;
/** The counts that each server publishes for the other servers. */
let published: Map<Server, string>;

/** A config server and its agents, which repeat their reports. */
class Server {
  readonly mesh: Mesh;
  readonly controller: RolloutController;
  connectedHosts = ["vm1", "vm2"];
  isMute = false;
  readonly #hub: Hub;
  readonly #reported = new Map<string, RolloutFigures>();

  constructor() {
    const signer = { sign: () => Promise.reject(new Error("nobody is connected")) };
    const deps = { clock, timers: clock, log: SILENT_LOG };
    this.#hub = new Hub({ signer, ...deps });
    const settings = {
      trustDomain: "mesh.test",
      rootNamespace: "istio-system",
      outboundPolicy: "allow_any" as const,
    };
    this.mesh = new Mesh({ settings }, { store, hub: this.#hub, ...deps });
    Object.defineProperty(this.#hub, "connectedHosts", { get: () => this.connectedHosts });
    const exchange = (text: string) => {
      published.set(this, text);
      return Promise.resolve([...published].flatMap(([by, one]) => (by === this ? [] : one)));
    };
    const link = { hub: this.#hub, mesh: this.mesh, store: { exchange } };
    this.controller = new RolloutController({ ...link, ...deps });
    published.set(this, '{"server":"","rollouts":[]}');
  }

  apply(more?: string) {
    return this.mesh.apply({ documents: documents(more), user: "ann", isDryRun: false });
  }

  get status(): RolloutStatus {
    const found = rolloutStatusOf(
      this.#hub.latest?.resources.find(({ kind }) => kind === "Rollout"),
    );
    if (found === undefined) throw new Error("there is no rollout");
    return found;
  }

  report(host: string, figures: Partial<RolloutFigures>): void {
    const { sinceMs } = this.status;
    const none = { before: group(0), now: group(0), isStopped: false };
    this.#reported.set(host, { name: NAME, sinceMs, ...none, ...figures });
    this.repeatReports();
  }

  repeatReports(): void {
    if (this.isMute) return;
    for (const [host, figures] of this.#reported)
      if (this.connectedHosts.includes(host))
        this.controller.onReport(host, { type: "rollouts", rollouts: [figures] });
  }
}

/**
 * Advances the clock second by second, and lets the servers finish their pending work after each.
 */
async function pass(ms: number): Promise<void> {
  for (let left = ms; left > 0; left -= 1_000) {
    clock.pass(Math.min(left, 1_000));
    for (const one of published.keys()) one.repeatReports();
    for (let i = 0; i < 50; i++) await Promise.resolve();
  }
}

let server: Server;
beforeEach(async () => {
  clock = new VirtualClock();
  store = new SqliteStore({ path: ":memory:", epoch: 5 });
  published = new Map();
  server = new Server();
  await server.mesh.open();
  expect(await server.apply()).toMatchObject({ ok: true, value: { warnings: [] } });
});

const GOOD = { before: group(900), now: group(100) };

describe("a rollout", () => {
  test("advances after the step's duration and enough good requests, until the new version has all traffic", async () => {
    expect(server.status).toMatchObject({ phase: "running", weight: 10 });
    server.report("vm1", GOOD);
    await pass(58_000);
    expect(server.status.weight).toBe(10);
    await pass(3_000);
    expect(server.status).toMatchObject({ phase: "running", weight: 50 });
    await pass(61_000); // The last report is for the previous step.
    expect(server.status.weight).toBe(50);
    server.report("vm1", GOOD);
    await pass(1_000);
    expect(server.status).toMatchObject({ phase: "promoted", weight: 100 });
  });

  test("waits until the connected hosts together have reported enough requests", async () => {
    const half = { before: group(450), now: group(50) };
    server.report("vm1", half);
    await pass(100_000);
    expect(server.controller.views()).toMatchObject([
      { weight: 10, waitsFor: "more requests: the new version answered 50 of 100" },
    ]);
    server.report("vm2", half);
    server.connectedHosts = ["vm1"];
    await pass(2_000);
    expect(server.status.weight).toBe(10);
    server.connectedHosts = ["vm1", "vm2"];
    await pass(2_000);
    expect(server.status.weight).toBe(50);
  });

  test.each<[string, Partial<RolloutFigures>, string]>([
    ["fails more", { before: group(900), now: group(100, { failed: 20 }) }, "it failed more"],
    ["is slower", { before: group(900), now: group(100, { ms: 60 }) }, "it was slower"],
    [
      "was stopped by one agent",
      { ...GOOD, isStopped: true },
      "the agent of vm1 measured worse results",
    ],
  ])("rolls back at once when the new version %s", async (_what, figures, reason) => {
    server.report("vm1", figures);
    await pass(1_000);
    expect(server.status).toMatchObject({ phase: "rolled_back", weight: 0 });
    expect(server.status.reason).toStartWith(reason);
    await pass(100_000);
    expect(server.status.weight).toBe(0);
  });

  test("keeps its status when it is applied again, and restarts when it is changed", async () => {
    server.report("vm1", GOOD);
    await pass(61_000);
    const before = server.status;
    const again = await server.apply();
    expect(again.ok && again.value.results.map(({ change }) => change)).toEqual([
      "unchanged",
      "unchanged",
      "unchanged",
    ]);
    expect(server.status).toEqual(before);
    await server.apply("  stepRequests: 5");
    expect(server.status).toMatchObject({ phase: "running", weight: 10 });
    expect(server.status.sinceMs).toBeGreaterThan(before.sinceMs);
  });

  test("waits when agents stop reporting, and shows the reason", async () => {
    server.report("vm1", GOOD);
    await pass(20_000);
    server.connectedHosts = [];
    await pass(100_000);
    expect(server.controller.views()).toMatchObject([
      { weight: 10, waitsFor: "requests: no agent has reported any" },
    ]);
    server.connectedHosts = ["vm1"];
    server.isMute = true;
    await pass(100_000);
    expect(server.status.weight).toBe(10);
  });

  test("is also evaluated on its recent requests alone", async () => {
    await server.apply("  stepDuration: 24h");
    for (let hour = 1; hour <= 20; hour++) {
      server.report("vm1", { before: group(90_000 * hour), now: group(10_000 * hour) });
      await pass(1_000);
    }
    expect(server.status.weight).toBe(10);
    const now = group(200_100, { failed: 40 });
    server.report("vm1", { before: group(1_800_900), now });
    await pass(1_000);
    expect(server.status).toMatchObject({ phase: "rolled_back" });
  });

  test("is not held up by a clock that was set back", async () => {
    const { wallMs } = clock;
    clock.wallMs = () => wallMs.call(clock) - 86_400_000;
    server.report("vm1", GOOD);
    await pass(62_000);
    expect(server.status.weight).toBe(50);
  });

  test("ignores a host's figures for unknown rollouts", async () => {
    server.report("vm1", { ...GOOD, name: "default/made-up" });
    await pass(2_000);
    expect(published.get(server)).toContain('"rollouts":[]');
    server.report("vm1", GOOD);
    await pass(2_000);
    expect(published.get(server)).toContain(NAME);
  });

  test("is evaluated on the sum over all servers, and one server takes the step", async () => {
    const other = new Server();
    await other.mesh.open();
    const third = { before: group(300), now: group(40) };
    server.report("vm1", third);
    other.report("vm2", third);
    await pass(100_000);
    for (const one of [server, other])
      expect(one.controller.views()).toMatchObject([{ weight: 10, now: { requests: 80 } }]);
    other.report("vm1", third); // The host has moved to the other server.
    server.connectedHosts = [];
    other.report("vm2", { before: group(600), now: group(80) });
    await pass(2_000);
    expect((await store.audit(9)).filter(({ user }) => user === "rollout")).toHaveLength(1);
  });

  test("takes no step after a server restart until agents have had time to report", async () => {
    server.report("vm1", GOOD);
    server.report("vm2", { now: group(100, { failed: 3 }) });
    await pass(55_000);
    server.controller.stop();
    published.delete(server);
    const restarted = new Server();
    await restarted.mesh.open();
    restarted.report("vm1", GOOD);
    await pass(12_000);
    expect(restarted.status).toMatchObject({ phase: "running", weight: 10 });
    restarted.report("vm2", { now: group(100, { failed: 30 }) });
    await pass(1_000);
    expect(restarted.status).toMatchObject({ phase: "rolled_back" });
  });

  test("takes one step when several servers see the same figures, and continues after a restart", async () => {
    const other = new Server();
    await other.mesh.open();
    for (const one of [server, other]) one.report("vm1", GOOD);
    await pass(61_000);
    const { resources } = await store.state();
    const [stored] = resources.filter(({ document }) => document.kind === "Rollout");
    expect(stored?.document.status).toMatchObject({ weight: 50 });
    expect((await store.audit(9)).filter(({ user }) => user === "rollout")).toHaveLength(1);
    const restarted = new Server();
    await restarted.mesh.open();
    expect(restarted.status).toMatchObject({ phase: "running", weight: 50 });
  });
});

describe("an operator", () => {
  const act = (action: "pause" | "promote" | "abort") =>
    server.mesh.updateRollout(NAME, "ann", (spec, status) => {
      const next = applyRolloutAction(action, { spec, status, user: "ann", nowMs: clock.wallMs() });
      return next.ok ? next.value : undefined;
    });

  test("pauses and promotes a rollout, and a paused rollout still rolls back", async () => {
    await act("pause");
    server.report("vm1", GOOD);
    await pass(100_000);
    expect(server.status).toMatchObject({ phase: "paused", weight: 10 });
    await act("promote");
    expect(server.status).toMatchObject({ phase: "running", weight: 50 });
    await act("pause");
    server.report("vm1", { isStopped: true });
    await pass(10);
    expect(server.status).toMatchObject({ phase: "rolled_back", weight: 0 });
    await act("promote");
    expect(server.status).toMatchObject({ phase: "running", weight: 10 });
  });

  test("aborts a rollout", async () => {
    await act("abort");
    expect(server.status).toMatchObject({ phase: "rolled_back", reason: "aborted by ann at 10 %" });
  });
});
