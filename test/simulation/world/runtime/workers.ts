// Web Workers and child processes, as simulated threads and processes.
import { EventEmitter } from "node:events";
import { PassThrough } from "node:stream";
import { type OpenFile, systemError } from "#test/simulation/world/kernel/open-file.ts";
import { current, Thread } from "#test/simulation/world/kernel/process.ts";

/** The product's entry points, by the base name of their file. bundle.ts fills it. */
export const entryPoints: Record<string, () => unknown> = {};

/** Like structuredClone(), which in Bun copies a SharedArrayBuffer within one thread. */
function clone(value: unknown, seen = new Map<unknown, unknown>()): unknown {
  if (typeof value === "function") throw new Error("a message contains a function");
  if (typeof value !== "object" || value === null) return value;
  const buffer = ArrayBuffer.isView(value) ? value.buffer : value;
  if (buffer instanceof SharedArrayBuffer || value instanceof WebAssembly.Module) return value;
  if (buffer instanceof ArrayBuffer || value instanceof RegExp) return structuredClone(value);
  return seen.getOrInsertComputed(value, () => {
    if (Array.isArray(value)) return value.map((one) => clone(one, seen));
    if (value instanceof Set) return new Set(clone([...value], seen) as []);
    if (value instanceof Map) return new Map(clone([...value], seen) as []);
    return Object.fromEntries(Object.entries(value).map(([key, one]) => [key, clone(one, seen)]));
  });
}

class Port extends EventEmitter {
  onmessage: ((event: { data: unknown }) => void) | undefined;
  readonly thread: Thread;
  peer: Port = this;
  /** The first message that it received. */
  first: unknown;
  onerror: ((event: object) => void) | undefined;
  readonly addEventListener = this.on;

  constructor(thread: Thread) {
    super();
    this.thread = thread;
  }

  postMessage(message: unknown): void {
    const { peer } = this;
    const data = clone(message);
    peer.first ??= data;
    peer.thread.post(() => peer.onmessage?.({ data }));
  }
}

/** Each worker's `self`. */
export const workerScopes = new WeakMap<Thread, Port>();

export class Worker extends Port {
  constructor(url: URL) {
    super(current());
    const thread = new Thread(current().process);
    this.peer = Object.assign(new Port(thread), { peer: this });
    workerScopes.set(thread, this.peer);
    thread.post(() => entryPoints[url.pathname.replace(/.*\/|\.js$/g, "")]?.());
  }

  terminate(): void {
    this.peer.thread.end();
    this.thread.post(() => this.emit("close"));
  }
}

/** Ends a worker as an uncaught error does. */
export function crashWorker(thread: Thread): void {
  const worker = workerScopes.get(thread)?.peer;
  thread.end();
  worker?.thread.post(() => worker.onerror?.({ message: "error: injected", preventDefault() {} }));
}

/** The time from exec to a program's first line. */
const EXEC_MS = [20, 200] as const;

export function runMeshctl(): void {
  const thread = current();
  thread.after(thread.machine.scheduler.between(...EXEC_MS), () => entryPoints["meshctl"]?.());
}

/** meshctl is the only installed program. */
export function spawn(
  file: string,
  args: string[],
  options: { env?: NodeJS.ProcessEnv; stdio?: number[] },
) {
  const thread = current();
  const { process, machine } = thread;
  const [stdin, stdout, stderr] = [new PassThrough(), new PassThrough(), new PassThrough()];
  const child = Object.assign(new EventEmitter(), {
    spawnfile: file,
    stdin,
    stdout,
    stderr,
    unref() {},
  });
  if (!file.endsWith("/meshctl") || machine.disk.find(file) === undefined) {
    thread.post(() => child.emit("error", systemError("ENOENT", file)));
    return child;
  }
  const { env = process.env, stdio = [] } = options;
  const files = stdio.slice(3).map((fd) => process.files[fd] as OpenFile);
  const started = machine.spawn(
    { ...process.options, argv: [file, ...args], env, files },
    runMeshctl,
  );
  started.once("exit", (status) => thread.post(() => child.emit("close", status)));
  return Object.assign(child, { pid: started.pid, kill: (signal: string) => started.kill(signal) });
}
