// The globals and built-in modules that the product sees. Each acts for the running thread.
import realOs from "node:os";
import realZlib from "node:zlib";
import { UdpSocket } from "#test/simulation/world/kernel/datagrams.ts";
import { systemError } from "#test/simulation/world/kernel/open-file.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import { acceptOn, Connection, type Handlers, type TlsOptions, watch } from "./connection.ts";
import { crypto, webCrypto } from "./crypto.ts";
import { fs, fsPromises, UMASK } from "./fs.ts";
import { http, https, net, tls } from "./net.ts";
import { DatabaseSync } from "./sqlite.ts";
import { spawn, Worker, workerScopes } from "./workers.ts";

const ignore = (): void => {};

const timerWith =
  (repeats: boolean) =>
  (task: (...args: unknown[]) => void, ms = 0, ...args: unknown[]) => {
    const thread = current();
    const start = () =>
      thread.after(ms >= 1 && ms < 2 ** 31 ? ms : 1, () => {
        if (repeats) timer = start();
        task(...args);
      });
    let timer = start();
    let isCleared = false;
    const timeout = {
      cancel() {
        isCleared = true;
        timer.cancel();
      },
      ref: () => timeout,
      unref: () => timeout,
      refresh() {
        timer.cancel();
        if (!isCleared) timer = start();
      },
    };
    return timeout;
  };
const clearTimer = (timer?: { cancel(): void }) => timer?.cancel();

const zlibCall =
  (call: (input: Buffer, options?: object) => Buffer) =>
  (input: Buffer, ...rest: unknown[]) => {
    const done = rest.pop() as (error: unknown, output?: Buffer) => void;
    current().post(() =>
      Promise.try(call, input, rest[0] as object).then((output) => done(null, output), done),
    );
  };

/** Modules that are missing here and in PURE_MODULES are empty, so that no real I/O happens. */
const MODULES: Readonly<Record<string, object>> = {
  ...{ crypto, fs, http, https, net, tls },
  "fs/promises": fsPromises,
  sqlite: { DatabaseSync },
  "bun:jsc": { edenGC: () => {} },
  child_process: { spawn },
  zlib: { ...realZlib, gzip: zlibCall(realZlib.gzipSync), gunzip: zlibCall(realZlib.gunzipSync) },
  "timers/promises": {
    setTimeout: (ms: number) => current().sleep(ms),
    setImmediate: () => current().sleep(0),
  },
  http2: { Http2ServerRequest: class {}, constants: {} },
  os: {
    constants: realOs.constants,
    availableParallelism: () => 2,
    loadavg: () => [0, 0, 0],
    homedir: () => "/root",
    hostname: () => current().machine.name,
    networkInterfaces() {
      const { address, isLinkUp } = current().machine;
      const lo = [{ address: "127.0.0.1", cidr: "127.0.0.1/8", family: "IPv4", internal: true }];
      const eth0 = [{ address, cidr: `${address}/16`, family: "IPv4", internal: false }];
      return isLinkUp ? { lo, eth0 } : { lo };
    },
  },
  get process() {
    return simulatedProcess;
  },
};
export const PURE_MODULES =
  /^(assert|async_hooks|buffer|events|module|path|querystring|readline|stream|url|util)\b/;

function getBuiltinModule(id: string): unknown {
  const name = id.replace("node:", "");
  return PURE_MODULES.test(name) ? process.getBuiltinModule(name) : (MODULES[name] ?? {});
}

const standardStream = (fd: number) => ({
  on: ignore,
  end: (done: () => void) => done(),
  write(text: string | Uint8Array): boolean {
    current().process.options.output(Buffer.from(text).toString(), fd);
    return true;
  },
});
const ownUid = () => current().process.options.uid;
const RSS_BYTES = 50 << 20;

