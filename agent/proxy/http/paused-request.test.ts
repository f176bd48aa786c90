// Tests requests that are paused for their decision. Every exchange must behave as without the
// pause, and aborted requests must leak nothing.
import { afterAll, beforeAll, beforeEach, describe, expect, spyOn, test } from "bun:test";
import type { DynamicQuota } from "#agent/base/dynamic-quota.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { MeshView } from "#agent/proxy/context/mesh-view.ts";
import { BufferedBody } from "#agent/proxy/filters/ext-authz/body.ts";
import { SCENARIOS } from "#test/support/http/exchange-scenarios.ts";
import { Hop, type HopOptions, OK, respondEach, WAYS } from "#test/support/http/one-hop.ts";
import { CLIENT_ID } from "#test/support/mesh/mesh-fixture.ts";
import type { RequestHandler } from "./handler.ts";
import type { Pause } from "./pause.ts";

const GET = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
const LATEST_MS = 5_000;

/** Callbacks that resume the paused requests. */
let waiting: (() => void)[];
let cancelled: number;
let overdue: number;
/** Returns the first pause for a request. */
let first: (head: RequestHead) => Pause | undefined;
beforeEach(() => {
  [waiting, cancelled, overdue] = [[], 0, 0];
  first = () => new FakePause();
});

class FakePause implements Pause {
  readonly is = "paused";
  readonly withinMs = LATEST_MS;
  isResolved = false;

  start(goOn: () => void): void {
    waiting.push(() => {
      this.isResolved = true;
      goOn();
    });
  }
  cancel(): void {
    cancelled++;
  }
}

/** Pauses every request once. A request whose result is overdue is let through and counted. */
function pausing(role: RequestHandler): RequestHandler {
  const decide = role.decide.bind(role);
  role.decide = (head, request) => {
    const held = request.filterState.pause;
    const wanted = held === undefined ? first(head) : undefined;
    if (wanted !== undefined) return wanted;
    if (held instanceof FakePause && !held.isResolved) overdue++;
    request.filterState.pause = undefined;
    return decide(head, request);
  };
  return role;
}

const makeRole = MeshView.prototype.requestHandler;
const spy = spyOn(MeshView.prototype, "requestHandler");
beforeAll(() => {
  spy.mockImplementation(function (this: MeshView, key: string, make: () => RequestHandler) {
    return makeRole.call(this, key, () => pausing(make()));
  });
});
afterAll(() => spy.mockRestore());

/** Resumes paused requests until none is left. */
function resumeAll(hop: Hop): void {
  while (waiting.length > 0) {
    for (const resume of waiting.splice(0)) resume();
    hop.pass();
  }
}
const planeOf = (hop: Hop, { way }: HopOptions) =>
  hop.mesh[way === "inbound" ? "server" : "client"].plane;

describe.each([...WAYS, "mesh"] as const)("%s", (way) => {
  test.each(Object.entries(SCENARIOS))("%s", (_, { clientSteps: says, makeApp, ends, prepare }) => {
    if (prepare !== undefined && way !== "outbound") return; // This scenario needs routes, which only outbound traffic has.
    const hop = new Hop(makeApp(), { way, wire: "shared connection" });
    prepare?.(hop);
    for (const part of says) {
      if (typeof part === "string") hop.send(part);
      else part(hop);
      resumeAll(hop);
    }
    hop.pass(2_000);
    expect(hop.client.text).toEndWith(ends);
    expect([planeOf(hop, { way }).context.pausedRequests, overdue]).toEqual([0, 0]);
    hop.expectNothingLeft();
  });
});

describe("if the decision needs the body", () => {
  const early = ["a response before the request is complete", "bidirectional streaming"];
  const scenarios = Object.entries(SCENARIOS).filter(([name]) => !early.includes(name));
  test.each(scenarios)("%s", (_, { clientSteps: says, makeApp, ends, prepare }) => {
    if (prepare !== undefined) return;
    for (const bytesMax of [3, 1_000_000]) {
      const body = { bytesMax, allowsPartial: true, isRaw: true };
      first = (head) =>
        head.bodyKind === "none" ? undefined : new BufferedBody({ name: "", body }, head);
      const hop = new Hop(makeApp(), { way: "inbound" });
      for (const part of says) {
        if (typeof part === "string") hop.send(part);
        else part(hop);
      }
      hop.pass(2_000);
      expect(hop.client.text).toEndWith(ends);
      expect(hop.mesh.server.plane.context.pausedBytes).toBe(0);
      hop.expectNothingLeft();
    }
  });
});

