// Starts agent/thread/worker.ts or compiler.ts as a thread, from source and from inside the executable alike.
import { isBun } from "./runtime.ts";

export interface ThreadPort<In, Out> {
  send(message: Out): void;
  /** onExit follows, once none of its code runs any more. */
  end(reason: string): void;
  /** After end(), onExit comes no sooner than this. */
  readonly exitDelayMs?: number;
  stop(): void;
  readonly events: { onMessage(message: In): void; onExit(reason: string): void };
}

/** In an executable or a bundle the thread's file is an entry point of its own, found beside the bundle's root, where this file is. */
function workerUrl(name: "worker" | "compiler" = "worker"): URL {
  const here = import.meta.url;
  return here.endsWith(".ts")
    ? new URL(`../../thread/${name}.ts`, here)
    : new URL(`./agent/thread/${name}.js`, here);
}

/** Deno tells of no thread's end. One that threw runs no more code by then; one that was told to end while it ran has been seen to go
 *  on for six seconds. */
const DENO_ENDS_WITHIN_MS = 8_000;

/** A worker that can run a Loop. Deno's scheduler (tokio) queues a task that another thread woke, such as the receiver of a message. While
 *  setImmediate keeps it busy, it reads that queue only every 31st turn, and our loop may sleep before then. The variable makes it read
 *  the queue at every turn. Deno reads the variable when a thread starts. */
export function newWorker(url: URL): Worker {
  if (!isBun && process.env[QUEUE_INTERVAL] !== "1") process.env[QUEUE_INTERVAL] = "1";
  return new Worker(url, { type: "module" });
}
const QUEUE_INTERVAL = "DENO_TOKIO_GLOBAL_QUEUE_INTERVAL";

let prepared: Worker | undefined;

/** A thread loads its code while this one goes on with its own: the next startThread() takes it. To be called once. */
export function prepareThread(): void {
  const worker = newWorker(workerUrl());
  prepared = worker;
  // It could not even load: startThread() makes another one, and tells how that ends.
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
    if (!isBun) ended();
  };
  // Only then is it certain that none of its code runs any more.
  worker.addEventListener("close", ended);
  return {
    events,
    send: (message) => worker.postMessage(message),
    end: (reason) => {
      failure ??= reason;
      worker.terminate();
      if (!isBun) setTimeout(ended, DENO_ENDS_WITHIN_MS).unref();
    },
    exitDelayMs: isBun ? 0 : DENO_ENDS_WITHIN_MS,
    stop: () => {
      hasEnded = true;
      worker.terminate();
    },
  };
}

/** The runtime's message begins with an excerpt of the code, which in an executable is a page of it. */
function reasonIn(message: string): string {
  const at = message.lastIndexOf("\nerror: ");
  return (at < 0 ? message : message.slice(at + 1)).trim();
}
