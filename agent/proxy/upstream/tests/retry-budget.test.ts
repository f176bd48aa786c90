// Tests that the retry budget keeps retries from multiplying an outage. A dead upstream sees few
// more attempts than requests.
import { describe, expect, test } from "bun:test";
import { SharedSlots } from "#agent/base/slots.ts";
import type { ClusterLimits } from "#agent/policy/clusters.ts";
import { retriesMax } from "#agent/resilience/retry.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import {
  cluster,
  forwardRoute,
  Host,
  MeshFixture,
  service,
  snapshot,
  VIP,
  workload,
} from "#test/support/mesh/mesh-fixture.ts";

const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const ATTEMPTS = 5;

/**
 * Creates four threads of an agent whose upstream does not listen. Every request may be retried
 * five times.
 */
function outage(limits: Partial<ClusterLimits> = {}) {
  const mesh = new MeshFixture();
  mesh.server.network.unlisten(15008);
  const slots = new SharedSlots(new SharedArrayBuffer(4096));
  const retry = {
    attempts: ATTEMPTS,
    perTryTimeoutMs: undefined,
    on: ["connect-failure"] as const,
    statusCodes: [],
    backoffBaseMs: 25,
  };
  const changes = {
    workloads: [workload("client")],
    services: [service({}, [forwardRoute({ retry })])],
    clusters: [cluster({ limits: { ...cluster().limits, ...limits } })],
  };
  const threads = [1, 2, 3, 4].map((seed) => {
    const thread = new Host(mesh.fabric, "10.0.0.1", { seed, slots }, mesh.bugs);
    thread.plane.swap(snapshot("10.0.0.1", changes));
    return thread;
  });
  const tries = (): number =>
    threads.reduce((sum, t) => sum + t.count("ironmesh_upstream_connect_failures_total"), 0);
  const send = (nth: number): TextEnd => {
    const end = new TextEnd();
    end.attach((threads[nth % 4] as Host).dialOut({ address: VIP, port: 80 }, end));
    end.send(GET);
    return end;
  };
  return { mesh, slots, threads, tries, send };
}

describe("with a dead upstream", () => {
  test("400 concurrent requests cause about a quarter more attempts at most", () => {
    const { mesh, slots, tries, send } = outage();
    const clients = Array.from({ length: 400 }, (_, i) => send(i));
    mesh.clock.pass(10_000);
    expect(clients.filter((c) => c.text.startsWith("HTTP/1.1 503"))).toHaveLength(400);
    console.log(`retry budget: 400 at once came to ${tries()} tries`);
    expect(tries()).toBeGreaterThan(400);
    expect(tries()).toBeLessThanOrEqual(500 + 3 * ATTEMPTS); // The series 0.2 + 0.04 + 0.008 + ..., plus the minimum.
    expect([slots.read(12), slots.read(13)]).toEqual([0, 0]); // No request or retry stays counted.
    expect(mesh.bugs).toEqual([]);
  });

  test("a steady load causes at most a fifth more attempts, plus the minimum of three concurrent retries", () => {
    const { mesh, threads, tries, send } = outage();
    const requests = 1_200;
    const everyMs = 2;
    for (let i = 0; i < requests; i++) {
      send(i);
      mesh.clock.pass(everyMs);
    }
    mesh.clock.pass(10_000);
    // Three concurrent retries, each limited by a first backoff of 12.5 ms on average.
    const minimum = (3 * requests * everyMs) / 12.5;
    const extra = tries() - requests;
    console.log(`retry budget: ${requests} in a row came to ${tries()} tries`);
    expect(extra).toBeLessThanOrEqual(0.2 * requests + minimum);
    const refused = threads.reduce((sum, t) => sum + t.count("ironmesh_retries_refused_total"), 0);
    expect(refused).toBeGreaterThan(requests / 2);
  });

  test("without a budget each request causes six attempts", () => {
    const { mesh, tries, send } = outage({ retryBudget: undefined });
    for (let i = 0; i < 50; i++) send(i);
    mesh.clock.pass(60_000);
    expect(tries()).toBe(50 * (1 + ATTEMPTS));
  });

  test("maxRetries limits retries if there is no budget", () => {
    const { mesh, tries, send } = outage({ retryBudget: undefined, maxRetries: 2 });
    for (let i = 0; i < 50; i++) send(i);
    mesh.clock.pass(60_000);
    expect(tries()).toBeLessThan(50 * (1 + ATTEMPTS) - 100);
  });
});

test("a retry budget is a share of the active requests, and never less than its minimum", () => {
  const limits = { maxRetries: 1, retryBudget: { percent: 20, minConcurrency: 3 } };
  expect([0, 10, 19, 20, 100, 999].map((active) => retriesMax(limits, active))).toEqual([
    3, 3, 3, 4, 20, 199,
  ]);
  expect(retriesMax({ maxRetries: 1 }, 1_000)).toBe(1);
  const none = { percent: 0, minConcurrency: 0 };
  expect(retriesMax({ maxRetries: 9, retryBudget: none }, 1_000)).toBe(0);
});
