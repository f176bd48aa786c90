// Hashed timer wheel for data-path deadlines (Varghese and Lauck 1987). Set and cancel are O(1),
// and reusing a Deadline allocates nothing. A connection owns one Deadline and reschedules it
// lazily, only when it fires too early. The request path only writes a number and never touches the
// wheel.
//
// A wake-up costs more than most tasks. The thread therefore sleeps through slots whose deadlines
// belong to a later revolution, and a deadline with slack waits for a wake-up that comes anyway.
import type { Timer, Timers } from "./clock.ts";
import type { SchedulingGroup } from "./scheduling-group.ts";

const SLOTS = 512;
const TICK_MS = 16;
const UNKNOWN = -1;

/**
 * The callback of a deadline. An object rather than a closure, because every connection has one.
 */
export interface Due {
  onDue(): void;
}

/** Orders timers behind work that waits for the scheduler (agent/os/loop/waiting-work.ts). */
export interface TimerOrder {
  /** The group of the running code. Undefined for the agent's own work, which includes timers. */
  readonly group: SchedulingGroup | undefined;
  hasEarlierWork(group: SchedulingGroup | undefined, dueMs: number): boolean;
}

export class Deadline implements Timer {
  /** When it is due, on the wheel's clock; Infinity while not set. */
  atMs = Number.POSITIVE_INFINITY;
  /** It runs at the thread's first wake-up from `atMs` on, and causes one only this much later. */
  slackMs = 0;
  next: Deadline | undefined;
  prev: Deadline | undefined;
  slot = -1;
  /** It waits for the earlier work of this group. */
  group: SchedulingGroup | undefined;
  readonly owner: Due;
  readonly #wheel: TimerWheel;

  constructor(wheel: TimerWheel, owner: Due) {
    this.#wheel = wheel;
    this.owner = owner;
  }

  /** Sets or moves the deadline. Infinity means never. */
  set(atMs: number, slackMs = 0): void {
    this.slackMs = slackMs;
    this.joinGroup();
    this.#wheel.schedule(this, atMs);
  }

  /** Moves it to the group of the running code, as set() does. */
  joinGroup(): void {
    this.group = this.#wheel.order?.group ?? this.group;
  }

  cancel(): void {
    this.#wheel.remove(this);
  }
}

export class TimerWheel implements Timers {
  readonly order: TimerOrder | undefined;
  readonly #slots: (Deadline | undefined)[] = new Array(SLOTS).fill(undefined);
  /** For each slot in use: no deadline in it needs a wake-up before this tick. */
  readonly #wakeTicks = new Float64Array(SLOTS);
  readonly #now: () => number;
  #tick: number;
  #count = 0;
  /** The lowest of those ticks. UNKNOWN after a change that may have raised it. */
  #wakeTick = UNKNOWN;

  constructor(now: () => number, order?: TimerOrder) {
    this.order = order;
    this.#now = now;
    this.#tick = Math.floor(now() / TICK_MS);
  }

  get pending(): number {
    return this.#count;
  }

  after(afterMs: number, task: () => void, slackMs = 0): Deadline {
    const deadline = new Deadline(this, { onDue: task });
    deadline.set(this.#now() + afterMs, slackMs);
    return deadline;
  }

  schedule(deadline: Deadline, atMs: number): void {
    if (deadline.slot >= 0) this.remove(deadline);
    if (atMs === Number.POSITIVE_INFINITY) return;
    const tick = Math.max(this.#tick + 1, Math.ceil(atMs / TICK_MS));
    const slot = tick % SLOTS;
    const head = this.#slots[slot];
    deadline.atMs = atMs;
    deadline.slot = slot;
    deadline.next = head;
    deadline.prev = undefined;
    const wakeTick = Math.max(tick, wakeTickOf(deadline));
    if (head === undefined || wakeTick < (this.#wakeTicks[slot] as number))
      this.#wakeTicks[slot] = wakeTick;
    this.#wakeTick = Math.min(this.#wakeTick, wakeTick);
    if (head !== undefined) head.prev = deadline;
    this.#slots[slot] = deadline;
    this.#count++;
  }

  remove(deadline: Deadline): void {
    if (deadline.slot < 0) return;
    if (deadline.prev === undefined) this.#slots[deadline.slot] = deadline.next;
    else deadline.prev.next = deadline.next;
    if (deadline.next !== undefined) deadline.next.prev = deadline.prev;
    if (this.#slots[deadline.slot] === undefined) this.#wakeTick = UNKNOWN;
    deadline.next = undefined;
    deadline.prev = undefined;
    deadline.slot = -1;
    deadline.atMs = Number.POSITIVE_INFINITY;
    this.#count--;
  }

  /** How long the loop may sleep; at most `capMs`. Beyond its slack, a task is late by up to one tick. */
  sleepMs(capMs: number): number {
    if (this.#count === 0) return capMs;
    const nowMs = this.#now();
    const nowTick = Math.floor(nowMs / TICK_MS);
    if (nowTick > this.#tick) return 0;
    if (this.#wakeTick === UNKNOWN) this.#wakeTick = this.#findWakeTick();
    return Math.min(capMs, Math.max(0, this.#wakeTick * TICK_MS - nowMs));
  }

  #findWakeTick(): number {
    let wakeTick = Number.POSITIVE_INFINITY;
    const lastTick = this.#tick + SLOTS;
    for (let tick = this.#tick + 1; tick < wakeTick && tick <= lastTick; tick++)
      if (this.#slots[tick % SLOTS] !== undefined)
        wakeTick = Math.min(wakeTick, this.#wakeTicks[tick % SLOTS] as number);
    return wakeTick;
  }

  /**
   * Runs up to `tasksMax` due tasks, and moves the others to the next tick. A task may set and
   * cancel deadlines, including its own.
   */
  runDue(tasksMax = Number.POSITIVE_INFINITY): void {
    const nowMs = this.#now();
    const until = Math.floor(nowMs / TICK_MS);
    if (this.#count === 0) {
      this.#tick = Math.max(this.#tick, until);
      return;
    }
    const steps = Math.min(until - this.#tick, SLOTS);
    const from = this.#tick;
    if (until > this.#tick) this.#tick = until;
    let left = tasksMax;
    for (let i = 1; i <= steps; i++) {
      const slot = (from + i) % SLOTS;
      if (this.#slots[slot] !== undefined) left -= this.#runSlot(slot, nowMs, left);
    }
  }

  /** Returns the number of tasks that ran. */
  #runSlot(slot: number, nowMs: number, tasksMax: number): number {
    let ran = 0;
    const due: Deadline[] = [];
    let wakeTick = Number.POSITIVE_INFINITY;
    for (let d = this.#slots[slot]; d !== undefined; d = d.next)
      if (d.atMs <= nowMs) due.push(d);
      else wakeTick = Math.min(wakeTick, wakeTickOf(d));
    this.#wakeTicks[slot] = wakeTick;
    this.#wakeTick = UNKNOWN;
    for (const deadline of due) {
      if (deadline.slot !== slot || deadline.atMs > nowMs) continue; // cancelled or moved by an earlier task
      if (ran === tasksMax || this.order?.hasEarlierWork(deadline.group, deadline.atMs) === true) {
        deadline.slackMs = 0;
        this.schedule(deadline, deadline.atMs);
        continue;
      }
      ran++;
      this.remove(deadline);
      deadline.owner.onDue();
    }
    return ran;
  }
}

const wakeTickOf = ({ atMs, slackMs }: Deadline): number => Math.ceil((atMs + slackMs) / TICK_MS);
