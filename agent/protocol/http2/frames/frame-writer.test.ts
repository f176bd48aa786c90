// Tests writing HTTP/2 frames through buffers that connections share.
import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { FRAME } from "./frame.ts";
import { FrameBuffers } from "./frame-buffers.ts";
import { FrameReader } from "./frame-reader.ts";
import { FrameWriter } from "./frame-writer.ts";

/** A fake stream that accepts up to `takes` bytes per write, and keeps copies. */
class Peer {
  readonly written: Uint8Array[] = [];
  takes = Number.POSITIVE_INFINITY;
  write(bytes: Uint8Array, start: number, end: number): number {
    const until = Math.min(end, start + this.takes);
    this.written.push(bytes.slice(start, until));
    return until - start;
  }
  get stream(): Stream {
    return this as unknown as Stream;
  }
  /** Each frame's stream and content. */
  get frames(): string[] {
    const found: string[] = [];
    const reader = new FrameReader({
      onFrame: ({ kind, stream }, bytes, start, end) => {
        if (kind === FRAME.data) found.push(`${stream} ${bytes[start]} ${end - start}`);
      },
      onTooLong: () => found.push("too long"),
    });
    for (const bytes of this.written) reader.read(bytes, 0, bytes.length);
    return found;
  }
}

class CountingBuffers extends FrameBuffers {
  lent = 0;
  override take(bytes: number): Uint8Array {
    this.lent++;
    return super.take(bytes);
  }
  override give(buffer: Uint8Array): void {
    if (buffer.length > 0) this.lent--;
    super.give(buffer);
  }
}

function writerTo(
  peer: Peer,
  buffers: FrameBuffers,
  budget = new TestWindowBudget(),
): { writer: FrameWriter; runTasks(): void } {
  const tasks: (() => void)[] = [];
  const fail = (): never => {
    throw new Error("overflow");
  };
  const writer = new FrameWriter({
    buffers,
    budget,
    soon: (task) => void tasks.push(task),
    onOverflow: fail,
  });
  writer.open(peer.stream);
  return {
    writer,
    runTasks: () => {
      for (const task of tasks.splice(0)) task();
    },
  };
}

test("frames of two connections that share buffers arrive whole and in order despite partial writes", () => {
  const random = new SeededRandom(11);
  const buffers = new FrameBuffers();
  const peers = [new Peer(), new Peer()];
  const ends = peers.map((peer) => writerTo(peer, buffers));
  const sent: string[][] = [[], []];
  const content = new Uint8Array(30_000);
  for (let at = 0; at < 400; at++) {
    const one = at % 2;
    const peer = peers[one];
    const end = ends[one];
    if (peer === undefined || end === undefined) throw new Error("two of each");
    peer.takes = Math.floor(random.unit() * 40_000);
    const length = Math.min(1 + Math.floor(random.unit() ** 4 * 16_000), end.writer.room);
    if (length > 0) {
      content.fill(at % 251, 0, length);
      end.writer.data(at + 1, content, 0, length, false);
      sent[one]?.push(`${at + 1} ${at % 251} ${length}`);
    }
    if (random.unit() < 0.5) end.runTasks();
    else end.writer.flush();
  }
  for (const [i, peer] of peers.entries()) {
    peer.takes = Number.POSITIVE_INFINITY;
    ends[i]?.writer.flush();
    expect(peer.frames).toEqual(sent[i] ?? []);
  }
});

test("a connection with no or few unsent bytes holds no shared buffer", () => {
  const buffers = new CountingBuffers();
  const peer = new Peer();
  const { writer, runTasks } = writerTo(peer, buffers);
  writer.data(1, new Uint8Array(100), 0, 100, true);
  expect(buffers.lent).toBe(1);
  runTasks();
  expect(buffers.lent).toBe(0);
  peer.takes = 50;
  writer.data(3, new Uint8Array(100).fill(3), 0, 100, true);
  runTasks();
  expect(buffers.lent).toBe(0);
  peer.takes = 1_000;
  writer.flush();
  expect(peer.frames).toEqual(["1 0 100", "3 3 100"]);
});

test.each(["flush", "stop"] as const)("unsent frames count as backlog until %s()", (end) => {
  const [peer, budget] = [new Peer(), new TestWindowBudget()];
  const { writer } = writerTo(peer, new FrameBuffers(), budget);
  peer.takes = 0;
  writer.data(1, new Uint8Array(50_000), 0, 50_000, false);
  expect(budget.used).toBeGreaterThan(50_000);
  peer.takes = Number.POSITIVE_INFINITY;
  writer[end]();
  expect(budget.used).toBe(0);
});
