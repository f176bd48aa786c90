// Tests that the copies for retries follow the memory budget.

import { expect, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import { FrameBuffers } from "#agent/protocol/http2/frames/frame-buffers.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { Hop } from "#test/support/http/one-hop.ts";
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

test.each([
  [15, true],
  [16, false],
])(
  "an upload retains its copy after the response head at a backlog of %d MiB: %p",
  (mib, retains) => {
    const hop = new Hop();
    const budget = hop.mesh.client.proxyBudget;
    budget.addBacklog(mib << 20);
    hop.send(
      `PUT / HTTP/1.1\r\nhost: server\r\ncontent-length: 99999\r\n\r\n${"x".repeat(20_000)}`,
    );
    expect(budget.backlog).toBeGreaterThan(mib << 20);
    hop.respond("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n").send("y");
    expect(budget.backlog > mib << 20).toBe(retains);
    expect(hop.apps[0]?.text).toEndWith(`\n${"x".repeat(20_000)}y`);
  },
);

test("the unsent rest of a discarded copy moves to a small buffer", () => {
  const budget = new TestWindowBudget();
  const buffer = new SendBuffer(new BufferPool({ poisons: true }, budget));
  const bytes = Uint8Array.from({ length: 60_000 }, (_, at) => at);
  buffer.retain(65_536);
  buffer.send({ ...stream, write: () => 59_000 }, bytes, 0, bytes.length);
  buffer.stopRetaining();
  expect(buffer.unsent).toEqual(bytes.subarray(59_000));
  expect(budget.backlog).toBe(0);
});

test.each([
  [16_000, 15, false],
  [16_000, 16, true],
  [4_096, 100, false],
])("the pools free a buffer of %d bytes at a backlog of %d MiB: %p", (bytes, mib, isFreed) => {
  const budget = new TestWindowBudget();
  budget.addBacklog(mib << 20);
  for (const pool of [new BufferPool({ poisons: true }, budget), new FrameBuffers(budget)]) {
    const buffer = pool.take(bytes);
    pool.give(buffer);
    expect(buffer.length === 0).toBe(isFreed);
    expect(budget.backlog).toBe(mib << 20);
    const next = pool.take(bytes);
    expect(next === buffer).toBe(!isFreed);
    pool.give(next);
  }
});
