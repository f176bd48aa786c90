// One thread, two event loops: ours (libc epoll: all plain sockets) and the runtime's (TLS sockets, WebSocket, timers). The
// runtime's epoll fd is one more entry in ours (an epoll fd is readable while it has ready events), so one epoll_wait sleeps
// for both. When the runtime has work we return to it, and setImmediate brings us back after one turn of its loop.
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import { createServer } from "node:net";
import type { Clock } from "../../base/clock.ts";
import { TimerWheel } from "../../base/timer-wheel.ts";
import { type Arena, errnoReader, mapArena } from "../sys/ffi.ts";
import {
  CLOCK_MONOTONIC,
  CLOCK_REALTIME,
  EPOLL_CTL_ADD,
  EPOLL_CTL_DEL,
  EPOLLET,
  EPOLLIN,
  EPOLLOUT,
  EPOLLRDHUP,
  type Libc,
  openLibc,
  PR_SET_TIMERSLACK,
} from "../sys/libc.ts";
import { PROMISE_POLL_MS, RUNTIME_ITERATIONS } from "../sys/runtime.ts";
import { BATCH_BYTES, IoBatch, RECEIVES_MAX, type Receiver } from "./io-batch.ts";
import type { LoopDescriptors } from "./leaked-fds.ts";
import type { Scratch } from "./shared-socket.ts";
import { threadScheduling } from "./thread-scheduling.ts";
import { WakeupCoalescer } from "./wakeup-coalescing.ts";

/** The arena's rooms, by offset. Small on purpose: it counts as JavaScript heap and would postpone collection. */
export const ARENA_BYTES = 1 << 20; // 776 KiB used
/** Behind a little room, which a wire borrows to put its header before what was received. */
export const RECEIVE_AT = 64;
export const RECEIVE_BYTES = 65_536;
export const SCRATCH_AT = 131_072;
export const SCRATCH_BYTES = 262_144;
/** For sockaddrs and option values; a call's arguments only. */
export const ARGUMENTS_AT = SCRATCH_AT + SCRATCH_BYTES;
export const EVENTS_AT = ARGUMENTS_AT + 4096;
const EVENT_AT = EVENTS_AT - 64;
/** Never written. */
const ZEROS_AT = EVENT_AT - 64;
const EVENTS_MAX = 256;
const BATCH_AT = EVENTS_AT + EVENTS_MAX * 16;
/** For who shows bytes that it has to copy first. */
export const STAGE_AT = BATCH_AT + BATCH_BYTES;
export const STAGE_BYTES = 24_576;
/** Datagrams that leave at the end of the turn. */
export const DATAGRAMS_AT = STAGE_AT + STAGE_BYTES;
export const DATAGRAMS_BYTES = 32_768;
/** What heartbeats are sent from. */
export const HEARTBEATS_AT = DATAGRAMS_AT + DATAGRAMS_BYTES;
export const HEARTBEATS_BYTES = 2_048;
/** struct epoll_event is packed on x86-64 only. */
const EVENT_WORDS = process.arch === "x64" ? 3 : 4;
const DATA_WORD = process.arch === "x64" ? 1 : 2;

/** Timers of the runtime (fetch, TLS) are not visible from our side: they wait this long at most while we sleep. What comes to the runtime wakes it
 *  at once all the same; a thread's heart has to beat within 2 s (agent/control/supervisor/stall-detector.ts). */
const RUNTIME_TICK_MS = 500;
/** On a thread whose upkeep makes its heart beat; and so much sooner, when it is awake for that. */
const RUNTIME_TICK_WITH_UPKEEP_MS = 5_000;
const RUNTIME_TICK_SLACK_MS = 200;
/** So much sooner it is done by a thread that has just served something. Less than half of SECOND_LOOK_MS (membership/heartbeats.ts), or neighbours
 *  would be taken for late. */
const UPKEEP_SLACK_MS = 30;
/** After this long without an event the loop calls `onIdle` once (give memory back). */
const IDLE_AFTER_MS = 2_000;

