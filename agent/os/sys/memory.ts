// Decides when to release memory, by collecting garbage and dropping clean pages of the executable
// (file-pages.ts). Nothing here changes the process's results.
import { writeFileSync } from "node:fs";
import type { Timer } from "#agent/base/clock.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import { isBun } from "./runtime.ts";

/** Collects this thread's heap now. */
export function collectGarbage(): void {
  if (isBun) (globalThis as unknown as { Bun: { gc(isSync: boolean): void } }).Bun.gc(true);
  else {
    collectByV8 ??= v8Collector();
    collectByV8();
  }
}
/**
 * Collects and also discards compiled code, which is recompiled on demand. Meant for a thread that
 * has done most of its work. Takes effect when the thread is idle.
 */
export function shrinkHeap(): void {
  collectGarbage(); // ends a concurrent collection, during which Bun would discard no code
  if (isBun) (globalThis as unknown as { Bun: { shrink(): void } }).Bun.shrink();
}

let collectByV8: (() => void) | undefined;

/** Gets V8's gc(), which --expose-gc exposes only to contexts created after the flag is set. */
function v8Collector(): () => void {
  process.getBuiltinModule("node:v8").setFlagsFromString("--expose-gc");
  return process.getBuiltinModule("node:vm").runInNewContext("gc") as () => void;
}

/**
 * From this size on, freeing a chunk immediately (2 us) costs less than its share of a collection.
 */
const FREED_FROM_BYTES = 32_768;

/** Frees a large single-use chunk that is no longer referenced. The collector frees small ones. */
export function releaseChunk(chunk: Uint8Array): void {
  if (chunk.length >= FREED_FROM_BYTES && chunk.buffer.byteLength === chunk.length)
    (chunk.buffer as ArrayBuffer).transfer(0);
}

const GROWTH_CHECK_MS = 2_000;
const GROWTH_BYTES_MAX = 48 << 20;

/** Collects whenever the process has grown by 48 MiB, or by a quarter if that is more. A burst leaves garbage that an idle runtime would keep. */
export function collectOnGrowth(deps: TaskDeps): PeriodicTask {
  let lowBytes = process.memoryUsage.rss();
  const check = (): void => {
    const bytes = process.memoryUsage.rss();
    const hasGrown = bytes - lowBytes > Math.max(GROWTH_BYTES_MAX, lowBytes / 4);
    if (hasGrown) collectGarbage();
    // The allocator returns freed pages later, so the following checks find the new low.
    lowBytes = hasGrown ? bytes : Math.min(lowBytes, bytes);
  };
  return new PeriodicTask({ everyMs: GROWTH_CHECK_MS }, deps, check).start();
}

/**
 * Makes the kernel kill this process before the serving agent when memory runs out
 * (proc_pid_oom_score_adj(5)). Returns false if the write to /proc fails.
 */
export function offerToOomKiller(): boolean {
  try {
    writeFileSync("/proc/self/oom_score_adj", "500");
    return true;
  } catch {
    return false;
  }
}

/** Delay after the last config version or key. */
const TRIM_AFTER_MS = 5_000;
/**
 * Minimum interval between trims caused by config versions. After a trim all code runs cold, so the
 * next version costs several times as much.
 */
const VERSIONS_TRIM_GAP_MS = 120_000;
/** An agent needs 10 MiB of file pages, or 30 to 36 MiB if the kernel maps 64 KiB for each fault. */
const FILE_PAGES_INITIAL_KIB = 12 * 1024;
/** Allowed growth above the working set. The excess comes from startup, compiles or past load. */
const FILE_PAGES_MARGIN_KIB = 3 * 1024;
/** Each drop raises the limit, so that drops stop if the pages are in use. */
const FILE_PAGES_BACKOFF = 1.1;
const CHECK_EVERY_MS = 10_000;

export interface MemoryTrimmerDeps extends TaskDeps {
  shrinkHeap(): void;
  /** Also makes the allocator return the large free blocks that it keeps. shrinkHeap() does not. */
  collectGarbage(): void;
  dropCleanPages(): void;
  filePagesKib(): number;
}

/**
 * Releases memory after startup, a compile or a key renewal. These load code and leave garbage that
 * would otherwise stay for a long time.
 */
export class MemoryTrimmer {
  readonly #deps: MemoryTrimmerDeps;
  #due: Timer | undefined;
  readonly #task: PeriodicTask;
  #filePagesLimitKib = FILE_PAGES_INITIAL_KIB;
  /**
   * The last drop was the first after a version or key. It is repeated, because the trim itself
   * touched pages that are not needed again.
   */
  #dropsAgain = false;
  /** Runs from a trim until config versions may cause the next one. */
  #gap: Timer | undefined;
  #isPending = false;
  #repeats = false;

  constructor(deps: MemoryTrimmerDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask({ everyMs: CHECK_EVERY_MS }, deps, () => this.#check());
  }

  /**
   * Schedules a collection and a page drop. Also starts the periodic check for pages that
   * accumulate under load.
   */
  soon(): void {
    this.#due?.cancel();
    this.#due = this.#deps.timers.after(TRIM_AFTER_MS, () => {
      this.#deps.shrinkHeap();
      this.#deps.dropCleanPages();
      this.#dropsAgain = true;
      this.#beginGap();
    });
    if (!this.#task.isStopped) this.#task.start();
  }

  /**
   * Like soon(), but trims a second time afterwards. After the first version with 5,000 services,
   * the second trim frees another 3 MB.
   */
  twice(): void {
    this.#repeats = true;
    this.soon();
  }

  /** Like soon(), but not within two minutes of the last trim. */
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

  #check(): void {
    const kib = this.#deps.filePagesKib();
    if (this.#dropsAgain) {
      this.#dropsAgain = false;
      this.#deps.collectGarbage();
      this.#deps.dropCleanPages();
      if (this.#repeats) this.soon();
      this.#repeats = false;
    } else if (kib > this.#filePagesLimitKib) {
      this.#deps.dropCleanPages();
      this.#filePagesLimitKib *= FILE_PAGES_BACKOFF;
    } else this.#filePagesLimitKib = Math.min(this.#filePagesLimitKib, kib + FILE_PAGES_MARGIN_KIB);
  }

  stop(): void {
    this.#due?.cancel();
    this.#task.stop();
    this.#gap?.cancel();
  }
}
