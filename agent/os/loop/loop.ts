// The epoll event loop of a data thread. It shares the thread with the runtime's loop: ours serves
// plain sockets, the runtime's serves TLS sockets, WebSockets and timers. The runtime's epoll fd is
// registered in ours (an epoll fd is readable while it has ready events), so one epoll_wait sleeps
// for both. When the runtime has work we return to it, and setImmediate resumes us after one
// iteration of its loop.

import type { Clock } from "#agent/base/clock.ts";
import type { KeepaliveTimes } from "#agent/base/net/net.ts";
import { FIXED_WINDOWS } from "#agent/base/net/window-budget.ts";
import { Scheduler } from "#agent/base/scheduler.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import { TimerWheel } from "#agent/base/timer-wheel.ts";
import { type Arena, errnoReader, mapArena } from "#agent/os/sys/ffi.ts";
import {
  CLOCK_MONOTONIC,
  CLOCK_REALTIME,
  EPOLL_CTL_ADD,
  EPOLL_CTL_DEL,
  EPOLLET,
  EPOLLIN,
  EPOLLOUT,
  EPOLLPRI,
  EPOLLRDHUP,
  type Libc,
  openLibc,
  PR_SET_TIMERSLACK,
} from "#agent/os/sys/libc.ts";
import { PROMISE_POLL_MS, RUNTIME_ITERATIONS } from "#agent/os/sys/runtime.ts";
import { clearArray } from "./clear-array.ts";
import { BATCH_BYTES, IoBatch, RECEIVES_MAX, type Receiver } from "./io-batch.ts";
import type { LoopDescriptors } from "./leaked-fds.ts";
import { findRuntimeEpoll } from "./runtime-epoll.ts";
import type { Scratch } from "./shared-socket.ts";
import { SocketGroups } from "./socket-groups.ts";
import { threadScheduling } from "./thread-scheduling.ts";
import { WaitingWork } from "./waiting-work.ts";
import { WakeupCoalescer } from "./wakeup-coalescing.ts";
import { WakeupTimer } from "./wakeup-timer.ts";

/**
 * Size of the arena; its regions follow as offsets. Kept small, because it counts as JavaScript
 * heap and would postpone garbage collection.
 */
export const ARENA_BYTES = 1 << 20; // 776 KiB used
/** Leaves a little headroom, so that a protocol can prepend its header to the received bytes. */
export const RECEIVE_AT = 64;
export const RECEIVE_BYTES = 65_536;
export const SCRATCH_AT = 131_072;
export const SCRATCH_BYTES = 262_144;
/** For sockaddrs and option values. Holds only the arguments of one system call. */
export const ARGUMENTS_AT = SCRATCH_AT + SCRATCH_BYTES;
export const EVENTS_AT = ARGUMENTS_AT + 4096;
const EVENT_AT = EVENTS_AT - 64;
/** Never written. */
const ZEROS_AT = EVENT_AT - 64;
const EVENTS_MAX = 256;
/**
 * Bounds the deferred calls and the timers of one iteration, as EVENTS_MAX bounds its events. When
 * thousands of connections end at once, the others are still served in between (ADR 102).
 */
export const TASKS_PER_ITERATION_MAX = 1_024;
const BATCH_AT = EVENTS_AT + EVENTS_MAX * 16;
/** Staging area for bytes that must be copied before they are delivered. */
export const STAGE_AT = BATCH_AT + BATCH_BYTES;
/** A full HTTP/2 frame with its chunked framing, plus EDIT_HEADROOM. */
export const STAGE_BYTES = 24_640;
/** Datagrams to be sent at the end of the iteration. */
export const DATAGRAMS_AT = STAGE_AT + STAGE_BYTES;
export const DATAGRAMS_BYTES = 32_768;
/** Send buffer for heartbeats. */
export const HEARTBEATS_AT = DATAGRAMS_AT + DATAGRAMS_BYTES;
export const HEARTBEATS_BYTES = 2_048;
/** struct epoll_event is packed on x86-64 only. */
const EVENT_WORDS = process.arch === "x64" ? 3 : 4;
const DATA_WORD = process.arch === "x64" ? 1 : 2;
/** Generations of registrations wrap here, so that they stay small integers. */
const GENERATIONS = 2 ** 30;

/**
 * Longest delay of the runtime's timers (fetch, TLS), which our loop cannot see. I/O for the
 * runtime still wakes it immediately. A thread must signal liveness within 2 s
 * (agent/control/supervisor/stall-detector.ts).
 */
