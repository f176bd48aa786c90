// A bounded table of UDP flows. When it is full, it evicts the longest idle of its oldest few
// flows. So eviction is cheap, and a flood of new flows spares those in use.

export interface Flow {
  /** Time of the last datagram in either direction. */
  readonly lastMs: number;
  readonly isOver: boolean;
  /** Added to the idle timeout. It is read only once that timeout has passed. */
  readonly extraIdleMs?: number;
  end(): void;
}

/** Number of oldest flows compared for eviction. */
const EVICTION_SAMPLE = 16;

export class FlowTable<Key, F extends Flow> {
  readonly #flows = new Map<Key, F>();
  readonly #max: number;

  constructor(max: number) {
    this.#max = max;
  }

  get size(): number {
    return this.#flows.size;
  }
  get isFull(): boolean {
    return this.#flows.size >= this.#max;
  }
  /** Also returns undefined for a flow that has ended by itself. */
  get(key: Key): F | undefined {
    const flow = this.#flows.get(key);
    if (flow?.isOver !== true) return flow;
    this.#flows.delete(key);
    return undefined;
  }
  all(): readonly F[] {
    return [...this.#flows.values()];
  }
  entries(): Iterable<readonly [Key, F]> {
    return this.#flows;
  }

  add(key: Key, flow: F): void {
    if (this.isFull) this.endOne();
    this.#flows.set(key, flow);
  }

  endIdle(beforeMs: number): void {
    this.endIf(
      (flow) =>
        flow.isOver || (flow.lastMs < beforeMs && flow.lastMs + (flow.extraIdleMs ?? 0) < beforeMs),
    );
  }

  endAll(): void {
    this.endIf(() => true);
  }

  endIf(holds: (flow: F) => boolean): void {
    for (const [key, flow] of this.#flows) if (holds(flow)) this.#end(key, flow);
  }

  /** Evicts the longest idle of the oldest flows. Returns false if the table is empty. */
  endOne(): boolean {
    let found: [Key, F] | undefined;
    let compared = 0;
    for (const entry of this.#flows) {
      if (compared++ === EVICTION_SAMPLE) break;
      if (found === undefined || entry[1].lastMs < found[1].lastMs) found = entry;
    }
    if (found !== undefined) this.#end(...found);
    return found !== undefined;
  }

  #end(key: Key, flow: F): void {
    this.#flows.delete(key);
    flow.end();
  }
}
