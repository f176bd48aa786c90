// Tests the shared table of host health that data threads read.
import { expect, test } from "bun:test";
import {
  HEALTH_GENERATION_SLOT,
  HOST_LEAVING,
  HOSTS_DOWN_SLOT,
  SharedSlots,
} from "#agent/base/slots.ts";
import type { Endpoint } from "#agent/policy/clusters.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { HostHealthTable, VOUCHED_MS } from "./host-health.ts";

const endpoint = (host: string | undefined, hostHealth: number): Endpoint =>
  ({ host, slots: { hostHealth } }) as Partial<Endpoint> as Endpoint;

function fixture() {
  const clock = new VirtualClock();
  const slots = new SharedSlots(new ArrayBuffer(4096));
  let changes = 0;
  const table = new HostHealthTable({ slots, timers: clock, onChange: () => changes++ });
  table.useSnapshot({ endpoints: [endpoint("a", 100), endpoint("a", 100), endpoint("b", 105)] });
  return { clock, slots, table, changes: () => changes };
}

test("a host that goes down is written to shared memory once, and threads are notified", () => {
  const { slots, table, changes } = fixture();
  const [generation, before] = [slots.read(HEALTH_GENERATION_SLOT), changes()];
  table.set("a", "silent");
  table.set("a", "silent");
  expect([slots.read(100), slots.read(105), slots.read(HOSTS_DOWN_SLOT)]).toEqual([1, 0, 1]);
  expect(slots.read(HEALTH_GENERATION_SLOT)).toBe(generation + 1);
  expect(changes()).toBe(before + 1);
  table.set("a", "up");
  expect([slots.read(100), slots.read(HOSTS_DOWN_SLOT)]).toEqual([0, 0]);
});

test("a host without endpoints is remembered until a snapshot gives it some", () => {
  const { slots, table } = fixture();
  table.set("c", "silent");
  slots.write(200, 0);
  table.useSnapshot({ endpoints: [endpoint("c", 200), endpoint(undefined, 300)] });
  expect([slots.read(200), slots.read(300)]).toEqual([1, 0]);
});

test("a successful request overrides gossip for a limited time", () => {
  const { clock, slots, table } = fixture();
  table.set("a", "silent");
  slots.write(100, 2);
  clock.pass(VOUCHED_MS / 2);
  expect(slots.read(100)).toBe(2);
  clock.pass(VOUCHED_MS);
  expect(slots.read(100)).toBe(1);
  slots.write(100, 2);
  table.set("a", "up");
  expect(slots.read(100)).toBe(0);
  clock.pass(3 * VOUCHED_MS);
  expect(slots.read(100)).toBe(0);
});

test("a leaving host is distinguished from a silent one, even if it was silent before", () => {
  const { slots, table } = fixture();
  table.set("a", "silent");
  table.set("a", "leaving");
  expect([slots.read(100), slots.read(HOSTS_DOWN_SLOT)]).toEqual([HOST_LEAVING, 1]);
  table.useSnapshot({ endpoints: [endpoint("a", 200)] });
  expect(slots.read(200)).toBe(HOST_LEAVING);
  table.set("a", "up");
  expect([slots.read(200), table.down]).toEqual([0, []]);
});
