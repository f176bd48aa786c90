// Decides when a data thread runs a full collection, and when it discards its compiled code
// (docs/design/threads.md).
//
//   trimmed --load--> loaded --30 s of quiet--> shrunk --still quiet--> trimmed

/** About 500 requests. A collection after each health check would be most of a quiet host's work. */
const IDLE_EVENTS_MIN = 2_000;
/** A full collection stops the thread for about 20 ms, so a busy one needs this much time and work. */
const BUSY_GAP_MS = 120_000;
const BUSY_EVENTS_MIN = 10_000;

/** Below a load, these leave about 1 MB of garbage. Collecting it costs about as much as new pages for it. */
const YOUNG_EVENTS_MIN = 1_000;

const SAMPLE_MS = 2_000;
/** About three requests. More traffic would soon compile the discarded code again. */
const QUIET_EVENTS_PER_SECOND = 10;
/** Far above the quiet rate, so that a steady rate never starts and ends a load. */
const LOAD_EVENTS_PER_SECOND = 500;
const SHRINK_AFTER_MS = 30_000;
/** Recompiling takes seconds of CPU. Load that returns after a pause keeps its code for this long. */
const RECURRING_LOAD_MS = 300_000;

export interface HeapTrimmerDeps {
  /** `events` counts all events since the start. */
  readonly loop: { readonly events: number; nowMs(): number };
  releaseBuffers(): void;
  collectGarbage(): void;
  collectYoungGarbage(): void;
  shrinkHeap(): void;
  releaseFreePages(): void;
  onLoadEnded(): void;
  /** True while slow readers hold much of the memory budget. */
  isBacklogged(): boolean;
}

export class HeapTrimmer {
  readonly #deps: HeapTrimmerDeps;
  #sampledMs: number;
  #sampledEvents = 0;
  #busySinceMs: number;
  #collectedEvents = 0;
  #youngFromEvents = 0;
  #state: "trimmed" | "loaded" | "shrunk" = "trimmed";
  #loadedMs = Number.NEGATIVE_INFINITY;
  #keepsCodeUntilMs = 0;

  constructor(deps: HeapTrimmerDeps) {
    this.#deps = deps;
    this.#sampledMs = deps.loop.nowMs();
    this.#busySinceMs = this.#sampledMs;
  }

  /** Makes the next collection worthwhile without any event, as after a snapshot was replaced. */
  noteGarbage(): void {
    this.#collectedEvents = Number.NEGATIVE_INFINITY;
  }

  /** Call when the thread has had no event for a while, so that a collection delays no request. */
  onIdle(): void {
    this.#deps.releaseBuffers();
    if (this.#uncollectedEvents < IDLE_EVENTS_MIN) return;
    this.#collect();
    this.#deps.releaseFreePages();
  }

  /** Call after each loop iteration. A timer would wake an idle thread. */
  poll(): void {
    const nowMs = this.#deps.loop.nowMs();
    if (nowMs - this.#sampledMs < SAMPLE_MS) return;
    this.#sample(nowMs);
    // The pools then free their large buffers.
    if (this.#deps.isBacklogged()) this.#deps.releaseFreePages();
    const shrinkMs = Math.max(this.#loadedMs + SHRINK_AFTER_MS, this.#keepsCodeUntilMs);
    if (this.#state === "loaded" && nowMs >= shrinkMs) {
      this.#state = "shrunk";
      this.#deps.releaseBuffers();
      this.#deps.shrinkHeap();
    } else if (this.#state === "shrunk") {
      this.#state = "trimmed";
      this.#collect();
      this.#deps.releaseFreePages();
      this.#deps.onLoadEnded();
    } else if (this.#uncollectedEvents < BUSY_EVENTS_MIN) this.#busySinceMs = nowMs;
    // Only a full collection frees closed connections, and the runtime postpones it for minutes.
    else if (nowMs - this.#busySinceMs >= BUSY_GAP_MS) this.#collect();
  }

  #sample(nowMs: number): void {
    const { events } = this.#deps.loop;
    const rate = ((events - this.#sampledEvents) * 1_000) / (nowMs - this.#sampledMs);
    this.#sampledMs = nowMs;
    this.#sampledEvents = events;
    if (rate < LOAD_EVENTS_PER_SECOND && events - this.#youngFromEvents >= YOUNG_EVENTS_MIN) {
      this.#youngFromEvents = events;
      this.#deps.collectYoungGarbage();
    }
    if (rate < (this.#state === "trimmed" ? LOAD_EVENTS_PER_SECOND : QUIET_EVENTS_PER_SECOND))
      return;
    this.#state = "loaded";
    const pauseMs = nowMs - this.#loadedMs;
    if (pauseMs >= SHRINK_AFTER_MS && pauseMs < RECURRING_LOAD_MS)
      this.#keepsCodeUntilMs = nowMs + RECURRING_LOAD_MS;
    this.#loadedMs = nowMs;
  }

  get #uncollectedEvents(): number {
    return this.#deps.loop.events - this.#collectedEvents;
  }

  #collect(): void {
    this.#busySinceMs = this.#deps.loop.nowMs();
    this.#collectedEvents = this.#deps.loop.events;
    this.#youngFromEvents = this.#collectedEvents;
    this.#deps.collectGarbage();
  }
}