const RUNTIME_TICK_MS = 500;
/**
 * The tick on a thread whose upkeep signals liveness. It may run early by the slack below, if
 * upkeep has woken the thread anyway.
 */
const RUNTIME_TICK_WITH_UPKEEP_MS = 5_000;
const RUNTIME_TICK_SLACK_MS = 200;
/**
 * A thread that has just handled events runs its upkeep up to this much early. Must be less than
 * half of GRACE_MS (membership/heartbeats.ts), or neighbours would appear late.
 */
const UPKEEP_SLACK_MS = 30;
/** After this long without an event, the loop calls `onIdle` once to release memory. */
const IDLE_AFTER_MS = 2_000;
/** A shorter timer may be due before the runtime sleeps. */
const RUNTIME_SLEEP_MS = 3;
/** The sleep between two polls while the scheduler idles. The timeout of epoll_wait is too coarse. */
const IDLING_SLEEP_MICROS = 100;

/** `onReady` receives epoll's event bits. Edge-triggered unless watched with "level". */
export interface Watcher {
  onReady(events: number): void;
  /**
   * Returns a Receiver to use instead of onReady if the events only signal readable bytes, which
   * can be received in a batch.
   */
  receiverFor?(events: number): Receiver | undefined;
}

/**
 * Periodic work of a thread, even when idle. The loop runs it without a full iteration, so that an
 * idle thread needs few of those.
 */
export interface Upkeep {
  /** On the loop's clock. Infinity: not scheduled. */
  readonly dueMs: number;
  /** May be called slightly early. */
  run(): void;
}

export interface LoopOptions {
  /**
   * Batches the small socket calls of an iteration with io_uring, if the kernel allows it. Default
   * true.
   */
  readonly usesUring?: boolean;
}

export class Loop implements Clock {
  readonly libc: Libc = openLibc();
  readonly errno = errnoReader();
  readonly arena: Arena = mapArena(ARENA_BYTES);
  readonly scratch: Scratch = { arena: this.arena, at: ARGUMENTS_AT };
  readonly wheel: TimerWheel;
  readonly scheduler: Scheduler;
  readonly groups: SocketGroups;
  readonly #waiting: WaitingWork;
  /** Undefined without io_uring: every system call is then made separately. */
  readonly batch: IoBatch | undefined;
  readonly #receivers: Receiver[] = [];
  /** As many as fit into half a time slice. */
  #receiversMax = RECEIVES_MAX;
  readonly #senders: { run(): void }[] = [];
  readonly #epoll: number;
  readonly #timer: WakeupTimer | undefined;
  #runtimeEpoll = -1;
  readonly #watchers: (Watcher | undefined)[] = [];
  /**
   * By fd: the generation of its registration, which each event carries. A closed socket stays in
   * the epoll set while a copy is open, for example in a child process before its exec(). Its events
   * must not reach the next owner of that fd number.
   */
  readonly #generations: number[] = [];
  #lastGeneration = 0;
  /**
   * Closed after the batch, so that an fd number is not reused while an event for its old owner is
   * still pending.
   */
  readonly #closing: number[] = [];
  readonly #beforeClosing: (() => void)[] = [];
  #again: Watcher[] = [];
  #spare: Watcher[] = [];
  /** The group of each watcher in `#again`. */
  #againGroups: SchedulingGroup[] = [];
  #spareGroups: SchedulingGroup[] = [];
  /**
   * The runtime's clock starts at zero in each thread, but slots hold times that all threads
   * compare.
   */
  readonly #clockOffsetMs: number;
  #now: number;
  /** Number of runtime iterations to allow before we sleep. */
  #runtimeIterationsOwed = 0;
  /** Number of unsettled promises passed to waitFor(). */
  #promises = 0;
  #sleepsInRuntime = false;
  #isStopped = false;
  #quietSince = 0;
  readonly #thread = threadScheduling(this.libc, this.at(ZEROS_AT));
  readonly #coalescer = new WakeupCoalescer(this.#thread);
  /** Number of events since the start. */
  events = 0;
  /**
   * Number of messages in this iteration's events. One event may carry many, and their readers add
   * them here.
   */
  messages = 0;
  /** The MeshConfig's `tcpKeepalive`, for new connections. */
  keepalive: KeepaliveTimes | undefined;
  onIdle: () => void = () => {};
  upkeep: Upkeep | undefined;
  /**
   * Number of closed streams whose last bytes are still unsent. These bytes are lost if the process
   * exits.
   */
  lingeringStreams = 0;
  /** Limits the reads of plain TCP streams, and their queues in the kernel. */
  budget = FIXED_WINDOWS;
  /** Called before a stream's close() sends a reset. */
  onReset: (fd: number) => void = () => {};
  /**
   * Called after each round of events, once its writes are sent and before the loop sleeps. A
   * notification sent from here may cause the thread to be ended.
   */
  onIterationEnd: () => void = () => {};
  /**
   * Called after each step of a finite list, such as an event or a close. Steps can be slow on a
   * busy host, and a thread that completes them has not stalled.
   */
  onProgress: () => void = () => {};
  /**
   * Handles an exception from a watcher, which is an internal error. Its connection is closed and
   * the loop continues.
   */
  onBug: (error: unknown) => void = (error) => {
    throw error;
  };

