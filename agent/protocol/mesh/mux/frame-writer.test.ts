// Tests how a session limits the kernel's queue.

import { expect, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import type { TlsControl } from "#agent/base/net/stream-capabilities.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { FrameWriter } from "./frame-writer.ts";

const BULK = new Uint8Array(1 << 20);
const streamOf = (id: number) => ({ id, writable() {}, onDelayedOther() {} });

function blockingLink() {
  const clock = new VirtualClock();
  const writer = new FrameWriter({
    clock,
    soon: (task) => void clock.after(0, task),
    onOverflow() {},
    beforeFlush() {},
    budget: new TestWindowBudget(),
    freeChunks: [],
  });
  let [room, limit] = [0, 0];
  const connection: Partial<Stream> = {
    peerAddress: "10.0.0.2",
    write(_, start, end) {
      const count = Math.min(room, end - start);
      room -= count;
      return count;
    },
    tlsControl: {
      limitUnsent(bytes) {
        limit = bytes;
      },
    } as TlsControl,
  };
  writer.open(connection as Stream);
  const [bulk, small] = [streamOf(1), streamOf(2)];
  const writeSmall = (): number => {
    writer.writeData(small, BULK, 0, 10);
    return limit;
  };
  /** Returns the queue's limit after a second in which the connection blocks for 10 ms at a time. */
  const limitAt = (bytesPerMs: number, hasSmallWrites: boolean): number => {
    for (let i = 0; i < 100; i++) {
      room = 10 * bytesPerMs;
      writer.onAck(writer.output.inFlightBytes);
      writer.proceed();
      writer.writeData(bulk, BULK, 0, BULK.length);
      clock.pass(10);
      if (hasSmallWrites) writeSmall();
    }
    return limit;
  };
  return { limitAt, writeSmall };
}

test("bulk data yields to small writes only while the connection is slow", () => {
  const { limitAt } = blockingLink();
  const limits = [2_500, 50_000, 2_500].map((rate) => limitAt(rate, true));
  expect(limits).toEqual([8_192, 131_072, 8_192]);
});

test("the only writer may queue 20 ms of data, until another stream writes", () => {
  const { limitAt, writeSmall } = blockingLink();
  expect([2_500, 50_000].map((rate) => limitAt(rate, false))).toEqual([131_072, 1_000_000]);
  expect(writeSmall()).toBe(131_072);
});
