import { expect, test } from "bun:test";
import { Scheduler } from "#agent/base/scheduler.ts";
import { QueryQueue } from "./query-queue.ts";

const SENDERS: Record<number, string> = { 1: "shop/web", 2: "bank/web" };

/** Each query takes 0.1 ms. */
function resolver() {
  let nowMs = 0;
  const counts = { lookups: 0, handled: [] as (string | undefined)[] };
  const scheduler = new Scheduler({
    nowMs: () => nowMs,
    onWaiting() {},
    onBug: (error) => expect(error).fail(),
  });
  const queue = new QueryQueue({
    scheduler,
    nowMs: () => 0,
    names: {
      pending: 0,
      handleQuery(_bytes, _transport, _resolver, _reply, sender) {
        nowMs += 0.1;
        counts.handled.push(sender);
      },
    },
    findSender({ from }) {
      counts.lookups++;
      const name = SENDERS[from.port] ?? "";
      return { name, group: scheduler.groupNamed(name) };
    },
  });
  const to = { address: "10.0.0.53", port: 53 };
  return {
    counts,
    send(port: number, queries = 1): void {
      for (let i = 0; i < queries; i++)
        queue.add(new Uint8Array(40), { from: { address: "10.0.0.1", port }, to }, () => {});
    },
    slices(count: number): void {
      for (let i = 0; i < count; i++) {
        scheduler.charge();
        scheduler.startSlice();
        scheduler.run();
      }
    },
  };
}

test("a thread that is not busy serves a query at once, without a lookup of its sender", () => {
  const { counts, send } = resolver();
  send(1);
  expect(counts).toEqual({ lookups: 0, handled: [undefined] });
});

test("a flood loses only its own queries, and another workload's query overtakes it", () => {
  const { counts, send, slices } = resolver();
  send(1, 200);
  slices(1);
  counts.handled.length = 0;
  send(1, 10_000);
  slices(1);
  send(2);
  const before = counts.handled.length;
  slices(5_000);
  expect(counts.handled.indexOf("bank/web")).toBe(before);
  expect([counts.handled.length, counts.lookups]).toEqual([4_097 + 1, 2]);
});
