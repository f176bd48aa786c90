// Tests that the copies for retries follow the memory budget.
import { expect, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { BufferPool } from "./buffer-pool.ts";
import { SendBuffer } from "./send-buffer.ts";

const stream = { write: (_, start, end) => end - start } as Stream;

test.each([
  [60_000, 60, true],
  [4_000, 70, true],
  [5_000, 70, false],
])(
  "a request of %d bytes can be retried at a backlog of %d MiB: %p",
  (bytes, mib, isReplayable) => {
    const budget = new TestWindowBudget();
    budget.addBacklog(mib << 20);
    const buffer = new SendBuffer(new BufferPool({ poisons: false }, budget));
    buffer.retain(65_536);
    expect(buffer.send(stream, new Uint8Array(bytes), 0, bytes)).toBe(true);
    expect(buffer.isReplayable).toBe(isReplayable);
    buffer.clear();
    expect(budget.backlog).toBe(mib << 20);
  },
);

test("uploads reuse their buffer for a retry, until the thread is idle", () => {
  const pool = new BufferPool({ poisons: false }, new TestWindowBudget());
  const read = new Uint8Array(64_000);
  const upload = () => {
    const buffer = new SendBuffer(pool);
    buffer.retain(65_536);
    buffer.waitAtLimit();
    for (const bytes of [200, read.length, read.length]) buffer.send(undefined, read, 0, bytes);
    const used = buffer.peek((bytes) => bytes);
    buffer.clear();
    return used;
  };
  const first = upload();
  expect(upload() === first).toBe(true);
  pool.releaseMemory();
  expect(upload() === first).toBe(false);
});