/** `onReady` gets epoll's event bits. Edge-triggered unless watched by level. */
export interface Watcher {
  onReady(events: number): void;
  /** Instead of onReady: all these events say is that there are bytes, which may be received together with those of others. */
  receiverFor?(events: number): Receiver | undefined;
}

/** What a thread does again and again though nothing happens. The loop does it without a turn, of which an idle thread has few. */
export interface Upkeep {
  /** On the loop's clock; Infinity: not now. */
  readonly dueMs: number;
  /** May be called a little sooner. */
  run(): void;
}

export interface LoopOptions {
  /** io_uring makes the small calls of a turn at once, where the kernel allows it. Default true. */
  readonly usesUring?: boolean;
}

export class Loop implements Clock {
  readonly libc: Libc = openLibc();
  readonly errno = errnoReader();
  readonly arena: Arena = mapArena(ARENA_BYTES);
  readonly scratch: Scratch = { arena: this.arena, at: ARGUMENTS_AT };
  readonly wheel: TimerWheel;
  /** Undefined: every call is made by itself. */
  readonly batch: IoBatch | undefined;
  readonly #receivers: Receiver[] = [];
  readonly #senders: { run(): void }[] = [];
  readonly #epoll: number;
  #runtimeEpoll = -1;
  readonly #watchers: (Watcher | undefined)[] = [];
  /** Closed after the batch, so that a number cannot be reused while an event for its old owner is still in the list. */
  readonly #closing: number[] = [];
  readonly #beforeClosing: (() => void)[] = [];
  #again: Watcher[] = [];
  #spare: Watcher[] = [];
  /** The runtime's clock begins anew in each thread, but slots hold times that all threads of the agent read. */
  readonly #clockOffsetMs: number;
  #now: number;
  /** Turns that the runtime is owed before we sleep. */
  #runtimeIterationsOwed = 0;
  /** Given to waitFor(), and not settled yet. */
  #promises = 0;
  #isStopped = false;
  #quietSince = 0;
  readonly #coalescer = new WakeupCoalescer(threadScheduling(this.libc, this.at(ZEROS_AT)));
  /** Of buffers that the runtime made for one event each, since whoever collects them set this to 0. */
  shortLivedBytes = 0;
  /** The same for events. */
  events = 0;
  /** Messages within the events of this turn: one event may bring many, and whoever reads them adds them here. */
  messages = 0;
  onIdle: () => void = () => {};
  upkeep: Upkeep | undefined;
  /** Streams that are closed, and whose last bytes have not left yet: they end with this process. */
  lingeringStreams = 0;
  /** A stream's close() is going to send a reset. */
  onReset: (fd: number) => void = () => {};
  /** After each round of events, when what it queued was sent, before the loop sleeps. Whoever is told of it may end the thread. */
  onIterationEnd: () => void = () => {};
  /** Where an exception of a watcher goes: a bug of ours; its connection is closed, the loop goes on. */
  onBug: (error: unknown) => void = (error) => {
    throw error;
  };