  constructor({ usesUring = true }: LoopOptions = {}) {
    this.#epoll = this.libc.epoll_create1(0x8_0000);
    this.#clockOffsetMs = this.#kernelMs() - performance.now();
    this.#now = this.preciseMs();
    this.libc.prctl(PR_SET_TIMERSLACK, 1, 0, 0, 0); // otherwise a poll delay would last up to 50 us longer
    if (usesUring) this.batch = IoBatch.open(this.arena, BATCH_AT, this.libc, this.errno);
    this.scheduler = new Scheduler({
      nowMs: () => this.preciseMs(),
      coreWaitMs: () => this.#thread.waits()?.ms ?? 0,
      onWaiting() {}, // the loop does not sleep while tasks wait
      onBug: (error) => this.onBug(error),
    });
    this.#waiting = new WaitingWork(this.scheduler);
    this.wheel = new TimerWheel(() => this.#now, this.#waiting);
    this.groups = new SocketGroups(this.scheduler, this.#waiting, {
      dispatch: (fd, events, mayBatch) => this.#dispatch(fd, events, mayBatch),
      flush: () => this.#receive(),
    });
    const timer = new WakeupTimer(this.libc, this.scratch);
    if (timer.fd >= 0 && this.watch(timer.fd, timer)) this.#timer = timer;
  }

  /** The descriptors to close if this thread dies. */
  get descriptors(): LoopDescriptors {
    return { epoll: this.#epoll, ring: this.batch?.ringFd };
  }
  /** Sleep time before each poll for events; see wakeup-coalescing.ts. */
  get pollDelayMicros(): number {
    return this.#coalescer.pollDelayMicros;
  }
  nowMs(): number {
    return this.#now;
  }
  /** Reads a kernel clock. CLOCK_MONOTONIC is the same for the whole machine. */
  #kernelMs(clock = CLOCK_MONOTONIC): number {
    this.libc.clock_gettime(clock, this.at(ARGUMENTS_AT));
    const { words } = this.arena;
    const word = ARGUMENTS_AT >> 2;
    return ((words[word] as number) >>> 0) * 1_000 + (words[word + 2] as number) / 1_000_000;
  }
  preciseMs(): number {
    return performance.now() + this.#clockOffsetMs;
  }
  wallMs(): number {
    return Date.now();
  }
  /** Like wallMs(), with a fraction, because sub-millisecond spans must nest with those of apps. */
  preciseWallMs(): number {
    return this.#kernelMs(CLOCK_REALTIME);
  }
  /** Address of an arena offset, for FFI. */
  at(offset: number): number {
    return this.arena.base + offset;
  }

