// Decides when to release memory by collecting garbage. Nothing here changes the process's results.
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
 * Collects only the objects since the last collection. Bun would first let 10 MB of them pile up, which
 * suits a busy thread. V8 sizes its young generation by the allocation rate.
 */
export function collectYoungGarbage(): void {
  if (isBun) (process.getBuiltinModule("bun:jsc") as { edenGC(): void }).edenGC();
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
/** A forced collection stops the thread for about 1 ms per MiB. The runtime collects a larger heap concurrently. */
const HEAP_BYTES_MAX = 192 << 20;

/** Collects whenever the process has grown by 48 MiB, or by a quarter if that is more. A burst leaves garbage that an idle runtime would keep. */
export function collectOnGrowth(deps: TaskDeps): PeriodicTask {
  let lowBytes = process.memoryUsage.rss();
  const check = (): void => {
    const bytes = process.memoryUsage.rss();
    const hasGrown = bytes - lowBytes > Math.max(GROWTH_BYTES_MAX, lowBytes / 4);
    if (hasGrown && process.memoryUsage().heapUsed < HEAP_BYTES_MAX) collectGarbage();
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
/** Delay from a trim to its second collection. */
const COLLECT_AFTER_MS = 5_000;
/** Periodic tasks leave about 2 MB of garbage in this time. */
const COLLECT_YOUNG_EVERY_MS = 20_000;

export interface MemoryTrimmerDeps extends TaskDeps {
  shrinkHeap(): void;
  /** Also makes the allocator return the large free blocks that it keeps. shrinkHeap() does not. */
  collectGarbage(): void;
  collectYoungGarbage(): void;
}

/**
 * Releases memory after startup, a compile or a key renewal. These load code and leave garbage that
 * would otherwise stay for a long time.
 */
export class MemoryTrimmer {
  readonly #deps: MemoryTrimmerDeps;
  readonly #young: PeriodicTask;
  #due: Timer | undefined;
  /** Runs from a trim until config versions may cause the next one. */
  #gap: Timer | undefined;
  #isPending = false;
  #repeats = false;

  constructor(deps: MemoryTrimmerDeps) {
    this.#deps = deps;
    const config = { everyMs: COLLECT_YOUNG_EVERY_MS };
    this.#young = new PeriodicTask(config, deps, deps.collectYoungGarbage);
  }

  /** Schedules a trim: it shrinks the heap, and collects once more a little later. */
  soon(): void {
    this.#young.start();
    this.#due?.cancel();
    this.#due = this.#deps.timers.after(TRIM_AFTER_MS, () => {
      this.#deps.shrinkHeap();
      this.#due = this.#deps.timers.after(COLLECT_AFTER_MS, () => this.#collect());
      this.#beginGap();
    });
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

  #collect(): void {
    this.#deps.collectGarbage();
    if (this.#repeats) this.soon();
    this.#repeats = false;
  }

  stop(): void {
    this.#young.stop();
    this.#due?.cancel();
    this.#gap?.cancel();
  }
}