  constructor({ usesUring = true }: LoopOptions = {}) {
    this.#epoll = this.libc.epoll_create1(0x8_0000);
    this.#clockOffsetMs = this.#kernelMs() - performance.now();
    this.#now = this.#clockMs();
    this.libc.prctl(PR_SET_TIMERSLACK, 1, 0, 0, 0); // or a nap would last up to 50 us longer
    if (usesUring) this.batch = IoBatch.open(this.arena, BATCH_AT, this.libc, this.errno);
    this.wheel = new TimerWheel(() => this.#now);
  }

  /** What is left to close when this thread dies. */
  get descriptors(): LoopDescriptors {
    return { epoll: this.#epoll, ring: this.batch?.ringFd };
  }
  /** So long it sleeps before it asks for events; see wakeup-coalescing.ts. */
  get pollDelayMicros(): number {
    return this.#coalescer.pollDelayMicros;
  }
  nowMs(): number {
    return this.#now;
  }
  /** CLOCK_MONOTONIC: one for the whole machine. */
  #kernelMs(clock = CLOCK_MONOTONIC): number {
    this.libc.clock_gettime(clock, this.at(ARGUMENTS_AT));
    const { words } = this.arena;
    const word = ARGUMENTS_AT >> 2;
    return ((words[word] as number) >>> 0) * 1_000 + (words[word + 2] as number) / 1_000_000;
  }
  #clockMs(): number {
    return performance.now() + this.#clockOffsetMs;
  }
  wallMs(): number {
    return Date.now();
  }
  /** As wallMs(), with a fraction: spans of less than a millisecond must nest with those of apps. */
  preciseWallMs(): number {
    return this.#kernelMs(CLOCK_REALTIME);
  }
  /** Address of an arena offset, for FFI. */
  at(offset: number): number {
    return this.arena.base + offset;
  }

