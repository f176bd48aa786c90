// Injects socket faults at every step of every kind of exchange. Each scenario runs once to count
// the steps of the agent's streams (opened, written, data, end, writable). It then runs once for
// each step and fault: a write of one byte or none, a reset, an early end, a silent peer. The
// exchange must end within the agent's deadlines, and nothing may stay open, lent or counted.
import { describe, expect, test } from "bun:test";
import type { Exchange } from "#agent/proxy/http/exchange.ts";
import type { HttpContext } from "#agent/proxy/http/http-context.ts";
import { countLeft } from "#test/support/base/buffer-leaks.ts";
import { SCENARIOS, type Scenario } from "#test/support/http/exchange-scenarios.ts";
import { Hop, type HopOptions, WAYS } from "#test/support/http/one-hop.ts";
import {
  AT_ONCE_MS,
  FAULTS,
  fits,
  isReported,
  QUICK,
  Steps,
} from "#test/support/network/faults.ts";
import type { Fault, Step } from "#test/support/network/memory-stream.ts";

const DEADLINES = { ...QUICK, idleTimeoutMs: 60_000 };
/**
 * Between two client actions there may be no step. The fault then hits the waiting client's
 * connection, or the app's.
 */
type FaultPoint = Step | "client waits" | "app waits";

interface Run {
  readonly steps: Steps<FaultPoint>;
  readonly hop: Hop;
  /** Requests still in progress after everything but the deadlines had time to run. */
  readonly underWay: number;
  readonly lent: () => number;
}

/** Runs the scenario with the fault at step `at`. -1 injects no fault. */
function run(scenario: Scenario, options: HopOptions, at: number, fault: Fault | undefined): Run {
  const hop = new Hop(scenario.makeApp(), { ...options, config: DEADLINES });
  scenario.prepare?.(hop);
  const steps = new Steps<FaultPoint>(at, fault);
  const { context } = hop.mesh[options.way === "inbound" ? "server" : "client"].plane;
  const stateNow = watchStates(context);
  const reach = (point: FaultPoint): Fault | undefined => {
    if (steps.points.length === at) failedIn.add(stateNow());
    return steps.reach(point);
  };
  steps.watch(hop.mesh.fabric, reach);
  const lent = [hop.mesh.client, hop.mesh.server].map(countLeft);
  for (const part of scenario.clientSteps) {
    if (typeof part === "string") hop.send(part);
    else part(hop);
    const [client, app] = steps.streams;
    for (const [point, stream] of [
      ["client waits", client],
      ["app waits", app],
    ] as const) {
      const happens = reach(point);
      if (happens !== undefined) stream?.inject(happens);
    }
  }
  hop.pass(AT_ONCE_MS);
  const underWay = hop.mesh.client.slots.read(12);
  // Past all deadlines except the idle timeout.
  hop.pass(12_000);
  return {
    steps,
    hop,
    underWay,
    lent: () => lent.reduce((sum, count) => sum + count(), 0),
  };
}

/** The exchange states, of request body and response, in which a fault was injected. */
const failedIn = new Set<string>();

function watchStates(context: HttpContext): () => string {
  let exchange: Exchange | undefined;
  const borrow = context.borrowExchange.bind(context);
  context.borrowExchange = (connection) => {
    exchange = borrow(connection);
    return exchange;
  };
  const giveBack = context.giveBack.bind(context);
  context.giveBack = (given) => {
    exchange = undefined;
    giveBack(given);
  };
  return () => {
    if (exchange === undefined) return "idle";
    if (exchange.response.isComplete) return "answered, and not all of it taken";
    if (exchange.state === "over") return "a head is coming";
    return `${exchange.state}, the request ${exchange.requestBody.isDone ? "whole" : "coming"}`;
  };
}

function checkFailed(
  scenario: Scenario,
  baseline: Run,
  options: HopOptions,
  at: number,
  fault: Fault,
): void {
  const failed = run(scenario, options, at, fault);
  const { hop } = failed;
  const where = { at, step: baseline.steps.points[at], fault };
  // Although no peer disconnected, no request may still be counted, hold a buffer or wait in a
  // queue.
  const counted = [11, 12, 13, 100].map((slot) => hop.mesh.client.slots.read(slot));
  expect({ ...where, counted, lent: failed.lent() }).toEqual({
    ...where,
    counted: [0, 0, 0, 0],
    lent: 0,
  });
  // A fault that the kernel reports must end the exchange without waiting for a deadline. A tunnel
  // may continue in one direction.
  const underWay = isReported(fault) && !scenario.isTunnel ? 0 : failed.underWay;
  expect({ ...where, underWay: failed.underWay }).toEqual({ ...where, underWay });
  // The agent keeps no connection that it has closed.
  const { plane } = hop.mesh[options.way === "inbound" ? "server" : "client"];
  const connections = hop.isOver ? 0 : plane.openConnections;
  expect({ ...where, connections: plane.openConnections }).toEqual({ ...where, connections });
  // A short write or a full socket must not change the result.
  const text = fault.is === "takes" ? baseline.hop.client.text : hop.client.text;
  expect({ ...where, text: hop.client.text }).toEqual({ ...where, text });
  hop.expectNothingLeft();
  expect({ ...where, open: failed.steps.open }).toEqual({ ...where, open: 0 });
}

describe.each(Object.entries(SCENARIOS))("%s", (_name, scenario) => {
  const ways = scenario.prepare === undefined ? WAYS : (["outbound"] as const);

  test.each(ways)(
    "%s: any fault at any step ends within the deadlines and leaks nothing",
    (way) => {
      const baseline = run(scenario, { way }, -1, undefined);
      expect(baseline.hop.client.text).toEndWith(scenario.ends);
      expect(baseline.steps.points.length).toBeGreaterThan(5);
      baseline.steps.points.forEach((step, at) => {
        for (const fault of FAULTS) {
          if (fits(fault, step)) checkFailed(scenario, baseline, { way }, at, fault);
        }
      });
    },
  );
});

test("faults were injected in every state of an exchange", () => {
  expect([...failedIn].sort()).toEqual([
    "a head is coming",
    "answered, and not all of it taken",
    "delayed, the request coming",
    "delayed, the request whole",
    "idle",
    "responding, the request coming",
    "responding, the request whole",
    "trying, the request coming",
    "trying, the request whole",
  ]);
});
