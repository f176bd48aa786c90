// Tests load balancing, outlier detection and retry conditions.
import { describe, expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import type { Cluster, Endpoint, OutlierPolicy } from "#agent/policy/clusters.ts";
import type { RetryPolicy } from "#agent/policy/routing.ts";
import { Balancer, NONE } from "#agent/resilience/balancer.ts";
import { LocalityBalancer } from "#agent/resilience/locality-balancer.ts";
import {
  type Ejection,
  isEjected,
  OutlierDetector,
  verdictOf,
  verdictOfDial,
} from "#agent/resilience/outlier.ts";
import { retriesFailure, retriesStatus } from "#agent/resilience/retry.ts";

const SLOTS_EACH = 5;
const endpoint = (i: number, weight = 1): Endpoint => ({
  id: `10.0.0.${i}:80`,
  address: `10.0.0.${i}`,
  port: 80,
  weight,
  mesh: undefined,
  workload: `w${i}`,
  namespace: "default",
  labels: {},
  slots: {
    active: i * SLOTS_EACH,
    consecutive5xx: i * SLOTS_EACH + 1,
    consecutiveGatewayErrors: i * SLOTS_EACH + 2,
    ejectedUntilMs: i * SLOTS_EACH + 3,
    ejections: i * SLOTS_EACH + 4,
  },
});

const OUTLIER: OutlierPolicy = {
  consecutive5xx: 5,
  consecutiveGatewayErrors: 0,
  intervalMs: 10_000,
  baseEjectionMs: 30_000,
  maxEjectionPercent: 50,
  minHealthPercent: 0,
};

function fixture(options: {
  balancer?: Cluster["balancer"];
  weights: readonly number[];
  outlier?: Partial<OutlierPolicy>;
}) {
  const slots = new SharedSlots(new ArrayBuffer(4096));
  const endpoints = options.weights.map((weight, i) => endpoint(i, weight));
  const policy = { ...OUTLIER, ...options.outlier };
  const outlier = options.outlier === undefined ? undefined : policy;
  const random = new SeededRandom(7);
  const balancer = new Balancer(
    { balancer: options.balancer ?? "round_robin", endpoints, outlier },
    { slots, random },
  );
  const ejections: Ejection[] = [];
  const detector = new OutlierDetector(
    { policy, endpoints },
    { slots, onEject: (e) => ejections.push(e) },
  );
  const eject = (i: number, untilMs: number) =>
    slots.write(endpoint(i).slots.ejectedUntilMs, untilMs);
  return { slots, balancer, detector, ejections, eject };
}

function share(balancer: Balancer, picks: number, tried: readonly number[] = []): number[] {
  const counts = [0, 0, 0, 0];
  for (let i = 0; i < picks; i++) {
    const at = balancer.pick(0, tried);
    counts[at] = (counts[at] ?? 0) + 1;
  }
  return counts.map((n) => n / picks);
}

test("an unreachable endpoint is ejected until all are unreachable, and one that refuses always is", () => {
  const { detector, ejections, balancer } = fixture({
    weights: [1, 1],
    outlier: { consecutive5xx: 1, maxEjectionPercent: 100 },
  });
  for (const i of [0, 1]) detector.report(endpoint(i), verdictOfDial("ENETUNREACH"), 1_000);
  expect(ejections.map((one) => one.endpoint.id)).toEqual([endpoint(0).id]);
  detector.report(endpoint(1), "success", 1_000);
  detector.report(endpoint(0), verdictOfDial("ETIMEDOUT"), 1_000);
  expect([balancer.pick(1_000, [1]), balancer.pick(1_000, [0])]).toEqual([0, 1]);
  detector.report(endpoint(1), verdictOfDial("ECONNREFUSED"), 1_000);
  expect(ejections).toHaveLength(2);
});

const HASHES = [1, 77, 4_000_000_000, -5];

describe("balancer", () => {
  test("round robin visits equal endpoints in turn", () => {
    const { balancer } = fixture({ weights: [1, 1, 1] });
    const seen = [0, 1, 2, 3, 4, 5].map(() => balancer.pick(0));
    expect(seen.slice(0, 3).toSorted()).toEqual([0, 1, 2]);
    expect(seen.slice(3)).toEqual(seen.slice(0, 3));
  });

  test("round robin gives each endpoint exactly its weight", () => {
    const { balancer } = fixture({ weights: [5, 3, 2] });
    expect(share(balancer, 1000)).toEqual([0.5, 0.3, 0.2, 0]);
  });

  test("random and idle least request share by weight", () => {
    for (const kind of ["random", "least_request"] as const) {
      const { balancer } = fixture({ balancer: kind, weights: [3, 1] });
      expect(share(balancer, 20_000)[0]).toBeCloseTo(0.75, 1);
    }
  });

  test("least request avoids the busier of two", () => {
    const { balancer, slots } = fixture({ balancer: "least_request", weights: [1, 1] });
    slots.write(endpoint(0).slots.active, 10);
    const [busy = 1, idle = 0] = share(balancer, 10_000);
    expect(busy).toBeCloseTo(0.25, 1);
    expect(idle).toBeCloseTo(0.75, 1);
  });

  test("an endpoint that was tried is not picked again while another is available", () => {
    for (const kind of ["round_robin", "random", "least_request"] as const) {
      const { balancer } = fixture({ balancer: kind, weights: [1, 1, 1] });
      expect(share(balancer, 300, [1])[1]).toBe(0);
      expect(share(balancer, 30, [0, 1, 2]).reduce((a, b) => a + b)).toBeCloseTo(1);
    }
  });

  test("an ejected endpoint that is the last one is used, if maxEjectionPercent is below 100", () => {
    const { balancer, eject } = fixture({ weights: [1], outlier: { maxEjectionPercent: 99 } });
    eject(0, 1000);
    expect(balancer.pick(0)).toBe(0);
  });

  test("a retry returns to a tried endpoint rather than to a nearer locality that is ejected", () => {
    const { slots, eject } = fixture({ weights: [] });
    const balancer = new LocalityBalancer(
      { balancer: "round_robin", endpoints: [endpoint(0), endpoint(1)], outlier: OUTLIER },
      [0, 1].map((at) => ({ priority: at, weight: 1, positions: [at] })),
      { slots, random: new SeededRandom(7) },
    );
    eject(0, 1000);
    expect(balancer.pick(0, [1])).toBe(1);
  });

  test("ejected endpoints are skipped, and none is picked when all are ejected", () => {
    const { balancer, eject } = fixture({
      weights: [1, 1, 1],
      outlier: { maxEjectionPercent: 100 },
    });
    eject(0, 1000);
    expect(share(balancer, 300)[0]).toBe(0);
    eject(1, 1000);
    eject(2, 1000);
    expect(balancer.pick(0)).toBe(NONE);
    expect(balancer.pick(1001)).not.toBe(NONE);
  });

  for (const outlier of [undefined, {}])
    test(`consistent hash keeps a key on its endpoint, and uses the next best for a retry, ${outlier === undefined ? "without" : "with"} ejections`, () => {
      const options = outlier === undefined ? {} : { outlier };
      const weights = [1, 1, 1];
      const { balancer } = fixture({ balancer: "consistent_hash", weights, ...options });
      for (const key of HASHES) {
        const own = balancer.pick(0, [], key);
        const next = balancer.pick(0, [own], key);
        expect(next).not.toBe(own);
        expect(balancer.pick(0, [own], key)).toBe(next);
        for (let i = 0; i < 20; i++) expect(balancer.pick(0, [], key)).toBe(own);
      }
    });

  test("consistent hash moves a key to the next best endpoint only while its own is ejected", () => {
    const outlier = {};
    const { balancer, eject } = fixture({
      balancer: "consistent_hash",
      weights: [1, 1, 1],
      outlier,
    });
    for (const key of HASHES) {
      const own = balancer.pick(0, [], key);
      const next = balancer.pick(0, [own], key);
      eject(own, 1000);
      expect(balancer.pick(0, [], key)).toBe(next);
      eject(own, 0);
      expect(balancer.pick(0, [], key)).toBe(own);
    }
  });

  test("consistent hash spreads requests without a key", () => {
    const { balancer } = fixture({ balancer: "consistent_hash", weights: [1, 1] });
    expect(share(balancer, 10_000)[0]).toBeCloseTo(0.5, 1);
  });

  test("below minHealthPercent the ejections are ignored", () => {
    const { balancer, eject } = fixture({ weights: [1, 1], outlier: { minHealthPercent: 60 } });
    eject(0, 1000);
    expect(share(balancer, 1000)[0]).toBeGreaterThan(0);
  });

  test("a cluster without endpoints gives NONE", () => {
    expect(fixture({ weights: [] }).balancer.pick(0)).toBe(NONE);
  });
});

describe("outlier detection", () => {
  const fail = (f: ReturnType<typeof fixture>, i: number, times: number, nowMs: number) => {
    for (let n = 0; n < times; n++) f.detector.report(endpoint(i), verdictOf(500), nowMs);
  };

  test("the fifth consecutive 5xx ejects, and a success resets the count", () => {
    const f = fixture({ weights: [1, 1], outlier: {} });
    fail(f, 0, 4, 0);
    f.detector.report(endpoint(0), "success", 0);
    fail(f, 0, 4, 0);
    expect(f.ejections).toEqual([]);
    fail(f, 0, 1, 0);
    expect(f.ejections.map((e) => e.forMs)).toEqual([30_000]);
    expect(share(f.balancer, 10)[0]).toBe(0);
  });

  test("an endpoint that has long failed is ejected as soon as maxEjectionPercent allows it", () => {
    const f = fixture({ weights: [1, 1], outlier: { consecutiveLocal: 5 } });
    f.eject(1, 1_000);
    for (let n = 0; n < 40_000; n++) f.detector.report(endpoint(0), "no_response", 0);
    expect(f.ejections).toEqual([]);
    f.detector.report(endpoint(0), "no_response", 2_000);
    expect(f.ejections.map((e) => e.endpoint.id)).toEqual([endpoint(0).id]);
  });

  test("the ejection time grows with each ejection, and shrinks after a healthy interval", () => {
    const f = fixture({ weights: [1, 1], outlier: {} });
    fail(f, 0, 5, 0);
    fail(f, 0, 5, 30_001);
    expect(f.ejections.map((e) => e.forMs)).toEqual([30_000, 60_000]);
    fail(f, 0, 5, 30_001 + 60_000 + 10_001);
    expect(f.ejections.at(-1)?.forMs).toBe(60_000);
  });

  test.each([
    [1, 10, 0],
    [1, 99, 0],
    [1, 100, 1],
    [3, 33, 0],
    [3, 34, 1],
    [4, 50, 2],
    [9, 10, 0],
    [10, 10, 1],
  ])(
    "of %i endpoints, maxEjectionPercent %i allows %i to be ejected at once",
    (count, percent, out) => {
      const weights = Array<number>(count).fill(1);
      const f = fixture({ weights, outlier: { maxEjectionPercent: percent } });
      for (let i = 0; i < count; i++) fail(f, i, 5, 0);
      expect(f.ejections.map((e) => e.endpoint.id)).toEqual(
        weights.slice(0, out).map((_, i) => endpoint(i).id),
      );
    },
  );

  test("gateway errors are counted separately if enabled", () => {
    const f = fixture({
      weights: [1, 1],
      outlier: { consecutiveGatewayErrors: 2, consecutive5xx: 0 },
    });
    fail(f, 0, 10, 0);
    expect(f.ejections).toEqual([]);
    f.detector.report(endpoint(0), verdictOf(503), 0);
    f.detector.report(endpoint(0), verdictOf(504), 0);
    expect(f.ejections).toHaveLength(1);
  });

  test("ejection times survive 32-bit wraparound", () => {
    const nowMs = 2 ** 31 - 10;
    const untilMs = (nowMs + 30_000) | 0;
    expect(isEjected(untilMs, nowMs)).toBe(true);
    expect(isEjected(untilMs, nowMs + 30_001)).toBe(false);
    expect(isEjected(untilMs, nowMs + 2 ** 31 + 1000)).toBe(false);
  });
});

describe("retry policy", () => {
  const on = (...conditions: RetryPolicy["on"]): RetryPolicy => ({
    attempts: 2,
    perTryTimeoutMs: undefined,
    on: conditions,
    statusCodes: [],
    backoffBaseMs: 25,
  });

  test("Istio's default retries only requests that never started", () => {
    const policy = on("connect-failure", "refused-stream", "unavailable", "cancelled");
    expect(retriesFailure(policy, "connect_failure")).toBe(true);
    expect(retriesFailure(policy, "refused")).toBe(true);
    expect(retriesFailure(on("connect-failure"), "refused")).toBe(false);
    expect(retriesFailure(policy, "reset")).toBe(false);
    expect(retriesStatus(policy, 503)).toBe(false);
    expect(retriesFailure(on("reset-before-request"), "connect_failure")).toBe(true);
    expect(retriesFailure(on("reset-before-request"), "reset")).toBe(false);
  });

  test("5xx covers every 5xx and every lost response, gateway-error only 502 to 504", () => {
    expect(retriesStatus(on("5xx"), 500)).toBe(true);
    expect(retriesFailure(on("5xx"), "reset")).toBe(true);
    expect(retriesStatus(on("gateway-error"), 500)).toBe(false);
    expect(retriesStatus(on("gateway-error"), 503)).toBe(true);
    expect(retriesStatus(on("retriable-4xx"), 409)).toBe(true);
    expect(retriesStatus(on("reset"), 503)).toBe(false);
  });

  test("any status code listed in retryOn is retried", () => {
    const policy = { ...on("retriable-status-codes"), statusCodes: [418] };
    expect(retriesStatus(policy, 418)).toBe(true);
    expect(retriesStatus(policy, 419)).toBe(false);
  });
});
