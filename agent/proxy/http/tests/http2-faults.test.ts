// Injects socket faults at every step of exchanges with HTTP/2 on one side.
// agent/proxy/tests/faults.test.ts does the same for HTTP/1.1. Each scenario runs once to count the
// steps of the agent's streams, then once for each step and fault. Every stream must end within the
// agent's deadlines, and nothing may stay open, lent, borrowed or counted.

import { describe, expect, test } from "bun:test";
import type { HttpContext } from "#agent/proxy/http/http-context.ts";
import { countLeft } from "#test/support/base/buffer-leaks.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import type { Http2End } from "#test/support/http/http2-end.ts";
import { ClientHop, type HopOptions, ServerHop } from "#test/support/http/http2-hop.ts";
import {
  type AnyHop,
  App,
  OF_APPS,
  OF_CLIENTS,
  type Scenario,
  served,
} from "#test/support/http/http2-scenarios.ts";
import type { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";
import {
  AT_ONCE_MS,
  FAULTS,
  fits,
  isReported,
  QUICK,
  Steps,
} from "#test/support/network/faults.ts";
import type { Fault } from "#test/support/network/memory-stream.ts";

const DEADLINES = { ...QUICK, idleTimeoutMs: 5_000 };

const WAYS = isFullTier ? (["outbound", "inbound"] as const) : (["outbound"] as const);

interface Run<H extends AnyHop> {
  readonly steps: Steps;
  readonly hop: H;
  /** Exchanges still in use after everything but the deadlines had time to run. */
  readonly underWay: number;
  readonly borrowed: () => number;
  readonly lent: () => number;
}

/** Runs the scenario with the fault at step `at`. -1 injects no fault. */
function run<H extends AnyHop>(
  scenario: Scenario<H>,
  make: (options: HopOptions, app: () => Http2End) => H,
  at: number,
  fault: Fault | undefined,
): Run<H> {
  const steps = new Steps(at, fault);
  const counts: (() => number)[] = [];
  const lent: (() => number)[] = [];
  const prepare = (mesh: MeshFixture): void => {
    for (const host of [mesh.client, mesh.server]) {
      counts.push(countBorrowed(host.plane.context));
      lent.push(countLeft(host));
    }
    steps.watch(mesh.fabric, (step) => steps.reach(step));
  };
  const sum = (all: readonly (() => number)[]): number => all.reduce((n, one) => n + one(), 0);
  let requests = 0;
  const respond = scenario.respond ?? served;
  const app = (): Http2End =>
    new App((end, id) => respond(end, id, requests++), scenario.offersTunnels === true);
  const hop = make({ config: DEADLINES, ...scenario.options, prepare }, app);
  for (const action of scenario.steps) {
    action(hop);
    hop.pass(50);
  }
  hop.pass(AT_ONCE_MS);
  const underWay = sum(counts);
  hop.pass(14_000); // Past all deadlines.
  return {
    steps,
    hop,
    underWay,
    borrowed: () => sum(counts),
    lent: () => sum(lent),
  };
}

/** Counts exchanges that were borrowed and not returned. */
function countBorrowed(context: HttpContext): () => number {
  let borrowed = 0;
  const borrow = context.borrowExchange.bind(context);
  const giveBack = context.giveBack.bind(context);
  context.borrowExchange = (connection) => {
    borrowed++;
    return borrow(connection);
  };
  context.giveBack = (exchange) => {
    borrowed--;
    giveBack(exchange);
  };
  return () => borrowed;
}

/** Removes the framing of each correct chunk of a long body, because queued content is merged. */
const joinLongChunks = (text: string): string =>
  text.replace(/\r\n([\da-f]+)\r\n(x+)/g, (chunk, size: string, content: string) =>
    Number.parseInt(size, 16) === content.length ? content : chunk,
  );

/** Returns the data that the client received, independent of its split into frames. */
function outcome(hop: AnyHop): unknown {
  if (hop instanceof ClientHop) return joinLongChunks(hop.client.text);
  const streams = new Map<string, string>();
  for (const line of hop.client.seen) {
    const [, kind = "", id = "", rest = ""] = /^(\S+) ?(\d*) ?(.*)$/s.exec(line) ?? [];
    if (kind === "SETTINGS" || kind === "PONG") continue;
    const text = kind === "DATA" ? rest : `${kind} ${rest}`;
    streams.set(id, (streams.get(id) ?? "") + text);
  }
  return [...streams];
}

function checkAll<H extends AnyHop>(
  scenario: Scenario<H>,
  make: (options: HopOptions, app: () => Http2End) => H,
): void {
  const baseline = run(scenario, make, -1, undefined);
  expect(baseline.steps.points.length).toBeGreaterThan(5);
  const wanted = outcome(baseline.hop);
  expect(JSON.stringify(wanted)).toContain(scenario.ends ?? "2ok END");
  baseline.steps.points.forEach((step, at) => {
    for (const fault of FAULTS) {
      if (!fits(fault, step)) continue;
      const failed = run(scenario, make, at, fault);
      const { hop } = failed;
      const where = { at, step, fault };
      expect({ ...where, borrowed: failed.borrowed(), lent: failed.lent() }).toEqual({
        ...where,
        borrowed: 0,
        lent: 0,
      });
      // A fault that the kernel reports must end the exchange without waiting for a deadline.
      const underWay = isReported(fault) ? 0 : failed.underWay;
      expect({ ...where, underWay: failed.underWay }).toEqual({ ...where, underWay });
      // A short write or a full socket must not change the result.
      const got = outcome(hop);
      expect({ ...where, got }).toEqual({
        ...where,
        got: fault.is === "takes" && scenario.isCut !== true ? wanted : got,
      });
      hop.expectNothingLeft();
      expect({ ...where, open: failed.steps.open }).toEqual({ ...where, open: 0 });
    }
  });
}

describe("any fault at any step ends within the deadlines and leaks nothing", () => {
  test.each(Object.keys(OF_CLIENTS))("an HTTP/2 client: %s", (name) => {
    const scenario = OF_CLIENTS[name];
    if (scenario === undefined) throw new Error(name);
    for (const way of WAYS) checkAll(scenario, (options) => new ServerHop({ ...options, way }));
  });

  test.each(Object.keys(OF_APPS))("an HTTP/2 app: %s", (name) => {
    const scenario = OF_APPS[name];
    if (scenario === undefined) throw new Error(name);
    checkAll(scenario, (options, app) => new ClientHop(options, app));
  });
});
