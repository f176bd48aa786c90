// When memory is given back: garbage is collected, and clean pages of the executable are dropped (file-pages.ts). Nothing here changes
// what the process computes.
import { writeFileSync } from "node:fs";
import type { Timer, Timers } from "../../base/clock.ts";
import { isBun } from "./runtime.ts";

/** Collects this thread's heap now. */
export function collectGarbage(): void {
  if (isBun) (globalThis as unknown as { Bun: { gc(isSync: boolean): void } }).Bun.gc(true);
  else {
    collectByV8 ??= v8Collector();
    collectByV8();
  }
}
/** The same, and what functions were compiled to, which is made again when they are called: for a thread that has done most of its work. Takes effect
 *  when it is idle. */
export function shrinkHeap(): void {
  if (isBun) (globalThis as unknown as { Bun: { shrink(): void } }).Bun.shrink();
  else collectGarbage();
}
let collectByV8: (() => void) | undefined;

/** V8's own, which only its flag --expose-gc shows, and only to contexts that are made after it. */
function v8Collector(): () => void {
  process.getBuiltinModule("node:v8").setFlagsFromString("--expose-gc");
  return process.getBuiltinModule("node:vm").runInNewContext("gc") as () => void;
}

interface RuntimeHeap {
  edenGC(): void;
}
/** Undefined: a runtime that collects by itself alone (Deno). Not at the start. */
const runtimeHeap = (): RuntimeHeap | undefined =>
  process.getBuiltinModule("bun:jsc" as "node:v8") as unknown as RuntimeHeap | undefined;
/** The runtime itself begins at 32 MB; a collection of these takes 0.15 ms. */
const SHORT_LIVED_BYTES_MAX = 4 << 20;

/** From here on freeing at once (2 us) costs less than its share of a collection. */
const FREED_FROM_BYTES = 32_768;

/** For a chunk that was made for one event, and that nobody refers to any more: its memory is free at once if that pays, so that it need not
 *  wait for a collection, or else counted for one. Left to itself a busy thread holds 20 to 30 MB of them. */
export function releaseChunk(chunk: Uint8Array, loop: { shortLivedBytes: number }): void {
  const { length } = chunk;
  if (length < FREED_FROM_BYTES || chunk.buffer.byteLength !== length)
    loop.shortLivedBytes += length;
  else (chunk.buffer as ArrayBuffer).transfer(0);
}

/** At the end of a turn: gives back what the runtime's sockets made for events that are over. */
export function collectShortLived(loop: { shortLivedBytes: number }): void {
  if (loop.shortLivedBytes < SHORT_LIVED_BYTES_MAX) return;
  loop.shortLivedBytes = 0;
  runtimeHeap()?.edenGC();
}

/** Some 500 requests. */
const EVENTS_MIN = 2_000;

/** For a thread that has become idle. A collection costs as much as 50 requests, and the runtime drops compiled functions that were not called lately. So one after
 *  each health check would be most of what a quiet host does. */
export function collectWhenWorthIt(loop: { events: number }): void {
  if (loop.events < EVENTS_MIN) return;
  loop.events = 0;
  collectGarbage();
}

/** A full collection stops a data thread for about 20 ms, so a busy one needs this much time and work between two. */
const BUSY_GAP_MS = 120_000;
const BUSY_EVENTS_MIN = 10_000;

/** Returns what to call after each turn, for a thread that may never become idle. Connections that outlive a small collection are freed
 *  only by a full one. The runtime puts that off for many minutes, in which four busy threads gathered 20 MB. */
export function collectWhileBusy(
  loop: { events: number; nowMs(): number },
  collect = collectGarbage,
): () => void {
  let dueMs: number | undefined;
  return () => {
    if (loop.events < BUSY_EVENTS_MIN) {
      dueMs = undefined;
      return;
    }
    dueMs ??= loop.nowMs() + BUSY_GAP_MS;
    if (loop.nowMs() < dueMs) return;
    dueMs = undefined;
    loop.events = 0;
    collect();
  };
}

const GROWTH_CHECK_MS = 2_000;
const GROWTH_BYTES_MAX = 48 << 20;

