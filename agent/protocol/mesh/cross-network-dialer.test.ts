// Tests dialling hosts of other networks through gateways, with failover.
import { expect, test } from "bun:test";
import type { DialTarget, MeshTarget, Stream, StreamHandler } from "#agent/base/net/net.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { SLOW_MS } from "./cross-network-dial.ts";
import { CrossNetworkDialer, UNAVAILABLE_MS } from "./cross-network-dialer.ts";

const GATEWAYS = [
  { address: "203.0.113.1", port: 15_443 },
  { address: "203.0.113.2", port: 15_443 },
];
const [ONE, TWO] = ["203.0.113.1", "203.0.113.2"] as const;
const TARGET: MeshTarget = {
  is: "mesh",
  address: "10.2.0.5",
  port: 15_008,
  as: "spiffe://mesh/a",
  serverName: "80.web.app.default.b.ironmesh",
  alpn: "x",
  peers: ["spiffe://mesh/b"],
  crossNetwork: { host: "b", gateways: GATEWAYS, connectTimeoutMs: 10_000 },
};

/** Creates a network whose dials the test completes or fails. */
function world() {
  const clock = new VirtualClock();
  const dials: { to: string; target: DialTarget; isReset: boolean; handler: StreamHandler }[] = [];
  const lost: string[] = [];
  const dialer = new CrossNetworkDialer({
    network: {
      scratch: { bytes: new Uint8Array(), start: 0, end: 0 },
      dial(target, handler) {
        const dial = { to: target.address, target, isReset: false, handler };
        dials.push(dial);
        return { reset: () => (dial.isReset = true), handler } as unknown as Stream;
      },
    },
    clock,
    timers: clock,
    onLost: (host) => lost.push(host),
  });
  const events: string[] = [];
  const handler = {
    onOpen: (stream: Stream) => events.push(`open ${stream.peerAddress}`),
    onClose: (_: Stream, reason: object) =>
      events.push(`closed ${Object.values(reason).join(" ")}`),
    onData() {},
    onWritable() {},
    onEnd() {},
  };
  const last = () => {
    const dial = dials.at(-1);
    if (dial === undefined) throw new Error("nothing was dialled");
    return dial;
  };
  return {
    clock,
    dials,
    lost,
    events,
    last,
    dial: (target: DialTarget = TARGET) => dialer.dial(target, handler),
    open(dial = last()): void {
      const stream = { peerAddress: dial.to, reset: () => (dial.isReset = true), handler };
      dial.handler.onOpen(stream as unknown as Stream);
    },
    fail(code: string, dial = last()): void {
      dial.handler.onClose({} as Stream, { is: "connect_failed", code });
    },
  };
}

test("a host of another network is dialled at a gateway, and never at its own address", () => {
  const { dial, dials, open, events } = world();
  dial();
  expect(dials[0]?.target).toEqual({ ...TARGET, ...GATEWAYS[1] });
  open();
  expect(events).toEqual([`open ${TWO}`]);
  dial({ is: "plain", address: "10.0.0.1", port: 80 });
  expect(dials[1]?.to).toBe("10.0.0.1");
});

test("gateways are used round-robin, and one that refuses is skipped for a while", () => {
  const { clock, dial, dials, fail, open, events } = world();
  dial();
  open();
  dial();
  expect(dials.map(({ to }) => to)).toEqual([TWO, ONE]);
  fail("ECONNREFUSED");
  open();
  expect(events).toEqual([`open ${TWO}`, `open ${TWO}`]);
  const next = (): string | undefined => {
    dial();
    open();
    return dials.at(-1)?.to;
  };
  expect([next(), next()]).toEqual([TWO, TWO]);
  clock.pass(UNAVAILABLE_MS);
  expect([next(), next()].sort()).toEqual([ONE, TWO]);
});

test("a silent gateway is raced by the next, and its late connection is dropped", () => {
  const { clock, dial, dials, lost, open, events } = world();
  dial();
  clock.pass(SLOW_MS);
  expect(dials.map(({ to }) => to)).toEqual([TWO, ONE]);
  open(dials[1]);
  expect([events, dials[0]?.isReset]).toEqual([[`open ${ONE}`], true]);
  open(dials[0]);
  expect([events.length, lost]).toEqual([1, []]);
});

test("a host is reported lost after all gateways fail twice, but not for a wrong identity", () => {
  const { dial, fail, lost, events } = world();
  const failAll = (): void => {
    dial();
    fail("ECONNRESET");
    fail("ECONNRESET");
  };
  failAll();
  expect([events, lost]).toEqual([["closed connect_failed ECONNRESET"], []]);
  failAll();
  expect(lost).toEqual(["b"]);
  // The host presents another identity, through either gateway.
  for (const _ of [1, 2]) {
    dial();
    fail("wrong_identity");
    fail("wrong_identity");
  }
  expect([events.at(-1), lost]).toEqual(["closed connect_failed wrong_identity", ["b"]]);
});

test("if another program listens on a gateway's port, the next gateway is used and that one is skipped", () => {
  const { dial, dials, fail, lost, open, events } = world();
  dial();
  fail("untrusted_issuer");
  open();
  dial();
  open();
  expect(events).toEqual([`open ${ONE}`, `open ${ONE}`]);
  expect([dials.length, lost]).toEqual([3, []]);
});

test("a cancelled dial counts against a host only if it was slow", () => {
  const { clock, dial, dials, lost, events } = world();
  dial().reset();
  dial().reset();
  expect([dials.every(({ isReset }) => isReset), lost]).toEqual([true, []]);
  for (const _ of [1, 2]) {
    const slow = dial();
    clock.pass(2 * SLOW_MS);
    slow.reset();
  }
  expect([lost, events]).toEqual([["b"], []]);
});

test("a lost host is detected even if clients time out before the gateways report it", () => {
  const { clock, dial, dials, lost } = world();
  const connectTimeoutMs = 500;
  const impatient = {
    ...TARGET,
    crossNetwork: { host: "b", gateways: GATEWAYS, connectTimeoutMs },
  };
  for (const _ of [1, 2]) {
    const stream = dial(impatient);
    clock.pass(connectTimeoutMs - 1);
    stream.reset();
  }
  expect(dials.map(({ to }) => to)).toEqual([TWO, ONE, ONE, TWO]);
  expect(lost).toEqual(["b"]);
});
