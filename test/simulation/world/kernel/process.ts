// Simulated processes and their threads. All of them share one copy of the product's modules.
import { EventEmitter } from "node:events";
import { SeededRandom, type Timer } from "#agent/base/clock.ts";
import type { Machine } from "./machine.ts";
import { E, type Epoll, type OpenFile } from "./open-file.ts";

let running: Thread | undefined;

/** The thread whose code is running. */
export function current(): Thread {
  if (running === undefined) throw new Error("this code must run in a simulated process");
  return running;
}

interface ThreadLocal {
  get(): unknown;
  set(value: unknown): void;
  initial(): unknown;
}
const threadLocals: ThreadLocal[] = [];

/** Gives each thread its own value of a module's variable, as a real thread has. */
export const declareThreadLocal = (variable: ThreadLocal): void => void threadLocals.push(variable);

export interface ProcessOptions {
  readonly argv: readonly string[];
  readonly uid: number;
  readonly env?: Readonly<Record<string, string | undefined>>;
  /** The descriptors from 3 on. */
  readonly files?: readonly OpenFile[];
  /** Children inherit it. */
  readonly cgroup?: string | undefined;
  /** Receives standard output (1) and standard error (2). */
  output(text: string, fd: number): void;
}

/** Emits the signals that it handles, and `exit` with its code or signal. */
export class Process extends EventEmitter {
  readonly machine: Machine;
  readonly options: ProcessOptions;
  readonly pid: number;
  readonly env: Record<string, string | undefined>;
  readonly random: SeededRandom;
  readonly startedMs: number;
  readonly files: (OpenFile | undefined)[];
  /** Memory that libc's pointers refer to. */
  readonly mappings: Buffer[] = [];
  readonly threads = new Set<Thread>();
  readonly main: Thread;
  isAlive = true;
  /** No thread runs before this time, as after SIGSTOP. */
  pausedUntilMs = 0;

  constructor(machine: Machine, options: ProcessOptions) {
    super();
    this.machine = machine;
    this.options = options;
    this.pid = machine.nextId();
    this.env = { ...options.env };
    this.random = new SeededRandom(machine.scheduler.random.int32());
    this.startedMs = machine.scheduler.nowMs;
    this.files = [...Array(3), ...(options.files ?? []).map((file) => file.retain())];
    this.main = new Thread(this);
    machine.processes.set(this.pid, this);
  }

  /** Returns the lowest free descriptor, which now refers to `file`. */
  open(file: OpenFile): number {
    let fd = 3;
    while (this.files[fd] !== undefined) fd++;
    this.files[fd] = file.retain();
    file.inode ||= this.machine.nextId();
    return fd;
  }

  close(fd: number): number {
    const file = this.files[fd];
    if (file === undefined) return -E.EBADF;
    this.files[fd] = undefined;
    for (const thread of this.threads) thread.descriptors.delete(fd);
    if (file.lockedBy === this.pid) file.lockedBy = undefined;
    file.release();
    return 0;
  }

  kill(signal: string): void {
    if (this.listenerCount(signal) === 0) this.exit(signal);
    else this.main.post(() => this.emit(signal));
  }

  exit(status: number | string): void {
    if (!this.isAlive) return;
    this.isAlive = false;
    for (const thread of this.threads) thread.end();
    for (const fd of this.files.keys()) this.close(fd);
    this.machine.processes.delete(this.pid);
    this.emit("exit", status);
  }
}

/** The time between two tasks of a thread. It varies, so that each seed interleaves threads differently. */
const TASK_MS = [0.01, 0.1] as const;

export class Thread {
  readonly process: Process;
  readonly machine: Machine;
  readonly tid: number;
  readonly timers = new Set<Timer>();
  /** The runtime's own sockets, which close with their thread. */
  readonly descriptors = new Set<number>();
  onEnd = (): void => {};
  errno = 0;
  isAlive = true;
  readonly #tasks: (() => unknown)[] = [];
  readonly #locals: unknown[] = [];
  #isScheduled = false;
  #wait: { readonly epoll: Epoll; readonly timeoutMs: number } | undefined;
  #timeout: Timer | undefined;
  /** The thread's code has taken the time until then. */
  #busyUntilMs = 0;

  constructor(process: Process) {
    this.process = process;
    this.machine = process.machine;
    this.tid = this.machine.nextId();
    process.threads.add(this);
  }

  /** The monotonic time, which includes the time that the running task has taken so far. */
  readClockMs(): number {
    const { scheduler, stepMsMax } = this.machine;
    this.#busyUntilMs = Math.max(this.#busyUntilMs, scheduler.nowMs);
    const isSlow = stepMsMax > 0 && this !== this.process.main;
    if (isSlow) this.#busyUntilMs += stepMsMax * scheduler.random.unit() ** 4;
    return this.#busyUntilMs;
  }

  /** Queues a task of the thread's event loop. */
  post(task: () => unknown): void {
    if (!this.isAlive) return;
    this.#tasks.push(task);
    this.#wake();
  }

  after(ms: number, task: () => unknown): Timer {
    const due = this.machine.scheduler.after(ms, () =>
      this.post(() => this.timers.delete(timer) && task()),
    );
    const timer = {
      cancel: () => {
        this.timers.delete(timer);
        due.cancel();
      },
    };
    this.timers.add(timer);
    return timer;
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.after(ms, resolve));
  }

  /**
   * epoll_wait() cannot block here. It makes the agent's loop yield, and this delays the loop's next
   * task until an event, the timeout or another task arrives.
   */
  waitAfterTask(epoll: Epoll, timeoutMs: number): void {
    this.#wait = { epoll, timeoutMs };
    epoll.watchers.add(this.#wake);
  }

  end(): void {
    this.isAlive = false;
    this.#tasks.length = 0;
    for (const timer of this.timers) timer.cancel();
    for (const fd of this.descriptors) this.process.close(fd);
    this.onEnd();
    this.process.threads.delete(this);
  }

  readonly #wake = (): void => {
    if (this.#isScheduled || this.#tasks.length === 0) return;
    const { scheduler } = this.machine;
    this.#isScheduled = true;
    this.#timeout?.cancel();
    const untilMs = Math.max(this.process.pausedUntilMs, this.#busyUntilMs);
    const pauseMs = Math.max(0, untilMs - scheduler.nowMs);
    scheduler.after(pauseMs + scheduler.between(...TASK_MS), this.#runTask);
  };

  readonly #runTask = (): void => {
    if (!this.isAlive) return;
    if (running !== this) this.#switchTo();
    this.machine.scheduler.settle(this.#afterTask);
    try {
      this.#tasks.shift()?.();
    } catch (error) {
      this.machine.network.observer.onUncaught(error);
    }
  };

  readonly #afterTask = (): void => {
    const wait = this.#wait;
    this.#wait = undefined;
    this.#isScheduled = false;
    if (wait === undefined || this.#tasks.length > 1 || wait.epoll.mayHaveEvents) this.#wake();
    else this.#timeout = this.machine.scheduler.after(wait.timeoutMs, this.#wake);
  };

  #switchTo(): void {
    const before = running;
    running = this;
    for (let i = 0; i < threadLocals.length; i++) {
      const variable = threadLocals[i] as ThreadLocal;
      if (before !== undefined) before.#locals[i] = variable.get();
      variable.set(i < this.#locals.length ? this.#locals[i] : variable.initial());
    }
  }
}
