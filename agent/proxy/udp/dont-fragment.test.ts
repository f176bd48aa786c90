// Tests the cases in which a long datagram must pass. test/e2e/faults/twin-path-mtu.test.ts has the kernel.
import { expect, test } from "bun:test";
import { REASSEMBLED } from "#agent/base/net/datagrams.ts";
import { DontFragment } from "./dont-fragment.ts";
import type { UdpContext } from "./udp-context.ts";

const END = { address: "10.0.0.1", port: 443 };

/** A flow that has sent one datagram of 1,200 bytes, on a path for 1,432. */
function flow() {
  const kernel = { loopbackBytes: 65_507, pathBytes: 1_432 };
  const loopbackMtu = {
    hasUnread: false,
    isLimited: (_: string, bytes: number) => kernel.loopbackBytes <= bytes,
    limit: (_: unknown, bytes: number) => {
      kernel.loopbackBytes = bytes;
      return true;
    },
  };
  const proxy = { context: { nowMs: () => 0 }, deps: { ownerOf: () => ({}) } };
  const udp = { proxy, datagrams: { loopbackMtu }, drops: { add: () => {} } };
  const rule = new DontFragment(udp as unknown as UdpContext, { from: END, to: END });
  const path = { pathBytes: () => kernel.pathBytes };
  const admits = (length: number, ipFields = 0) =>
    rule.admits(new Uint8Array(length), 0, length, ipFields, path);
  admits(1_200);
  return { kernel, loopbackMtu, admits, reply: () => rule.onPeerDatagram() };
}

test("a probe beyond the path is dropped after a round trip, and a reassembled datagram is not", () => {
  const { admits, reply } = flow();
  reply();
  expect([admits(1_432), admits(1_433), admits(1_433, REASSEMBLED)]).toEqual([true, false, true]);
});

test("a length that has passed before the round trip keeps passing", () => {
  const { admits, reply } = flow();
  expect(admits(1_452)).toBe(true);
  reply();
  expect(admits(1_452)).toBe(true);
});

test("a long datagram from before the limit passes if a reply has overtaken it", () => {
  const { loopbackMtu, admits, reply } = flow();
  loopbackMtu.hasUnread = true;
  reply();
  expect(admits(20_000)).toBe(true);
});

test("a long datagram passes if the kernel has forgotten the limit", () => {
  const { kernel, admits, reply } = flow();
  reply();
  kernel.loopbackBytes = 65_507;
  expect(admits(4_000)).toBe(true);
});

test("a path that shrinks needs another round trip before datagrams are dropped", () => {
  const { kernel, admits, reply } = flow();
  reply();
  kernel.pathBytes = 1_372;
  expect([admits(100), admits(1_400)]).toEqual([true, true]);
});

const INITIAL = [0xc0, 0, 0, 0, 1];

/** A flow without a loopback limit, as from a container, on a path for 1,412 bytes. */
function unlimitedFlow(first = INITIAL) {
  const clock = { ms: 0 };
  const udp = { proxy: { context: { nowMs: () => clock.ms } }, drops: { add: () => {} } };
  const rule = new DontFragment(udp as unknown as UdpContext);
  const admits = (length: number, head = [0x40]) => {
    const bytes = new Uint8Array(length);
    bytes.set(head);
    return rule.admits(bytes, 0, length, 0, { pathBytes: () => 1_412 });
  };
  admits(1_200, first);
  return { clock, admits, passing: (...lengths: number[]) => lengths.filter((n) => admits(n)) };
}

test("QUIC's probes are dropped without a loopback limit, in every search", () => {
  const { clock, passing } = unlimitedFlow();
  for (let search = 0; search < 10; search++, clock.ms += 600_000)
    expect(passing(1_452, 1_452, 1_452, 1_420, 1_420, 1_420, 1_412)).toEqual([1_412]);
});

test("long datagrams of other protocols pass without a loopback limit", () => {
  expect(unlimitedFlow([0xc0, 0, 0, 0, 7]).passing(1_452)).toEqual([1_452]);
});

test("a QUIC sender that relies on fragments loses nothing if its handshake shows that", () => {
  const { admits, passing } = unlimitedFlow();
  expect(admits(1_452, INITIAL)).toBe(true);
  expect(passing(1_452)).toEqual([1_452]);
});

test("a QUIC sender that relies on fragments later gets its retransmissions through", () => {
  expect(unlimitedFlow().passing(1_452, 1_452, 1_452, 1_452, 50, 1_452)).toEqual([
    1_452, 50, 1_452,
  ]);
  const { passing } = unlimitedFlow();
  for (let i = 0; i < 32; i++) expect(passing(1_452, 50)).toEqual([50]);
  expect(passing(1_452)).toEqual([1_452]);
});