  watch(fd: number, watcher: Watcher, how: "edge" | "level" = "edge"): boolean {
    const events = how === "edge" ? EPOLLIN | EPOLLPRI | EPOLLOUT | EPOLLRDHUP | EPOLLET : EPOLLIN;
    this.#watchers[fd] = watcher;
    const generation = (this.#lastGeneration % GENERATIONS) + 1;
    this.#lastGeneration = generation;
    if (this.#control(EPOLL_CTL_ADD, fd, events, this.#epoll, generation) !== 0) return false;
    this.#generations[fd] = generation;
    return true;
  }
  /**
   * Registers an fd without subscribing to its events, so that it is closed if the thread dies.
   * unwatch() removes it.
   */
  hold(fd: number): void {
    this.#control(EPOLL_CTL_ADD, fd, EPOLLET);
  }
  /**
   * Like hold(), in another thread's epoll set, so that the fd is closed if that thread dies before
   * adopting it. Returns false if the thread is dead.
   */
  holdFor(epoll: number, fd: number): boolean {
    return this.#control(EPOLL_CTL_ADD, fd, EPOLLET, epoll) === 0;
  }
  /** Stops events of an fd that stays open. */
  unwatch(fd: number): void {
    this.#watchers[fd] = undefined;
    this.groups.forget(fd);
    this.#control(EPOLL_CTL_DEL, fd, 0);
  }
  /** Also false for an fd number that now belongs to another thread. */
  watches(fd: number): boolean {
    return this.#watchers[fd] !== undefined;
  }
  /** Closes an fd at the end of this iteration. */
  closeLater(fd: number): void {
    this.#watchers[fd] = undefined;
    this.groups.forget(fd);
    this.#closing.push(fd);
  }
  /**
   * Calls `run()` once, after this iteration's writes and just before the descriptors of
   * closeLater() are closed.
   */
  beforeClosing(run: () => void): void {
    this.#beforeClosing.push(run);
  }
  /** Calls `onReady(0)` again before the loop sleeps: for work that was capped or must not run inside the current call. */
  again(watcher: Watcher, group = this.scheduler.current.shared): void {
    this.#again.push(watcher);
    this.#againGroups.push(group);
  }
  /** Like again(), but always through the scheduler's queue. See Scheduler.enqueue(). */
  enqueue(watcher: Watcher, group: SchedulingGroup, isUrgent = false): void {
    const waiting = this.#waiting.add(group);
    const task = (): void => {
      this.#waiting.delete(waiting);
      this.#wake(watcher, 0);
    };
    this.scheduler.enqueue(group, task, isUrgent);
  }
  /** Repeats a read event in the descriptor's next slice. Unlike again(), it merges with new events. */
  readAgain(fd: number): void {
    if (this.watches(fd)) this.groups.defer(fd, EPOLLIN);
  }
  /** Calls `run()` once, before the loop sleeps or closes anything. */
  sendSoon(sender: { run(): void }): void {
    this.#senders.push(sender);
  }
  #send(): void {
    const senders = this.#senders;
    if (this.batch?.hasSends !== true && senders.length === 0) return;
    this.batch?.run();
    for (let i = 0; i < senders.length; i++) this.#runSender(senders[i]);
    clearArray(senders);
    this.scheduler.claim(this.groups.lastWriter);
  }
  /** Catches exceptions, so that one failing sender does not block the others. */
  #runSender(sender: { run(): void } | undefined): void {
    try {
      sender?.run();
    } catch (error) {
      this.onBug(error);
    }
  }
  /** Lets the runtime run before we sleep, for promises and streams that wait for it. */
  yieldSoon(): void {
    this.#runtimeIterationsOwed = RUNTIME_ITERATIONS;
  }
  /**
   * Sleeps once in the runtime's loop instead of ours, which delays events like a collection. Only then does
   * Bun return the free pages between this thread's allocations to the kernel.
   */
  sleepInRuntime(): void {
    this.#sleepsInRuntime = true;
    this.yieldSoon();
  }
  /**
   * Keeps the runtime running until `work` settles. Every import() and asynchronous runtime call on
   * this thread needs this, or it may wait for the next tick. Use it only for short work, because
   * under Deno the loop polls meanwhile.
   */
  waitFor<T>(work: Promise<T>): Promise<T> {
    this.#promises++;
    this.yieldSoon();
    return work.finally(() => this.#promises--);
  }

  #control(
    operation: number,
    fd: number,
    events: number,
    epoll = this.#epoll,
    generation = 0,
  ): number {
    const words = this.arena.words;
    const word = EVENT_AT >> 2;
    words[word] = events;
    words[word + DATA_WORD] = fd;
    words[word + DATA_WORD + 1] = generation;
    return this.libc.epoll_ctl(epoll, operation, fd, this.at(EVENT_AT));
  }

