import { expect, test } from "bun:test";
import { type GossipKeys, nextGossipKeys, ROUTINE_PAUSE_MS, STEP_MS } from "./gossip-keys.ts";

const CAUSES = { epoch: 1, urgent: "", routine: "" };
const first = nextGossipKeys(undefined, CAUSES, 0) as GossipKeys;

test("a removal during a rotation replaces that key too, and adjacent steps understand each other", () => {
  const installed = nextGossipKeys(first, { ...CAUSES, urgent: "a" }, 0) as GossipKeys;
  const causes = { ...CAUSES, urgent: "a b" };
  expect(nextGossipKeys(installed, causes, STEP_MS - 1)).toBeUndefined();
  let last = first;
  for (
    let next: GossipKeys | undefined = installed;
    next;
    next = nextGossipKeys(last, causes, STEP_MS)
  ) {
    expect(next.keys).toContain(last.keys[0] as string);
    expect(last.keys).toContain(next.keys[0] as string);
    last = next;
  }
  expect(last.generation).toBe(7);
  expect(last.keys.map((key) => installed.keys.includes(key))).toEqual([false]);
});

test("routine removals rotate the key only after a pause", () => {
  const causes = { ...CAUSES, routine: "a" };
  expect(nextGossipKeys(first, causes, ROUTINE_PAUSE_MS - 1)).toBeUndefined();
  expect(nextGossipKeys(first, causes, ROUTINE_PAUSE_MS)?.step).toBe("installed");
});

test("a restored store drops its keys at once", () => {
  const restored = nextGossipKeys(first, { ...CAUSES, epoch: 2 }, 0);
  expect(restored?.keys.map((key) => first.keys.includes(key))).toEqual([false]);
});
