// A thread whose loop has no tick, so that a missed wake-up leaves it asleep. See agent/os/loop/tests/wakeups.test.ts.
import { lookup } from "node:dns/promises";
import { readFile } from "node:fs/promises";
import { Loop } from "#agent/os/loop/loop.ts";
import { RUNTIME_ITERATIONS } from "#agent/os/sys/runtime.ts";
import { CELLS, type Order, type Work } from "./sleeping-thread-commands.ts";

declare function postMessage(state: "started"): void;
declare const self: { onmessage: ((event: { data: Order }) => void) | null };

/** A longer sleep is treated as a sleep until the tick. */
const TIMER_MAX_MS = 100;
const NO_TICK_MS = 60_000;

const WORK: Record<Work, (url: string) => Promise<unknown>> = {
  promise: () => Promise.resolve(),
  import: (url) => import(url),
  file: (url) => readFile(new URL(url)),
  lookup: () => lookup("localhost"),
  crypto: () => crypto.subtle.digest("SHA-256", new Uint8Array(1 << 20)),
};

const loop = new Loop({ usesUring: false });
let cells: Int32Array = new Int32Array(new SharedArrayBuffer(16));

function set(cell: number, value: number): void {
  Atomics.store(cells, cell, value);
  Atomics.notify(cells, cell);
}
const done = (): void => set(CELLS.done, Atomics.load(cells, CELLS.done) + 1);

const wait = loop.libc.epoll_wait;
Object.assign(loop.libc, {
  epoll_wait: (epoll: number, events: number, eventsMax: number, timeoutMs: number): number => {
    if (timeoutMs <= TIMER_MAX_MS) return wait(epoll, events, eventsMax, timeoutMs);
    const ready = wait(epoll, events, eventsMax, 0);
    if (ready !== 0) return ready;
    set(CELLS.asleepAfter, Atomics.load(cells, CELLS.done));
    return wait(epoll, events, eventsMax, NO_TICK_MS);
  },
});

/**
 * Runs loop iterations. With `holds`, the thread blocks in the last one, after polling for events,
 * until the test has sent a message.
 */
function turn(turns: number, holds: boolean): void {
  let left = turns + RUNTIME_ITERATIONS;
  loop.onIterationEnd = () => {
    if (--left >= RUNTIME_ITERATIONS - 1) loop.yieldSoon();
    if (left >= RUNTIME_ITERATIONS) loop.again({ onReady: () => {} }); // Prevents a sleep between the iterations.
    if (left > 0) return;
    loop.onIterationEnd = () => {};
    done();
    if (holds) Atomics.wait(cells, CELLS.released, 0, NO_TICK_MS);
    set(CELLS.released, 0);
  };
}

self.onmessage = ({ data }) => {
  if (data.is === "cells") cells = data.cells;
  // A loop timer starts these, after the iterations that handle this message.
  if (data.is === "turn") afterTurns(() => turn(data.turns, data.holds));
  else if (data.is === "work")
    afterTurns(() => void loop.waitFor(WORK[data.work](data.url)).then(done));
  else done();
};

function afterTurns(run: () => void): void {
  loop.wheel.after(5, run);
}

await loop.start();
postMessage("started");
