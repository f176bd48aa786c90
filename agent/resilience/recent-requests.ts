// A sliding-window count of recent requests across all threads. It uses three slots: the current
// period, its count, and the previous period's count, which is weighted by its overlap with the
// window. Threads that race at a period boundary may lose a few counts.
import type { Slots } from "#agent/base/slots.ts";
import type { RecentSlots } from "#agent/policy/clusters.ts";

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
