// Shows that the invariants can fail: each test reports a wrong outcome to a world that does not run.
import { expect, test } from "bun:test";
import { type Call, type Client, messageOf } from "./calls.ts";
import type { VariantName } from "./resources.ts";
import { ROUND_SEEDS, scenarioOf, shrink } from "./scenario.ts";
import { TRIAL_NAMES } from "./trials/trials.ts";
import { World } from "./world.ts";

function fixture(features: VariantName[], protocol: Client["protocol"] = "http", endpoints = 2) {
  const world = new World({ ...scenarioOf(1), hosts: 4, endpoints, features }, () => {});
  const [own, a, b] = [world.machine("vm0"), world.machine("vm1"), world.machine("vm2")];
  const client = { ...(world.setup.clients[0] as Client), protocol, as: "bob" } as const;
  const flow = {
    client,
    machine: own,
    transport: protocol === "udp" ? protocol : "http1",
    name: "web",
    startMs: 0,
  } as const;
  const violated: string[] = [];
  world.fail = (invariant) => void violated.push(invariant);
  const { invariants: log, model, mesh } = world;
  const begin = (): Call =>
    log.begin({ flow, method: "POST", bytes: 100, behavior: undefined, pauseMs: 0 });
  const serve = (call: Call, host = a, peer = {}) =>
    log.served(call, host, { address: own.address, ...peer });
  const pass = (ms: number): void => {
    mesh.scheduler.clock.pass(ms);
    model.update();
  };
  return { log, model, own, a, b, begin, serve, pass, violated };
}

test("a denied call may pass only until every host must have the policy", () => {
  const { model, a, begin, serve, pass, violated } = fixture([]);
  model.propose("AuthorizationPolicy/deny-bob");
  model.resolve("AuthorizationPolicy", ["AuthorizationPolicy/deny-bob"]);
  for (const ms of [1_000, 3_000, 1]) {
    expect(violated).toEqual([]);
    pass(ms);
    serve(begin(), a);
  }
  expect(violated).toEqual(["authorization"]);
});

test("plaintext under STRICT, a POST that runs twice and a removed host's call are violations", () => {
  const { log, model, own, a, b, begin, serve, pass, violated } = fixture([
    "PeerAuthentication/strict",
  ]);
  const call = begin();
  log.onPayload(own, a, messageOf(call));
  for (const host of [a, b]) serve(call, host);
  model.removed.set(own, call.startMs);
  pass(5_000);
  serve(begin(), a);
  expect(violated).toEqual(["plaintext", "at-most-once", "revocation"]);
});

test("the first request above a quota's bound is a violation", () => {
  const { a, begin, serve, violated } = fixture(["RateLimit/quota"]);
  for (let i = 0; i < 6; i++) serve(begin(), a);
  expect(violated).toEqual(["quota"]);
});

test("a call may fail when one of two endpoints goes out, but not 5 s later", () => {
  const { log, model, a, begin, pass, violated } = fixture([]);
  model.disrupt("power-loss", "breaks", [a], true);
  log.end(begin(), "503");
  expect(violated).toEqual([]);
  pass(5_000);
  log.end(begin(), "503");
  expect(violated).toEqual(["availability"]);
});

test("two dead endpoints and an earlier drain excuse no failure while a third is up", () => {
  const { log, model, a, b, begin, pass, violated } = fixture([], "http", 3);
  model.disrupt("drain", "moves", [a])[Symbol.dispose]();
  for (const host of [a, b]) model.disrupt("power-loss", "breaks", [host], true);
  log.end(begin(), "503");
  expect([violated, log.excuses.counts]).toEqual([[], { "power-loss": 1 }]);
  pass(5_000);
  log.end(begin(), "503");
  expect(violated).toEqual(["availability"]);
});

test("errors excuse an ejection only of their endpoints, and only for its length", () => {
  const { log, a, b, begin, pass, violated } = fixture(["DestinationRule/outliers"]);
  for (const [host, ms, violations] of [
    [a, 0, 1],
    [b, 3_000, 1],
    [b, 5_000, 2],
  ] as const) {
    const call = Object.assign(begin(), { isAppError: true });
    call.seenBy.add(host);
    log.end(call, "503 from the app");
    pass(ms);
    log.end(begin(), "503 no healthy upstream");
    expect(violated).toHaveLength(violations);
  }
  expect(log.excuses.counts).toEqual({ "app error": 3, ejection: 1 });
});

test("a fault excuses a hash's new endpoint only on its machine, and only until it has healed", () => {
  const { log, model, a, b, begin, serve, pass, violated } = fixture([
    "DestinationRule/header-hash",
  ]);
  model.disrupt("kill", "breaks", [a])[Symbol.dispose]();
  for (const [host, ms] of [
    [a, 0],
    [b, 20_000],
    [b, 0],
    [a, 0],
  ] as const) {
    expect(violated).toEqual([]);
    const call = begin();
    serve(call, host);
    log.end(call);
    pass(ms);
  }
  expect(violated).toEqual(["affinity"]);
});

test("any ten consecutive seeds run every trial once", () => {
  const trials = Array.from({ length: ROUND_SEEDS }, (_, i) => scenarioOf(37 + i).trials ?? []);
  expect(trials.flat().sort()).toEqual(TRIAL_NAMES.toSorted());
});

test("a flow that leaves a healthy endpoint is a violation", () => {
  const { log, a, b, begin, serve, violated } = fixture([], "udp");
  for (const host of [a, a, b]) {
    const call = begin();
    serve(call, host);
    log.end(call);
  }
  expect(violated).toEqual(["affinity"]);
});

test("shrinking keeps only the parts that a failure needs", async () => {
  const scenario = scenarioOf(1);
  const needed = scenario.steps.slice(1, 3);
  const smallest = await shrink(scenario, async ({ steps }) =>
    needed.every((step) => steps.includes(step)),
  );
  expect(smallest).toMatchObject({ steps: needed, clients: [], features: [], trials: [] });
});

test("another identity, address or UDP source port at the app is a violation", () => {
  const { log, a, b, begin, serve, violated } = fixture([], "udp");
  for (const peer of [
    { identity: "URI=spiffe://a/sa/root" },
    { address: b.address },
    { port: 1 },
  ]) {
    const call = begin();
    serve(call, a, peer);
    log.end(call);
  }
  expect(violated).toEqual(["identity", "identity", "affinity"]);
});

test("a call may wait through an outage, but not long after it", () => {
  const { log, model, a, begin, pass, violated } = fixture([]);
  const outage = model.disrupt("isolate", "delays", [a], true);
  begin();
  pass(10_000);
  outage[Symbol.dispose]();
  for (const ms of [0, 60_000]) {
    expect(violated).toEqual([]);
    pass(ms);
    log.checkDelays();
  }
  expect(violated).toEqual(["availability"]);
});

test.each([
  ["VirtualService/v1", "routing"],
  ["DestinationRule/header-hash", "affinity"],
] as const)("under %s, a second request that goes to v2 violates %s", (variant, invariant) => {
  const { log, a, b, begin, serve, violated } = fixture([variant]);
  for (const host of [a, b]) {
    expect(violated).toEqual([]);
    const call = begin();
    serve(call, host);
    log.end(call);
  }
  expect(violated).toEqual([invariant]);
});