/** Collects whenever the process has grown by 48 MiB, or by a quarter if that is more. A burst leaves garbage that an idle runtime would keep. */
export function collectOnGrowth(timers: Timers): Timer {
  let lowBytes = process.memoryUsage.rss();
  const check = (): void => {
    const bytes = process.memoryUsage.rss();
    const hasGrown = bytes - lowBytes > Math.max(GROWTH_BYTES_MAX, lowBytes / 4);
    if (hasGrown) collectGarbage();
    // The allocator returns freed pages later, so the next looks find the new low.
    lowBytes = hasGrown ? bytes : Math.min(lowBytes, bytes);
    timer = timers.after(GROWTH_CHECK_MS, check);
  };
  let timer = timers.after(GROWTH_CHECK_MS, check);
  return { cancel: () => timer.cancel() };
}

/** Makes the kernel kill this process before the serving agent when memory runs out (proc_pid_oom_score_adj(5)). False: /proc refuses. */
export function offerToOomKiller(): boolean {
  try {
    writeFileSync("/proc/self/oom_score_adj", "500");
    return true;
  } catch {
    return false;
  }
}

/** This long after the last version or key came. */
const TRIM_AFTER_MS = 5_000;
/** After a tidy all code runs cold, so the next version costs several times as much. Versions therefore cause one tidy in this time at most. */
const VERSIONS_TRIM_GAP_MS = 120_000;
/** Above what had come back one look after the last drop, and so is needed: what was needed to start or to compile, or by load that
 *  is over. Measured: 30 MiB serve an idle agent, 32 to 36 one under load, 42 lie there without a look. */
const FILE_PAGES_MARGIN_KIB = 4 * 1024;
const CHECK_EVERY_MS = 10_000;

export interface MemoryTrimmerDeps {
  readonly timers: Timers;
  shrinkHeap(): void;
  /** Also makes the allocator return the large free blocks that it keeps. shrinkHeap() does not. */
  collectGarbage(): void;
  dropCleanPages(): void;
  filePagesKib(): number;
}

/** A start, a compilation and a renewal load code and leave garbage that nothing else would collect for long. */
export class MemoryTrimmer {
  readonly #deps: MemoryTrimmerDeps;
  #due: Timer | undefined;
  #checkTimer: Timer | undefined;
  /** What serves: undefined until the look after a drop. */
  #neededKib: number | undefined;
  /** The last drop was the first after a version or key: what it left has just been used once more, for the last time. */
  #dropsAgain = false;
  /** Runs from a tidy until versions may cause the next one. */
  #gap: Timer | undefined;
  #isPending = false;
  #repeats = false;

  constructor(deps: MemoryTrimmerDeps) {
    this.#deps = deps;
  }

  /** Collects and drops in a while; from now on looks at what piles up under load, too. */
  soon(): void {
    this.#due?.cancel();
    this.#due = this.#deps.timers.after(TRIM_AFTER_MS, () => {
      this.#deps.shrinkHeap();
      this.#drop();
      this.#dropsAgain = true;
      this.#beginGap();
    });
    if (this.#checkTimer === undefined) this.#scheduleCheck();
  }

  /** As soon(), and once more after that. After the first version of 5,000 services the second tidy frees another 3 MB. */
  twice(): void {
    this.#repeats = true;
    this.soon();
  }

  /** As soon(), but not within two minutes of the last tidy. */
  afterVersion(): void {
    if (this.#gap === undefined) this.soon();
    else this.#isPending = true;
  }

  #beginGap(): void {
    this.#isPending = false;
    this.#gap?.cancel();
    this.#gap = this.#deps.timers.after(VERSIONS_TRIM_GAP_MS, () => {
      this.#gap = undefined;
      if (this.#isPending) this.soon();
    });
  }

  #scheduleCheck(): void {
    this.#checkTimer = this.#deps.timers.after(CHECK_EVERY_MS, () => {
      const kib = this.#deps.filePagesKib();
      if (this.#dropsAgain) {
        this.#dropsAgain = false;
        this.#deps.collectGarbage();
        this.#drop();
        if (this.#repeats) this.soon();
        this.#repeats = false;
      } else if (this.#neededKib === undefined) this.#neededKib = kib;
      else if (kib > this.#neededKib + FILE_PAGES_MARGIN_KIB) this.#drop();
      this.#scheduleCheck();
    });
  }

  #drop(): void {
    this.#deps.dropCleanPages();
    this.#neededKib = undefined;
  }

  stop(): void {
    this.#due?.cancel();
    this.#checkTimer?.cancel();
    this.#gap?.cancel();
  }
}
