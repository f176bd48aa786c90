// How many requests began within the last so many milliseconds, by all threads together, in three shared numbers: the period that is now,
// its requests, and those of the period before, which count as far as it still lies within. Threads that meet at a turn may lose a few.
import type { Slots } from "../base/slots.ts";
import type { RecentSlots } from "../policy/clusters.ts";

export function recordRequest(slots: Slots, recent: RecentSlots, nowMs: number): void {
  rotate(slots, recent, nowMs);
  slots.add(recent.first + 1, 1);
}

export function recentRequests(slots: Slots, recent: RecentSlots, nowMs: number): number {
  rotate(slots, recent, nowMs);
  const { first, overMs } = recent;
  const left = 1 - (nowMs % overMs) / overMs;
  return slots.read(first + 1) + Math.floor(slots.read(first + 2) * left);
}

function rotate(slots: Slots, { first, overMs }: RecentSlots, nowMs: number): void {
  const period = Math.floor(nowMs / overMs) | 0;
  const known = slots.read(first);
  if (known === period || slots.exchange(first, known, period) !== known) return;
  slots.write(first + 2, known + 1 === period ? slots.read(first + 1) : 0);
  slots.write(first + 1, 0);
}
