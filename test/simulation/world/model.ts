// What an operator can know without asking the product: which faults there were, which variant of
// each resource the servers may store, and which ones a host may still hold.
import type { Kind } from "#agent/api/kinds.ts";
import type { Machine } from "./kernel/machine.ts";
import type { Scheduler } from "./kernel/scheduler.ts";
import { kindOf, VARIANTS, type VariantName } from "./resources.ts";
import type { Variant } from "./variant.ts";

const NEVER = Number.POSITIVE_INFINITY;
/** After any fault, every host has the stored version within this time. */
const CONVERGENCE_MS = 45_000;

export interface Interval {
  readonly fromMs: number;
  untilMs: number;
}

/**
 * What a fault or an action may do to the calls of its machines:
 *   none       nothing, although changes may arrive late
 *   datagrams  lose datagrams
 *   moves      also move UDP flows
 *   refuses    fail new calls at once
 *   delays     also fail new connections, while open ones wait
 *   restarts   also reset the requests that a second fault delays
 *   breaks     fail everything
 */
export type Effect = "none" | "datagrams" | "moves" | "refuses" | "delays" | "restarts" | "breaks";

/** A reason why the calls of these machines may fail, wait or move (excuses.ts). */
export interface Excuse extends Interval {
  readonly name: string;
  readonly machines: readonly Machine[];
}

/** Its name is that of its step. */
export interface Disruption extends Excuse {
  readonly effect: Effect;
  /** Their apps serve no call at all. */
  readonly isOutage: boolean;
}

export class Model {
  readonly disruptions: Disruption[] = [];
  /** The variants that the servers may store. A command with an unknown result leaves several. */
  readonly stored = new Map<Kind, ReadonlySet<VariantName>>();
  /** When a host may have held each variant. */
  readonly held: (Interval & { readonly name: VariantName })[] = [];
  /** When each removed host was removed. */
  readonly removed = new Map<Machine, number>();
  /** The removed hosts that every host must reject by now. */
  readonly excluded = new Set<Machine>();
  /** The first variants are held from then on. */
  readonly startMs: number;
  readonly #scheduler: Scheduler;
  /** The kinds whose stored variant every agent has acknowledged. */
  readonly #delivered = new Set<Kind>();
  readonly #changedMs = new Map<Kind, number>();

  #convergedMs = NEVER;

  constructor(scheduler: Scheduler, initial: readonly VariantName[]) {
    this.#scheduler = scheduler;
    this.startMs = scheduler.nowMs;
    for (const name of initial) {
      this.propose(name);
      this.resolve(kindOf(name), [name]);
    }
  }

  /** It lasts until the result is disposed. */
  disrupt(
    name: string,
    effect: Effect,
    machines: readonly Machine[],
    isOutage = false,
  ): Disposable {
    const disruption = {
      name,
      effect,
      machines,
      isOutage,
      fromMs: this.#scheduler.nowMs,
      untilMs: NEVER,
    };
    this.disruptions.push(disruption);
    return {
      [Symbol.dispose]: () => {
        disruption.untilMs = this.#scheduler.nowMs;
      },
    };
  }

  /** The disruptions that can delay a change, in the order of their starts. */
  get #faults(): Disruption[] {
    return this.disruptions.filter(({ effect }) => effect !== "datagrams" && effect !== "moves");
  }

  /** When the mesh has had time to heal from its last disruption. */
  get healthyFromMs(): number {
    return Math.max(0, ...this.#faults.map(({ untilMs }) => untilMs + CONVERGENCE_MS));
  }

  /** When every host must have a change that was stored at `changedMs`. */
  deliveredMs(changedMs: number): number {
    return this.#faults.reduce(
      (ms, { fromMs, untilMs }) => (fromMs <= ms ? Math.max(ms, untilMs + CONVERGENCE_MS) : ms),
      changedMs + Model.PUSH_MS,
    );
  }

  isHealthySince(ms: number): boolean {
    return Math.min(this.healthyFromMs, this.#convergedMs) <= ms;
  }

  /** After the last step, `status` has reported that every host has the latest version. */
  onConverged(): void {
    this.#convergedMs = this.#scheduler.nowMs + Model.PUSH_MS;
  }

  /** A command begins that may send this variant to hosts. */
  propose(name: VariantName): void {
    this.held.push({ name, fromMs: this.#scheduler.nowMs, untilMs: NEVER });
    this.#changedMs.set(kindOf(name), NEVER);
    this.#delivered.delete(kindOf(name));
  }

  /** The command has ended. */
  resolve(kind: Kind, stored: Iterable<VariantName>, isDelivered = false): void {
    if (isDelivered) this.#delivered.add(kind);
    this.stored.set(kind, new Set(stored));
    this.#changedMs.set(kind, this.#scheduler.nowMs);
  }

  /** A healthy mesh delivers a change within this time. */
  static readonly PUSH_MS = 3_000;

  /** Forgets the variants that no host can hold any longer. */
  update(): void {
    const { nowMs } = this.#scheduler;
    const isHealthy = this.isHealthySince(nowMs);
    for (const [host, removedMs] of this.removed)
      if (isHealthy && removedMs + Model.PUSH_MS < nowMs) this.excluded.add(host);
    for (const one of this.held) {
      const kind = kindOf(one.name);
      const changedMs = this.#changedMs.get(kind) ?? 0;
      // An agent stores a version after it has acknowledged it.
      const mayForget = ({ machines, effect, untilMs }: Disruption): boolean =>
        untilMs > changedMs - Model.PUSH_MS &&
        effect !== "delays" &&
        machines.some(({ name }) => name.startsWith("vm"));
      const isOnDisks = this.#delivered.has(kind) && !this.disruptions.some(mayForget);
      const isPushed = (isHealthy || isOnDisks) && changedMs + Model.PUSH_MS < nowMs;
      if (isPushed && !this.stored.get(kind)?.has(one.name))
        one.untilMs = Math.min(one.untilMs, nowMs);
    }
  }

  /** Whether a host may have held such a variant since `ms`. */
  mayHold(ms: number, has: (variant: Variant) => unknown): boolean {
    return this.findHeld(ms, has) !== undefined;
  }

  findHeld(ms: number, has: (variant: Variant) => unknown): Model["held"][number] | undefined {
    return this.held.find(
      ({ name, untilMs }) => untilMs >= ms && has(VARIANTS.get(name) as Variant),
    );
  }

  /** Returns a variant of a kind whose every possible variant since `ms` has the property. */
  mustHold(ms: number, has: (variant: Variant) => unknown): VariantName | undefined {
    const test = ({ name }: { name: VariantName }) => has(VARIANTS.get(name) as Variant);
    const possible = this.held.filter(({ untilMs }) => untilMs >= ms);
    return possible.find(
      (one) =>
        test(one) &&
        possible.every((other) => kindOf(other.name) !== kindOf(one.name) || test(other)),
    )?.name;
  }
}
