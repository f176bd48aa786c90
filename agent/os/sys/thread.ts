// Starts agent/thread/main.ts, compiler.ts or blocking.ts as a thread, both from source and inside
// the executable.
import { isBun } from "./runtime.ts";

export interface ThreadPort<In, Out> {
  send(message: Out): void;
  /** Terminates the thread. onExit follows once none of its code is running, which may be never. */
  end(reason: string): void;
  /** False if end() takes effect only when the thread returns to its event loop. */
  readonly isInterruptible: boolean;
  stop(): void;
  readonly events: {
    onMessage(message: In): void;
    onExit(reason: string): void;
    /** The kernel's id of the thread, once known. Under Deno, end() reports no exit without it. */
    tid?(): number | undefined;
  };
}

/**
 * In an executable or bundle, the thread's file is a separate entry point. Its path is relative to
 * the bundle's root, which contains this file.
 */
function workerUrl(name: "main" | "compiler" | "blocking" = "main"): URL {
  const here = import.meta.url;
  return here.endsWith(".ts")
    ? new URL(`../../thread/${name}.ts`, here)
    : new URL(`./agent/thread/${name}.js`, here);
}

const EXIT_POLL_MS = 20;

/**
 * Creates a worker that can run a Loop. Deno's scheduler (tokio) queues a task that another thread
 * woke, such as a message receiver. While setImmediate keeps it busy, it polls that queue only
 * every 31st iteration, and our loop may sleep before then. The variable, read when a thread
 * starts, makes it poll on every iteration.
 */
export function newWorker(url: URL): Worker {
  if (!isBun && process.env[QUEUE_INTERVAL] !== "1") process.env[QUEUE_INTERVAL] = "1";
  return new Worker(url, { type: "module" });
}
const QUEUE_INTERVAL = "DENO_TOKIO_GLOBAL_QUEUE_INTERVAL";

let prepared: Worker | undefined;

/**
 * Starts loading a worker in parallel with this thread, for the next startThread(). Call it once.
 */
export function prepareThread(): void {
  const worker = newWorker(workerUrl());
  prepared = worker;
  // The worker failed to load. startThread() then creates another one and reports its outcome.
  worker.addEventListener("close", () => {
    if (prepared === worker) prepared = undefined;
  });
}

export function startThread<In, Out>(events: ThreadPort<In, Out>["events"]): ThreadPort<In, Out> {
  const worker = prepared ?? newWorker(workerUrl());
  prepared = undefined;
  return portOf(worker, events);
}

export const startCompilerThread = <In, Out>(
  events: ThreadPort<In, Out>["events"],
): ThreadPort<In, Out> => portOf(new Worker(workerUrl("compiler"), { type: "module" }), events);

export const startBlockingThread = <In, Out>(
  events: ThreadPort<In, Out>["events"],
): ThreadPort<In, Out> => portOf(new Worker(workerUrl("blocking"), { type: "module" }), events);

function portOf<In, Out>(
  worker: Worker,
  events: ThreadPort<In, Out>["events"],
): ThreadPort<In, Out> {
  let hasEnded = false;
  let failure: string | undefined;
  const ended = (): void => {
    if (!hasEnded) events.onExit(failure ?? "the thread ended");
    hasEnded = true;
  };
  worker.onmessage = (event: MessageEvent) => events.onMessage(event.data as In);
  worker.onerror = (event: ErrorEvent) => {
    event.preventDefault();
    failure ??= reasonIn(event.message);
    worker.terminate();
    if (isBun) return;
    // Deno is still closing its own descriptors, whose numbers other threads may reuse.
    const tid = events.tid?.();
    if (tid === undefined) ended();
    else pollExit(tid, ended);
  };
  // Only this event guarantees that none of the thread's code is still running.
  worker.addEventListener("close", ended);
  return {
    events,
    send: (message) => worker.postMessage(message),
    end: (reason) => {
      failure ??= reason;
      worker.terminate();
      const tid = events.tid?.();
      if (!isBun && tid !== undefined) pollExit(tid, ended);
    },
    isInterruptible: isBun,
    stop: () => {
      hasEnded = true;
      worker.terminate();
    },
  };
}

/** Deno does not report a thread's exit, so this asks the kernel. */
function pollExit(tid: number, onExit: () => void): void {
  // A static import would delay prepareThread() under Bun.
  const { existsSync } = process.getBuiltinModule("node:fs");
  const poll = (): void =>
    existsSync(`/proc/self/task/${tid}`) ? pollExit(tid, onExit) : onExit();
  setTimeout(poll, EXIT_POLL_MS).unref();
}

/**
 * Strips the code excerpt that starts the runtime's message. In an executable it is a page long.
 */
function reasonIn(message: string): string {
  const at = message.lastIndexOf("\nerror: ");
  return (at < 0 ? message : message.slice(at + 1)).trim();
}
