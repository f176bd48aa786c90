// Tests stable allocation of shared slots and outbound ports.
import { expect, test } from "bun:test";
import { OUTBOUND_PORT_FIRST } from "#agent/api/schema/constants.ts";
import { PortAllocator, SLOTS_PER_BLOCK, SlotAllocator } from "./allocators.ts";

test("an owner keeps its slots from one adopted draft to the next", () => {
  const allocator = new SlotAllocator(10, 1000);
  const first = allocator.draft();
  const before = [first.take("a"), first.take("b")];
  expect(first.take("a")).toBe(before[0] ?? -1);
  expect(allocator.adopt(first.change())).toEqual([]);
  const second = allocator.draft();
  expect([second.take("b"), second.take("c"), second.take("a")]).toEqual([
    before[1],
    10 + 2 * SLOTS_PER_BLOCK,
    before[0],
  ]);
});

test("a discarded draft changes nothing", () => {
  const allocator = new SlotAllocator(0, 1000);
  allocator.adopt(withKeys(allocator, "a").change());
  allocator.draft().take("thrown away");
  expect(allocator.draft().take("b")).toBe(SLOTS_PER_BLOCK);
});

test("released blocks are reused only when no fresh one is left, oldest first, and must be cleared", () => {
  const allocator = new SlotAllocator(0, 3 * SLOTS_PER_BLOCK);
  allocator.adopt(withKeys(allocator, "a", "b").change());
  allocator.adopt(withKeys(allocator, "b").change());
  allocator.adopt(withKeys(allocator, "b", "fresh").change());
  allocator.adopt(withKeys(allocator, "fresh").change());
  const draft = allocator.draft();
  expect([draft.take("fresh"), draft.take("next"), draft.take("last"), draft.take("none")]).toEqual(
    [10, 0, 5, undefined],
  );
  expect(allocator.adopt(draft.change())).toEqual([0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
});

test("workloads keep their port across a restart, and 512 ports exist", () => {
  const allocator = new PortAllocator([
    ["default/a", 14485],
    ["default/outside", 80],
  ]);
  const draft = allocator.draft();
  expect(draft.take("default/a")).toBe(14485);
  const ports = Array.from({ length: 512 }, (_, i) => draft.take(`default/w${i}`));
  expect(new Set(ports).size).toBe(512);
  expect(ports.filter((port) => port === undefined).length).toBe(1);
  expect(ports.includes(14485)).toBe(false);
  expect(ports.includes(OUTBOUND_PORT_FIRST)).toBe(true);
});

function withKeys(allocator: SlotAllocator, ...keys: string[]) {
  const draft = allocator.draft();
  for (const key of keys) draft.take(key);
  return draft;
}

test("an allocator restores many blocks after a restart, and ignores misaligned or out-of-range ones", () => {
  const known = Array.from(
    { length: 200_000 },
    (_, i) => [`${i}`, 3 + i * SLOTS_PER_BLOCK] as const,
  );
  const allocator = new SlotAllocator(3, 3 + 300_000 * SLOTS_PER_BLOCK, [
    ...known,
    ["askew", 4],
    ["low", -2],
  ]);
  const draft = allocator.draft();
  expect(draft.take("199999")).toBe(3 + 199_999 * SLOTS_PER_BLOCK);
  expect(draft.take("askew")).toBe(3 + 200_000 * SLOTS_PER_BLOCK);
});