const simulatedProcess = {
  arch: process.arch,
  platform: process.platform,
  version: process.version,
  versions: process.versions,
  nextTick: process.nextTick,
  getBuiltinModule,
  stdin: {},
  stdout: standardStream(1),
  stderr: standardStream(2),
  getuid: ownUid,
  geteuid: ownUid,
  getgid: ownUid,
  umask: () => UMASK,
  cwd: () => "/",
  cpuUsage: () => ({ user: 0, system: 0 }),
  memoryUsage: Object.assign(() => ({ rss: RSS_BYTES, heapUsed: RSS_BYTES }), {
    rss: () => RSS_BYTES,
  }),
  on: (event: string, listener: () => void) => current().process.on(event, listener),
  once: (event: string, listener: () => void) => current().process.once(event, listener),
  off: (event: string, listener: () => void) => current().process.off(event, listener),
  exit: (code: number) => current().process.exit(code),
  kill(pid: number, signal: string | 0): true {
    const target = current().machine.processes.get(pid);
    if (target === undefined) throw systemError("ESRCH", "kill");
    if (signal !== 0) target.kill(signal);
    return true;
  },
  get pid() {
    return current().process.pid;
  },
  get env() {
    return current().process.env;
  },
  get execPath() {
    return current().process.options.argv[0];
  },
  get argv() {
    return ["bun", ...current().process.options.argv];
  },
};

interface SocketOptions {
  readonly fd: number;
  readonly data?: unknown;
  readonly tls: TlsOptions;
  readonly socket: Handlers;
}

/** Opens a UDP socket in the running thread. Throws if the port is in use. */
export function openUdp(
  address: string,
  port: number,
  onDatagram: (bytes: Buffer, port: number, address: string) => void,
) {
  const { process } = current();
  const socket = new UdpSocket(process.machine, ownUid());
  const result = socket.bind({ address, port });
  if (result < 0) throw systemError(result, `bind ${port}`);
  const fd = process.open(socket);
  watch(socket, () => {
    for (let one = socket.receive(65_536); typeof one === "object"; one = socket.receive(65_536))
      onDatagram(one.bytes, one.from?.port ?? 0, one.from?.address ?? "");
  });
  return {
    send: (bytes: Uint8Array, port: number, address: string) =>
      socket.send({ bytes: Buffer.from(bytes), to: { address, port } }) >= 0,
    close: () => void (socket.isReferenced && process.close(fd)),
  };
}

const simulatedBun = {
  gc: ignore,
  shrink: ignore,
  unsafe: { setJITPolicy: ignore },
  listen: ({ fd, tls, socket }: SocketOptions) => ({
    stop: acceptOn(fd, (accepted) =>
      new Connection(accepted, socket, { ...tls, isServer: true }).onReady(),
    ),
  }),
  connect: async ({ fd, data, tls, socket }: SocketOptions) =>
    Object.assign(new Connection(fd, socket, tls), { data }),
  udpSocket: async (options: {
    hostname: string;
    port: number;
    socket: { data(...args: unknown[]): void };
  }) =>
    openUdp(options.hostname, options.port, (bytes, ...from) =>
      options.socket.data(undefined, new Uint8Array(bytes), ...from),
    ),
};

const wallMs = (): number => Math.floor(current().machine.wallMs);
function SimulatedDate(...args: [] | [number]): Date {
  return args.length === 0 ? new Date(wallMs()) : new Date(...args);
}

/** By the expression that bundle.ts replaces. */
export const GLOBALS = {
  process: simulatedProcess,
  "globalThis.Bun": simulatedBun,
  crypto: webCrypto,
  "globalThis.crypto": webCrypto,
  "global.crypto": webCrypto,
  Date: Object.assign(SimulatedDate, {
    prototype: Date.prototype,
    now: wallMs,
    parse: Date.parse,
    UTC: Date.UTC,
  }),
  "performance.now": () => current().readClockMs() - current().process.startedMs,
  "Math.random": () => current().process.random.unit(),
  setTimeout: timerWith(false),
  setInterval: timerWith(true),
  setImmediate: (task: (...args: unknown[]) => void, ...args: unknown[]) =>
    current().post(() => task(...args)),
  clearTimeout: clearTimer,
  clearInterval: clearTimer,
  "AbortSignal.timeout"(ms: number): AbortSignal {
    const controller = new AbortController();
    current().after(ms, () => controller.abort(new DOMException("timed out", "TimeoutError")));
    return controller.signal;
  },
  "WebAssembly.compile": (bytes: Uint8Array<ArrayBuffer>) =>
    current().machine.scheduler.waitForNative(WebAssembly.compile(bytes)),
  fetch: () => Promise.reject(new Error("the simulation has no fetch()")),
  Worker,
  // The agent's loop listens only to yield for a message, and here it always yields.
  addEventListener: ignore,
  removeEventListener: ignore,
  get self() {
    return workerScopes.get(current());
  },
};