describe.each([...WAYS])("%s", (way) => {
  test("the app sees nothing before the decision, and a client that half-closes meanwhile is still served", () => {
    const hop = new Hop(respondEach(OK), { way });
    hop.send(GET);
    expect([hop.seen, hop.client.text, waiting.length]).toEqual(["", "", 1]);
    hop.client.end();
    hop.pass();
    resumeAll(hop);
    expect(hop.client.text).toMatch(/^HTTP\/1.1 200 OK\r\n[\s\S]*ok$/);
    hop.expectNothingLeft();
  });

  test("a client that disconnects cancels the decision, and is logged", () => {
    const hop = new Hop(respondEach(OK), { way, accessLog: "on" });
    hop.send(GET);
    hop.client.stream?.reset();
    hop.pass();
    expect([cancelled, planeOf(hop, { way }).context.pausedRequests]).toEqual([1, 0]);
    resumeAll(hop);
    expect(hop.seen).toBe("");
    const records = hop.mesh[way === "inbound" ? "server" : "client"].records();
    expect(records).toMatchObject([{ method: "GET", response_code: 0, response_flags: "DC" }]);
    hop.expectNothingLeft();
  });

  test("an incomplete body ends the request when its client closes", () => {
    const hop = new Hop(respondEach(OK), { way });
    hop.send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nabc");
    hop.client.end();
    hop.pass();
    resumeAll(hop);
    expect(hop.isOver).toBe(true);
    hop.expectNothingLeft();
  });

  test("the body timeout starts only after the decision", () => {
    const whole = (end: { text: string }) => (end.text.endsWith("abcdefghi") ? OK : undefined);
    const hop = new Hop(whole, { way, config: { bodyTimeoutMs: 1_000 } });
    hop.send("POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nabc");
    hop.pass(3_000);
    resumeAll(hop);
    hop.send("defghi");
    expect(hop.client.text).toBe(OK);
    hop.expectNothingLeft();
  });

  test("a request is decided without a result that is overdue", () => {
    const hop = new Hop(respondEach(OK), { way });
    hop.send(GET);
    hop.pass(LATEST_MS + 100);
    expect([overdue, hop.client.text]).toEqual([1, OK]);
    resumeAll(hop); // The result arrives late.
    expect(hop.client.text).toBe(OK);
    hop.expectNothingLeft();
  });

  test("requests beyond the pause limit are rejected at once, and keep their connection", () => {
    const hop = new Hop(respondEach(OK), { way, config: { pausedRequestsMax: 2 } });
    const clients = [hop.client, hop.dial(), hop.dial()];
    for (const client of clients) hop.send(GET, client);
    expect(waiting).toHaveLength(2);
    expect(clients.map((client) => client.text.slice(0, 12))).toEqual(["", "", "HTTP/1.1 503"]);
    resumeAll(hop);
    clients[2]?.take();
    hop.send(GET, clients[2]);
    resumeAll(hop);
    expect(clients.map((client) => client.text)).toEqual([OK, OK, OK]);
    hop.expectNothingLeft();
  });

  test("a long pause does not trigger the idle timeout, and ends with the agent's drain at the latest", () => {
    const hop = new Hop(respondEach(OK), { way, config: { idleTimeoutMs: 1_000 } });
    hop.send(GET);
    hop.pass(3_000);
    expect(hop.isOver).toBe(false);
    hop.expectNothingLeft();
  });
});

test("a caller may pause only as many requests as remain free, so that others still fit", () => {
  const hop = new Hop(respondEach(OK), { way: "inbound", config: { pausedRequestsMax: 9 } });
  const ask = (address: string) => {
    const end = hop.dial(address);
    hop.send(GET, end);
    return end;
  };
  const isRefused = ({ text }: { text: string }) => text.startsWith("HTTP/1.1 503");
  const greedy = Array.from({ length: 9 }, () => ask("10.0.0.8"));
  expect(greedy.filter(isRefused)).toHaveLength(4);
  const modest = ["10.0.0.9", "10.0.0.9", "10.0.0.10"].map((address) => ask(address));
  expect(modest.filter(isRefused)).toEqual([]);
  const { pausedRequestQuota: roomForRequests } = hop.mesh.server.plane.context;
  expect([roomForRequests.used, roomForRequests.callers]).toEqual([8, 3]);
  resumeAll(hop);
  expect([modest.every(({ text }) => text === OK), roomForRequests.callers]).toEqual([true, 0]);
});

test("paused requests count by workload for local programs, and by identity for remote callers", () => {
  const hop = new Hop(respondEach(OK), { way: "mesh" });
  hop.send(GET);
  const { client, server } = hop.mesh;
  const [sent, received] = [client, server].map((one) => one.plane.context.pausedRequestQuota);
  const takes = [sent, received].map((quota) => spyOn(quota as DynamicQuota, "take"));
  resumeAll(hop);
  const callers = takes.map(({ mock }) => [...new Set(mock.calls.map(([caller]) => caller))]);
  expect(callers).toEqual([["workload default/client"], [CLIENT_ID]]);
});

test("the snapshot at decision time applies, not the one at arrival", () => {
  const hop = new Hop(respondEach(OK), { way: "outbound" });
  hop.send(GET);
  hop.mesh.swapClient({ services: [], endpoints: [] });
  resumeAll(hop);
  expect(hop.client.text).toStartWith("HTTP/1.1 404");
  expect(hop.seen).toBe("");
  hop.expectNothingLeft();
});

test("many clients of one namespace leave room for the paused requests of another", () => {
  const hop = new Hop(respondEach(OK), { way: "inbound", config: { pausedRequestsMax: 18 } });
  for (let i = 0; i < 20; i++) hop.send(GET, hop.dial(`10.0.1.${i + 1}`));
  const { pausedRequestQuota: quota } = hop.mesh.server.plane.context;
  expect([quota.used, quota.hasCapacityFor("10.0.2.1", "other")]).toEqual([16, true]);
  resumeAll(hop);
  expect([quota.used, quota.hasCapacityFor("10.0.2.1", "default")]).toEqual([0, true]);
});