  /**
   * Starts the loop, which runs until stop(). Returns immediately; setImmediate schedules the
   * iterations.
   */
  async start(): Promise<void> {
    this.#runtimeEpoll = await findRuntimeEpoll();
    this.#control(EPOLL_CTL_ADD, this.#runtimeEpoll, EPOLLIN);
    this.#quietSince = this.preciseMs();
    addEventListener("message", this.#onMessage);
    this.yieldSoon(); // for messages that arrived before this listener was added
    setImmediate(this.#iterate);
  }
  stop(): void {
    this.#isStopped = true;
    removeEventListener("message", this.#onMessage);
  }

  /**
   * After a message to this thread, the runtime needs iterations that no descriptor signals. Deno
   * signals the next message only after it has requested it again. Bun delivers a long burst in
   * parts.
   */
  readonly #onMessage = (): void => this.yieldSoon();

  readonly #iterate = (): void => {
    if (this.#isStopped) return;
    this.#now = this.preciseMs();
    const { tickMs, slackMs } = this.#tick;
    const returnByMs = this.#now + tickMs;
    for (;;) {
      const capMs = Math.max(0, returnByMs - this.#now);
      const sleepMs = this.#hasWork ? 0 : this.wheel.sleepMs(capMs);
      const isRuntimeReady = this.#poll(sleepMs, sleepMs === capMs ? slackMs : 0);
      this.#runAgain();
      this.scheduler.run();
      this.wheel.runDue(TASKS_PER_ITERATION_MAX);
      this.#send();
      this.onIterationEnd();
      this.#closeAll();
      this.#runUpkeepIfDue();
      const isTickDue = this.#now >= returnByMs - slackMs && this.#runtimeIterationsOwed === 0;
      // A neighbour's TLS data that arrived during this slice must not wait for the next one.
      if (isRuntimeReady || isTickDue || this.#hasContendedTasks)
        this.#runtimeIterationsOwed = RUNTIME_ITERATIONS;
      if (this.#runtimeIterationsOwed > 0) break;
    }
    this.#runtimeIterationsOwed--;
    this.scheduler.startSlice(this.scheduler.charge()); // for the runtime's callbacks
    if (this.#sleepsInRuntime) setTimeout(this.#iterate, RUNTIME_SLEEP_MS);
    else setImmediate(this.#iterate);
    this.#sleepsInRuntime = false;
  };

  get #hasContendedTasks(): boolean {
    return this.scheduler.isContended && this.scheduler.waiting > 0 && !this.scheduler.isIdling;
  }

  get #hasWork(): boolean {
    return this.#again.length > 0 || this.scheduler.waiting > 0 || this.#runtimeIterationsOwed > 0;
  }

  /** Runs upkeep that is due soon while the thread is awake, to save a wake-up. */
  #runUpkeepIfDue(): void {
    const { upkeep } = this;
    if (upkeep !== undefined && this.#now >= upkeep.dueMs - UPKEEP_SLACK_MS) upkeep.run();
  }

  /** How long the runtime's timers may wait, and how much earlier they may run. */
  get #tick(): { readonly tickMs: number; readonly slackMs: number } {
    if (this.#promises > 0 && PROMISE_POLL_MS < RUNTIME_TICK_MS)
      return { tickMs: PROMISE_POLL_MS, slackMs: 0 };
    const hasUpkeep = this.upkeep !== undefined && this.upkeep.dueMs < this.#now + RUNTIME_TICK_MS;
    return hasUpkeep
      ? { tickMs: RUNTIME_TICK_WITH_UPKEEP_MS, slackMs: RUNTIME_TICK_SLACK_MS }
      : { tickMs: RUNTIME_TICK_MS, slackMs: 0 };
  }

  #closeAll(): void {
    if (this.#beforeClosing.length > 0)
      for (const run of this.#beforeClosing.splice(0)) this.#runSender({ run });
    while (this.#closing.length > 0) {
      this.libc.close(this.#closing.pop() as number);
      this.onProgress();
    }
  }

  #poll(timeoutMs: number, slackMs: number): boolean {
    this.#send(); // flush the writes queued from the runtime's callbacks
    const { scheduler } = this;
    scheduler.charge();
    this.#delayPoll(timeoutMs);
    const count = this.#sleep(timeoutMs, slackMs);
    scheduler.startSlice(this.#now);
    this.#waiting.onPoll(this.#now);
    const words = this.arena.words;
    let isRuntimeReady = false;
    for (let i = 0; i < count; i++) {
      const word = (EVENTS_AT >> 2) + i * EVENT_WORDS;
      const fd = words[word + DATA_WORD] as number;
      if (fd === this.#runtimeEpoll) isRuntimeReady = true;
      else if (words[word + DATA_WORD + 1] !== this.#generations[fd]) continue;
      else if (scheduler.mayRun) this.#dispatch(fd, words[word] as number, count > 1);
      else if (this.watches(fd)) this.groups.defer(fd, words[word] as number);
    }
    this.#receive();
    if (count > 0) {
      this.events += count;
      if (scheduler.isContended) this.#coalescer.stop();
      else this.#coalescer.noteWake(this.#now, count, this.messages);
      this.messages = 0;
    }
    this.#noteQuiet(count > 0);
    return isRuntimeReady;
  }

  #delayPoll(timeoutMs: number): void {
    if (this.scheduler.isIdling && this.#again.length === 0) this.libc.usleep(IDLING_SLEEP_MICROS);
    else if (this.pollDelayMicros > 0 && timeoutMs > 0) this.libc.usleep(this.pollDelayMicros);
  }

  /**
   * Waits for events for at most `timeoutMs`, or up to `slackMs` less if upkeep wakes the thread.
   * Returns the number of events.
   */
  #sleep(timeoutMs: number, slackMs: number): number {
    const { upkeep, libc } = this;
    const events = this.at(EVENTS_AT);
    const untilMs = this.#now + timeoutMs;
    for (;;) {
      const dueMs = upkeep === undefined ? untilMs : Math.min(untilMs, upkeep.dueMs);
      const sleepMs = Math.max(0, Math.ceil(dueMs - this.#now));
      const waitMs = this.#timer?.timeoutFor(this.#now, sleepMs) ?? sleepMs;
      const count = libc.epoll_wait(this.#epoll, events, EVENTS_MAX, waitMs);
      this.#now = this.preciseMs();
      if (upkeep !== undefined && this.#now >= upkeep.dueMs) {
        upkeep.run();
        if (upkeep.dueMs === Number.POSITIVE_INFINITY) {
          this.yieldSoon(); // from now on only iterations signal liveness, so they must come more often
          return count;
        }
      }
      if (count !== 0 || this.#now >= untilMs - slackMs) return count;
    }
  }

  /** A batch of one costs more than recv(). */
  #dispatch(fd: number, events: number, mayBatch: boolean): void {
    const watcher = this.#watchers[fd];
    const receiver = mayBatch ? this.batch && watcher?.receiverFor?.(events) : undefined;
    if (receiver === undefined) {
      this.scheduler.enter(this.groups.of(fd));
      this.#wake(watcher, events);
    } else if (this.#receivers.push(receiver) >= this.#receiversMax) this.#receive();
  }

  #receive(): void {
    const receivers = this.#receivers;
    if (receivers.length === 0) return;
    const { scheduler } = this;
    const startMs = this.preciseMs();
    scheduler.enter(this.groups.of((receivers[0] as Receiver).fd));
    this.batch?.receive(receivers, this.onBug);
    if (scheduler.isContended) this.batch?.run(); // sending is most of the time
    const fitting = Math.ceil(scheduler.unitsPerSlice(receivers.length, startMs) / 2);
    this.#receiversMax = Math.min(RECEIVES_MAX, fitting);
    clearArray(receivers);
    this.onProgress();
  }

  #wake(watcher: Watcher | undefined, events: number): void {
    if (watcher === undefined) return;
    try {
      watcher.onReady(events);
    } catch (error) {
      this.onBug(error);
    }
    this.onProgress();
  }

  #runAgain(): void {
    if (this.#again.length === 0) return;
    const { scheduler } = this;
    const watchers = this.#again;
    const groups = this.#againGroups;
    this.#again = this.#spare;
    this.#againGroups = this.#spareGroups;
    const areFew = watchers.length <= TASKS_PER_ITERATION_MAX; // the scheduler bounds the others
    for (let i = 0; i < watchers.length; i++) {
      const group = groups[i] as SchedulingGroup;
      if (areFew && scheduler.mayRun) {
        scheduler.enter(group);
        this.#wake(watchers[i], 0);
      } else this.enqueue(watchers[i] as Watcher, group);
    }
    clearArray(watchers);
    clearArray(groups);
    this.#spare = watchers;
    this.#spareGroups = groups;
  }

  #noteQuiet(hadEvents: boolean): void {
    if (hadEvents) this.#quietSince = this.#now;
    else if (this.#now - this.#quietSince > IDLE_AFTER_MS) {
      this.#quietSince = Number.POSITIVE_INFINITY; // once, until events arrive again
      this.onIdle();
    }
  }
}