  watch(fd: number, watcher: Watcher, how: "edge" | "level" = "edge"): boolean {
    const events = how === "edge" ? EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET : EPOLLIN;
    this.#watchers[fd] = watcher;
    return this.#control(EPOLL_CTL_ADD, fd, events) === 0;
  }
  /** Knows an fd without asking for its events; unwatch() lets go of it. */
  hold(fd: number): void {
    this.#control(EPOLL_CTL_ADD, fd, EPOLLET);
  }
  /** The same in another thread's epoll, so that the fd is closed if that thread dies before it takes it up. False: it is dead. */
  holdFor(epoll: number, fd: number): boolean {
    return this.#control(EPOLL_CTL_ADD, fd, EPOLLET, epoll) === 0;
  }
  /** Stops events of an fd that stays open. */
  unwatch(fd: number): void {
    this.#watchers[fd] = undefined;
    this.#control(EPOLL_CTL_DEL, fd, 0);
  }
  /** False also for a number that is another thread's socket by now. */
  watches(fd: number): boolean {
    return this.#watchers[fd] !== undefined;
  }
  /** Closes an fd at the end of this turn. */
  closeLater(fd: number): void {
    this.#watchers[fd] = undefined;
    this.#closing.push(fd);
  }
  /** Calls `run()` once: after this turn's writes, and just before the descriptors of closeLater() are closed. */
  beforeClosing(run: () => void): void {
    this.#beforeClosing.push(run);
  }
  /** Calls `onReady(0)` again before the loop sleeps: for work that was capped or must not run inside the current call. */
  again(watcher: Watcher): void {
    this.#again.push(watcher);
  }
  /** Calls `run()` once, before the loop sleeps or closes anything. */
  sendSoon(sender: { run(): void }): void {
    this.#senders.push(sender);
  }
  #send(): void {
    this.batch?.run();
    const senders = this.#senders;
    for (let i = 0; i < senders.length; i++) this.#runSender(senders[i]);
    senders.length = 0;
  }
  /** A bug of one keeps back none of the others. */
  #runSender(sender: { run(): void } | undefined): void {
    try {
      sender?.run();
    } catch (error) {
      this.onBug(error);
    }
  }
  /** Lets the runtime run once before we sleep: for promises and streams that wait for its turn. */
  yieldSoon(): void {
    this.#runtimeIterationsOwed = RUNTIME_ITERATIONS;
  }
  /** Keeps the runtime turning until `work` settles. Each import() and asynchronous call of the runtime on this thread needs it, or
   *  may wait for the next tick. Only for work that ends soon: under Deno the loop polls meanwhile. */
  waitFor<T>(work: Promise<T>): Promise<T> {
    this.#promises++;
    this.yieldSoon();
    return work.finally(() => this.#promises--);
  }

  #control(operation: number, fd: number, events: number, epoll = this.#epoll): number {
    const words = this.arena.words;
    const word = EVENT_AT >> 2;
    words[word] = events;
    words[word + DATA_WORD] = fd;
    words[word + DATA_WORD + 1] = 0;
    return this.libc.epoll_ctl(epoll, operation, fd, this.at(EVENT_AT));
  }

  /** Runs until stop(). Returns at once; turns follow by setImmediate. */
  async start(): Promise<void> {
    this.#runtimeEpoll = await findRuntimeEpoll();
    this.#control(EPOLL_CTL_ADD, this.#runtimeEpoll, EPOLLIN);
    this.#quietSince = this.#clockMs();
    addEventListener("message", this.#onMessage);
    this.yieldSoon(); // for messages that came before this listener
    setImmediate(this.#iterate);
  }
  stop(): void {
    this.#isStopped = true;
    removeEventListener("message", this.#onMessage);
  }

  /** After a message to this thread, the runtime needs turns that no descriptor announces. Deno signals the next message only once it
   *  has asked for it again. Bun delivers a long burst in parts. */
  readonly #onMessage = (): void => this.yieldSoon();

  readonly #iterate = (): void => {
    if (this.#isStopped) return;
    this.#now = this.#clockMs();
    const { tickMs, slackMs } = this.#tick;
    const returnByMs = this.#now + tickMs;
    for (;;) {
      const capMs = Math.max(0, returnByMs - this.#now);
      const sleepMs =
        this.#again.length > 0 || this.#runtimeIterationsOwed > 0 ? 0 : this.wheel.sleepMs(capMs);
      const isRuntimeReady = this.#poll(sleepMs, sleepMs === capMs ? slackMs : 0);
      this.#runAgain();
      this.wheel.runDue();
      this.#send();
      this.onIterationEnd();
      this.#closeAll();
      this.#runUpkeepIfDue();
      if (
        isRuntimeReady ||
        (this.#now >= returnByMs - slackMs && this.#runtimeIterationsOwed === 0)
      )
        this.#runtimeIterationsOwed = RUNTIME_ITERATIONS;
      if (this.#runtimeIterationsOwed > 0) break;
    }
    this.#runtimeIterationsOwed--;
    setImmediate(this.#iterate);
  };

  /** The thread is awake, and need not wake up again for what is due soon. */
  #runUpkeepIfDue(): void {
    const { upkeep } = this;
    if (upkeep !== undefined && this.#now >= upkeep.dueMs - UPKEEP_SLACK_MS) upkeep.run();
  }

  /** How long the runtime's timers may wait, and how much sooner they may run. */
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
    while (this.#closing.length > 0) this.libc.close(this.#closing.pop() as number);
  }

  #poll(timeoutMs: number, slackMs: number): boolean {
    this.#send(); // what the runtime's side of the thread had to send
    if (this.pollDelayMicros > 0 && timeoutMs > 0) this.libc.usleep(this.pollDelayMicros);
    const count = this.#sleep(timeoutMs, slackMs);
    const words = this.arena.words;
    let isRuntimeReady = false;
    for (let i = 0; i < count; i++) {
      const word = (EVENTS_AT >> 2) + i * EVENT_WORDS;
      const fd = words[word + DATA_WORD] as number;
      if (fd === this.#runtimeEpoll) isRuntimeReady = true;
      else this.#dispatch(this.#watchers[fd], words[word] as number);
    }
    this.#receive();
    if (count > 0) {
      this.events += count;
      this.#coalescer.noteWake(this.#now, count, this.messages);
      this.messages = 0;
    }
    this.#noteQuiet(count > 0);
    return isRuntimeReady;
  }

  /** Until there are events, `timeoutMs` at most, and up to `slackMs` less where upkeep wakes the thread up. Returns how many. */
  #sleep(timeoutMs: number, slackMs: number): number {
    const { upkeep, libc } = this;
    const events = this.at(EVENTS_AT);
    const untilMs = this.#now + timeoutMs;
    for (;;) {
      const dueMs = upkeep === undefined ? untilMs : Math.min(untilMs, upkeep.dueMs);
      const sleepMs = Math.max(0, Math.ceil(dueMs - this.#now));
      const count = libc.epoll_wait(this.#epoll, events, EVENTS_MAX, sleepMs);
      this.#now = this.#clockMs();
      if (upkeep !== undefined && this.#now >= upkeep.dueMs) {
        upkeep.run();
        if (upkeep.dueMs === Number.POSITIVE_INFINITY) {
          this.yieldSoon(); // from now on only turns make the heart beat, and have to come more often
          return count;
        }
      }
      if (count !== 0 || this.#now >= untilMs - slackMs) return count;
    }
  }

  #dispatch(watcher: Watcher | undefined, events: number): void {
    const receiver = this.batch && watcher?.receiverFor?.(events);
    if (receiver === undefined) this.#wake(watcher, events);
    else if (this.#receivers.push(receiver) === RECEIVES_MAX) this.#receive();
  }

  #receive(): void {
    const receivers = this.#receivers;
    if (receivers.length === 0) return;
    this.batch?.receive(receivers, this.onBug);
    receivers.length = 0;
  }

  #wake(watcher: Watcher | undefined, events: number): void {
    if (watcher === undefined) return;
    try {
      watcher.onReady(events);
    } catch (error) {
      this.onBug(error);
    }
  }

  #runAgain(): void {
    if (this.#again.length === 0) return;
    const now = this.#again;
    this.#again = this.#spare;
    for (let i = 0; i < now.length; i++) this.#wake(now[i], 0);
    now.length = 0;
    this.#spare = now;
  }

  #noteQuiet(hadEvents: boolean): void {
    if (hadEvents) this.#quietSince = this.#now;
    else if (this.#now - this.#quietSince > IDLE_AFTER_MS) {
      this.#quietSince = Number.POSITIVE_INFINITY; // once, until events come again
      this.onIdle();
    }
  }
}

/** The epoll fd of THIS thread's runtime loop: only it lists a socket that this thread has just opened. With worker threads
 *  a process has one for each, so counting or "the newest" would guess. */
async function findRuntimeEpoll(): Promise<number> {
  const probe = createServer();
  await new Promise<void>((resolve, reject) => {
    probe.once("error", reject);
    probe.listen(0, "127.0.0.1", () => resolve());
  });
  const address = probe.address();
  const port = address !== null && typeof address === "object" ? address.port : 0;
  try {
    const probeFd = findListenerFd(port);
    const listed = new RegExp(`^tfd: +${probeFd} `, "m");
    for (const name of readdirSync("/proc/self/fd")) {
      if (
        readLink(name) === "anon_inode:[eventpoll]" &&
        listed.test(readText(`/proc/self/fdinfo/${name}`))
      ) {
        return Number(name);
      }
    }
  } finally {
    await new Promise<void>((resolve) => probe.close(() => resolve()));
  }
  throw new Error(
    "found no epoll fd of the runtime on this thread: /proc must be mounted and readable",
  );
}

/** fd of the socket of ours that listens on a port of 127.0.0.1 (node:net does not tell it). */
function findListenerFd(port: number): number {
  const wanted = `0100007F:${port.toString(16).toUpperCase().padStart(4, "0")}`;
  const line = readText("/proc/self/net/tcp")
    .split("\n")
    .find((row) => row.trim().split(/\s+/)[1] === wanted);
  const inode = line?.trim().split(/\s+/)[9];
  const fd = readdirSync("/proc/self/fd").find((name) => readLink(name) === `socket:[${inode}]`);
  if (fd === undefined) throw new Error("found no fd of the probe socket in /proc/self/fd");
  return Number(fd);
}

function readLink(name: string): string {
  try {
    return readlinkSync(`/proc/self/fd/${name}`);
  } catch {
    return ""; // the directory's own fd is gone by now
  }
}

function readText(path: string): string {
  try {
    return readFileSync(path, "latin1");
  } catch {
    return "";
  }
}
