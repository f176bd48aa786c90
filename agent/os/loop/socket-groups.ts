// Records the scheduling group of each descriptor, and holds the events that wait for their group's
// next slice. One task serves all events of a group, so that their reads stay in batches.
import type { Scheduler } from "#agent/base/scheduler.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import type { Waiting, WaitingWork } from "./waiting-work.ts";

export interface EventSink {
  /** `events` are epoll's bits. With `mayBatch`, the read may wait for flush(). */
  dispatch(fd: number, events: number, mayBatch: boolean): void;
  flush(): void;
}

export class SocketGroups {
  /** The group of the last write, which pays for sending the batch. */
  lastWriter: SchedulingGroup;
  readonly #scheduler: Scheduler;
  readonly #work: WaitingWork;
  readonly #sink: EventSink;
  /** By fd. */
  readonly #groups: (SchedulingGroup | undefined)[] = [];
  readonly #isAssigned: boolean[] = [];
  /** The waiting event bits, by fd. */
  readonly #events = new Map<number, { bits: number; readonly waiting: Waiting }>();
  /** In the order of arrival. An fd without bits has closed meanwhile. */
  readonly #waiting = new Map<SchedulingGroup, number[]>();

  constructor(scheduler: Scheduler, work: WaitingWork, sink: EventSink) {
    this.#work = work;
    this.#scheduler = scheduler;
    this.#sink = sink;
    this.lastWriter = scheduler.root;
  }

  get hasWaiting(): boolean {
    return this.#events.size > 0;
  }

  of(fd: number): SchedulingGroup {
    return this.#groups[fd] ?? this.#scheduler.root;
  }

  /** For a listener or an accepted connection. follow() then has no effect. */
  assign(fd: number, group: SchedulingGroup): void {
    this.#groups[fd] = group;
    this.#isAssigned[fd] = true;
  }

  /** Call it at each dial and write, because a pooled connection belongs to its current user. */
  follow(fd: number): void {
    const { current, root } = this.#scheduler;
    this.lastWriter = current;
    if (current !== root && this.#isAssigned[fd] !== true) this.#groups[fd] = current.shared;
  }

  /** Call it when the loop stops watching the descriptor. */
  forget(fd: number): void {
    this.#groups[fd] = undefined;
    this.#isAssigned[fd] = false;
    this.#take(fd);
  }

  /** Epoll's bits of the descriptor's events that wait for a slice, or 0. */
  waitingEvents(fd: number): number {
    return this.#events.size === 0 ? 0 : (this.#events.get(fd)?.bits ?? 0);
  }

  #take(fd: number): number | undefined {
    const events = this.#events.size === 0 ? undefined : this.#events.get(fd);
    if (events === undefined) return undefined;
    this.#events.delete(fd);
    this.#work.delete(events.waiting);
    return events.bits;
  }

  defer(fd: number, events: number): void {
    const earlier = this.#events.get(fd);
    if (earlier !== undefined) {
      earlier.bits |= events;
      return;
    }
    const group = this.of(fd);
    this.#events.set(fd, { bits: events, waiting: this.#work.add(group) });
    const waiting = this.#waiting.get(group);
    if (waiting === undefined) this.#enqueue(group, [fd]);
    else waiting.push(fd);
  }

  #enqueue(group: SchedulingGroup, fds: number[]): void {
    this.#waiting.set(group, fds);
    this.#scheduler.enqueue(group, () => this.#serve(group, fds));
  }

  #serve(group: SchedulingGroup, fds: number[]): void {
    let served = 0;
    do {
      const fd = fds[served++] as number;
      const events = this.#take(fd);
      if (events !== undefined) this.#sink.dispatch(fd, events, fds.length > 1);
    } while (served < fds.length && !this.#scheduler.isSliceUsed);
    this.#sink.flush();
    if (served < fds.length) this.#enqueue(group, fds.slice(served));
    else this.#waiting.delete(group);
  }
}
