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
  const admits = (length: number, ipFields = 0) => rule.admits(length, ipFields, path);
  admits(1_200);
  return { kernel, admits, reply: () => rule.onPeerDatagram() };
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
