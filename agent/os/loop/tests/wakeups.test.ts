// Tests that a sleeping loop misses no wake-up. The thread has no periodic tick, so a missed
// wake-up hangs it. test/deno runs these tests under Deno.
import { expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { newWorker } from "#agent/os/sys/thread.ts";
import { CELLS, type Order, WORKS } from "#test/support/threads/sleeping-thread-commands.ts";

const THREAD = new URL("../../../../test/support/threads/sleeping-thread.ts", import.meta.url);
const HUNG_AFTER_MS = 15_000;
/** Deno's scheduler reads its queue every 31 iterations by default, and its poller every 61. */
const PHASES = 64;

interface SleepingThread {
  send(order: Order): void;
  /** Releases a thread that is blocked in its last iteration. */
  release(): void;
  /** Waits until the cell counts all orders sent. False: the thread hangs. */
  reaches(cell: "done" | "asleepAfter"): boolean;
}

async function withThread(use: (thread: SleepingThread) => void): Promise<void> {
  const worker = newWorker(THREAD);
  await new Promise((resolve, reject) => {
    worker.onmessage = resolve;
    worker.onerror = ({ message }) => reject(new Error(message));
  });
  const cells = new Int32Array(new SharedArrayBuffer(16));
  let sent = 0;
  const thread: SleepingThread = {
    send: (order) => {
      sent++;
      worker.postMessage(order);
    },
    release: () => {
      Atomics.store(cells, CELLS.released, 1);
      Atomics.notify(cells, CELLS.released);
    },
    reaches: (cell) => {
      for (;;) {
        const count = Atomics.load(cells, CELLS[cell]);
        if (count === sent) return true;
        if (Atomics.wait(cells, CELLS[cell], count, HUNG_AFTER_MS) === "timed-out") return false;
      }
    },
  };
  try {
    thread.send({ is: "cells", cells });
    expect(thread.reaches("asleepAfter")).toBe(true);
    use(thread);
  } finally {
    worker.terminate();
  }
}

test("a sleeping thread receives a message after any number of earlier iterations", () =>
  withThread(({ send, reaches }) => {
    for (let turns = 0; turns < PHASES; turns++) {
      send({ is: "turn", turns, holds: false });
      expect([turns, reaches("asleepAfter")]).toEqual([turns, true]);
    }
  }));

test("a thread receives a message sent in its last iteration before sleep, and the next one", () =>
  withThread(({ send, release, reaches }) => {
    for (let turns = 0; turns < PHASES; turns++) {
      send({ is: "turn", turns, holds: true });
      expect([turns, reaches("done")]).toEqual([turns, true]);
      send({ is: "nothing" });
      release();
      expect([turns, reaches("asleepAfter")]).toEqual([turns, true]);
    }
  }));

test("a sleeping thread receives all messages of a burst", () =>
  withThread(({ send, reaches }) => {
    for (const count of [2, 10, 100, 5_000]) {
      for (let i = 0; i < count; i++) send({ is: "nothing" });
      expect([count, reaches("asleepAfter")]).toEqual([count, true]);
    }
  }));

for (const work of WORKS)
  test(`async runtime work started by the loop completes without a tick: ${work}`, async () => {
    const directory = mkdtempSync(join(tmpdir(), "ironmesh-wake-ups-"));
    try {
      await withThread(({ send, reaches }) => {
        for (let i = 0; i < 8; i++) {
          const path = join(directory, `${i}.ts`);
          writeFileSync(path, `export const number: number = ${i};`);
          send({ is: "work", work, url: pathToFileURL(path).href });
          expect([i, reaches("asleepAfter")]).toEqual([i, true]);
        }
      });
    } finally {
      rmSync(directory, { recursive: true });
    }
  });

test("each data thread file with a dynamic import uses the loop's waitFor()", () => {
  const folder = new URL("../../../thread/", import.meta.url);
  const forgetful = readdirSync(folder).filter((name) => {
    if (name === "main.ts") return false; // its import ends before the loop exists
    const text = /(?<!\.test)\.ts$/.test(name) ? readFileSync(new URL(name, folder), "utf8") : "";
    return text.includes("import(") && !text.includes(".waitFor(");
  });
  expect(forgetful).toEqual([]);
});
