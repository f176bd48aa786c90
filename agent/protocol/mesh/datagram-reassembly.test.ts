// Tests the limits of reassembly. agent/proxy/udp/tests/path-mtu.test.ts covers loss and reordering.
import { expect, test } from "bun:test";
import { Reassembly } from "./datagram-reassembly.ts";

const part = (counter: number, length = 1) => ({
  isHead: counter % 2 === 0,
  counter,
  flow: 1,
  bytes: new Uint8Array(length),
  ipFields: 2,
});

test.each([
  [0, 256],
  [60_000, 2],
])("of parts with %d bytes, only the last %d wait", (length, kept) => {
  const parts = new Reassembly();
  for (let i = 0; i <= kept; i++) parts.add(part(2 * i, length));
  expect(parts.add(part(3))?.bytes.length).toBe(length + 1);
  expect(parts.add(part(1))).toBeUndefined();
});

test.each([
  ["names another flow", { flow: 2 }],
  ["is another head", { isHead: true }],
  ["makes the datagram too long", part(1, 65_479)],
])("a second part completes nothing if it %s", (_, change) => {
  const parts = new Reassembly();
  parts.add(part(0));
  expect(parts.add({ ...part(1), ...change })).toBeUndefined();
});

test.each([
  [0, 1],
  [1, 0],
])("a congestion mark on part %d survives", (marked, other) => {
  const parts = new Reassembly();
  parts.add({ ...part(marked), ipFields: 3 });
  expect(parts.add(part(other))?.ipFields).toBe(3);
});
