// Injects socket faults into exchanges through two agents, at every step of every stream: the
// client's, the app's and those between the agents. faults.test.ts does the same for one agent.
import { describe, expect, test } from "bun:test";
import { countLent } from "#test/support/base/buffer-leaks.ts";
import { FAULT_STRIDE } from "#test/support/base/full-tier.ts";
import { SCENARIOS, type Scenario } from "#test/support/http/exchange-scenarios.ts";
import { Hop, type Wire } from "#test/support/http/one-hop.ts";
import {
  AT_ONCE_MS,
  FAULTS,
  fits,
  isReported,
  QUICK,
  Steps,
} from "#test/support/network/faults.ts";
import type { Fault } from "#test/support/network/memory-stream.ts";

const DEADLINES = { ...QUICK, idleTimeoutMs: 60_000 };
const WIRES: readonly Wire[] = ["own connection", "shared connection", "HBONE"];

/** Scenarios for opaque connections, which exchange-scenarios.ts does not cover. */
const LARGE = "x".repeat(150_000);
const OPAQUE: Readonly<Record<string, Scenario>> = {
  "an echo in both directions": {
    clientSteps: ["ping", "ping"],
    makeApp: () => (app) => app.take().replaceAll("ping", "pong"),
    ends: "pongpong",
    isTunnel: true,
  },
  "a response after a half-close": {
    clientSteps: ["all of it", (hop) => void hop.client.end(), (hop) => void hop.pass()],
    makeApp: () => (app) => {
      app.onEnd = () => {
        app.send(`got ${app.text}`);
        app.end();
      };
      return undefined;
    },
    ends: "got all of it",
    isTunnel: true,
  },
  "more data than all buffers hold, in both directions": {
    clientSteps: [LARGE],
    makeApp: () => (app) => app.take(),
    ends: LARGE,
    isTunnel: true,
  },
};

interface Run {
  readonly steps: Steps;
  readonly hop: Hop;
  /** Requests still in progress after everything but the deadlines had time to run. */
  readonly underWay: number;
  readonly lent: () => number;
}

/** Runs the scenario with the fault at step `at`. -1 injects no fault. */
function run(scenario: Scenario, wire: Wire, at: number, fault: Fault | undefined): Run {
  const protocol = Object.values(OPAQUE).includes(scenario) ? "tcp" : "http";
  const hop = new Hop(scenario.makeApp(), { way: "mesh", wire, protocol, config: DEADLINES });
  const steps = new Steps(at, fault);
  steps.watch(hop.mesh.fabric, (step) => steps.reach(step));
  const lent = [hop.mesh.client, hop.mesh.server].map((host) =>
    countLent(host.plane.context.buffers),
  );
  for (const part of scenario.clientSteps) {
    if (typeof part === "string") hop.send(part);
    else part(hop);
  }
  hop.pass(AT_ONCE_MS);
  const underWay = hop.mesh.client.slots.read(12);
  hop.pass(12_000); // Past all deadlines except the idle timeout.
  return {
    steps,
    hop,
    underWay,
    lent: () => lent.reduce((sum, count) => sum + count(), 0),
  };
}

function checkFailed(
  scenario: Scenario,
  wire: Wire,
  baseline: Run,
  at: number,
  fault: Fault,
): void {
  const failed = run(scenario, wire, at, fault);
  const { hop } = failed;
  const where = { at, step: baseline.steps.points[at], fault };
  const counted = [11, 12, 13, 100].map((slot) => hop.mesh.client.slots.read(slot));
  expect({ ...where, counted, lent: failed.lent() }).toEqual({
    ...where,
    counted: [0, 0, 0, 0],
    lent: 0,
  });
  // A fault that the kernel reports must end the exchange without waiting for a deadline. A tunnel
  // may continue in one direction.
  const underWay = isReported(fault) && scenario.isTunnel !== true ? 0 : failed.underWay;
  expect({ ...where, underWay: failed.underWay }).toEqual({ ...where, underWay });
  // A short write or a full socket must not change the result.
  const text = fault.is === "takes" ? baseline.hop.client.text : hop.client.text;
  expect({ ...where, text: hop.client.text }).toEqual({ ...where, text });
  hop.pass(120_000); // Connections between agents are kept for a while.
  hop.expectNothingLeft();
  // Between agents the kernel drops a silent peer (agent/contracts/mesh/user-timeout.ts), and this
  // simulation has no kernel.
  const open = fault.is === "peer_falls_silent" ? failed.steps.open : 0;
  expect({ ...where, open: failed.steps.open }).toEqual({ ...where, open });
  if (open > 0) return; // frames for the silent peer are still backlog
  for (const { muxBudget, proxyBudget } of [hop.mesh.client, hop.mesh.server])
    expect([where, muxBudget.backlog, proxyBudget.backlog]).toEqual([where, 0, 0]);
}

describe.each(WIRES)("over: %s", (wire) => {
  const plain = Object.entries(SCENARIOS).filter(([, { prepare }]) => prepare === undefined);
  test.each([...plain, ...Object.entries(OPAQUE)])("%s", (_name, scenario) => {
    const baseline = run(scenario, wire, -1, undefined);
    expect(baseline.hop.client.text).toEndWith(scenario.ends);
    expect(baseline.steps.points.length).toBeGreaterThan(5);
    FAULTS.forEach((fault, nth) => {
      for (let at = nth % FAULT_STRIDE; at < baseline.steps.points.length; at += FAULT_STRIDE)
        if (fits(fault, baseline.steps.points[at] ?? ""))
          checkFailed(scenario, wire, baseline, at, fault);
    });
  });
});
