// A process on a lab host that runs functions sent to it, one JSON line each, concurrently. It runs
// under Node, so that both ends of a connection through the mesh use an independent implementation.
import { createSocket, type Socket as UdpSocket } from "node:dgram";
import { createServer as createHttpServer } from "node:http";
import { connect, createServer, type Socket } from "node:net";
import { createInterface } from "node:readline";
import { connect as connectTls } from "node:tls";
import { decode, encode } from "dns-packet";
import { stackOf } from "#agent/base/errors.ts";

export interface Conversation {
  /** Latin-1. */
  readonly text: string;
  /** Other errors, such as a failed name lookup, appear with their code. */
  readonly how: "end" | "reset" | "timeout" | "enough" | "refused" | `error ${string}`;
  readonly ms: number;
}

export interface ConverseOptions {
  readonly port: number;
  readonly host: string;
  readonly send?: string;
  /** Half-close after sending. */
  readonly ends?: boolean;
  /** Stop reading once the received text matches this regular expression. */
  readonly until?: string;
  readonly withinMs?: number;
}

/** Connects, sends, and reads until `until` matches, the peer closes, or the timeout expires. */
function converse(options: ConverseOptions): Promise<Conversation> {
  const { host, port, send = "", ends = false, until, withinMs = 5_000 } = options;
  const startedMs = performance.now();
  const enough = until === undefined ? undefined : new RegExp(until, "s");
  return new Promise((resolve) => {
    let text = "";
    // By default Node abandons a name's first address after 250 ms, and later reports ETIMEDOUT for it.
    const socket = connect({
      host,
      port,
      allowHalfOpen: true,
      autoSelectFamilyAttemptTimeout: withinMs,
    });
    const over = (how: Conversation["how"]): void => {
      clearTimeout(timer);
      socket.destroy();
      resolve({ text, how, ms: performance.now() - startedMs });
    };
    const timer = setTimeout(() => over("timeout"), withinMs);
    socket.setNoDelay(true);
    socket.on("connect", () => {
      if (send !== "") socket.write(Buffer.from(send, "latin1"));
      if (ends) socket.end();
    });
    socket.on("data", (bytes) => {
      text += bytes.toString("latin1");
      if (enough?.test(text)) over("enough");
    });
    socket.on("end", () => over("end"));
    socket.on("error", ({ code }: NodeJS.ErrnoException) => {
      if (code === "ECONNREFUSED") over("refused");
      else over(code === "ECONNRESET" || code === "EPIPE" ? "reset" : `error ${code}`);
    });
  });
}

const udpSockets = new Map<string, UdpSocket>();
let lastQueryId = 0;

/**
 * Queries a name's IPv4 address. `socketName` names a socket to keep and reuse. Returns the
 * address, `none`, `timeout` or an error message.
 */
function query(
  server: string,
  name: string,
  socketName?: string,
  withinMs = 1_000,
): Promise<string> {
  lastQueryId = (lastQueryId + 1) % 65_536;
  const id = lastQueryId;
  const socket = udpSockets.get(socketName ?? "") ?? createSocket("udp4");
  if (socketName !== undefined && !udpSockets.has(socketName)) {
    socket.on("error", () => {}); // Errors can also arrive between two queries.
    udpSockets.set(socketName, socket);
  }
  return new Promise((resolve) => {
    const over = (result: string): void => {
      clearTimeout(timer);
      socket.off("message", read);
      socket.off("error", failed);
      if (socketName === undefined) socket.close();
      resolve(result);
    };
    const read = (bytes: Buffer): void => {
      const reply = decode(bytes);
      if (reply.id !== id) return;
      const found = reply.answers?.find((one) => one.type === "A");
      over(found?.type === "A" ? found.data : "none");
    };
    const failed = (error: Error): void => over(error.message);
    const timer = setTimeout(() => over("timeout"), withinMs);
    socket.on("message", read);
    socket.on("error", failed);
    socket.send(
      encode({ type: "query", id, flags: 0x100, questions: [{ type: "A", name }] }),
      53,
      server,
    );
  });
}

/** The DNS records of a name in kit.names. */
export interface NameRecords {
  readonly addresses: readonly string[];
  readonly ttl: number;
  /** The resolver responds with SERVFAIL instead. */
  readonly fails?: boolean;
}

/**
 * Starts a DNS resolver. Names in kit.names get their current records, names under example.org get
 * one address, and all others NXDOMAIN. Counts queries by name and type.
 */
function serveNames(address: string, data: string): Promise<void> {
  const socket = createSocket("udp4");
  socket.on("message", (bytes, from) => {
    if (bytes.length === 0) return; // an agent's self-test, while its routing rules are repaired
    const { id = 0, questions = [] } = decode(bytes);
    const [question] = questions;
    const name = question?.name.toLowerCase() ?? "";
    const countKey = `${name} ${question?.type}`;
    kit.counts.set(countKey, (kit.counts.get(countKey) ?? 0) + 1);
    const known =
      kit.names.get(name) ??
      (name.endsWith("example.org") ? { addresses: [data], ttl: 1 } : undefined);
    const answers = (known?.addresses ?? []).flatMap((one) => {
      const type = one.includes(":") ? ("AAAA" as const) : ("A" as const);
      return type === question?.type ? [{ type, name, ttl: known?.ttl ?? 0, data: one }] : [];
    });
    const flags = known === undefined ? 3 : known.fails === true ? 2 : 0;
    const reply = { type: "response", id, flags, questions, answers } as const;
    socket.send(encode(flags === 2 ? { ...reply, answers: [] } : reply), from.port, from.address);
  });
  return new Promise((resolve) => socket.bind(53, address, () => resolve()));
}

/**
 * Echoes each datagram, over IPv4 and IPv6. Counts datagrams by source, and records the text of
 * short ones.
 */
async function echoDatagrams(port: number): Promise<void> {
  const socket = createSocket("udp6");
  socket.on("message", (bytes, from) => {
    const source = `${from.address} ${from.port}`;
    kit.counts.set(source, (kit.counts.get(source) ?? 0) + 1);
    if (kit.sources.at(-1) !== source) kit.sources.push(source);
    if (bytes.length < 200) kit.texts.push(bytes.toString());
    socket.send(bytes, from.port, from.address);
  });
  await new Promise<void>((resolve) => socket.bind(port, "::", () => resolve()));
}

/**
 * Echoes as DTLS and QUIC servers do. A client's first datagram opens a connected socket on the
 * same port, which receives that client's later datagrams. Counts datagrams by receiving socket.
 */
async function serveSessions(port: number): Promise<void> {
  const listen = (socket: UdpSocket, name: string, reply: (bytes: Buffer) => void): void => {
    socket.on("error", (error) => kit.texts.push(error.message));
    socket.on("message", (bytes) => {
      kit.counts.set(name, (kit.counts.get(name) ?? 0) + 1);
      reply(bytes);
    });
  };
  const listener = createSocket({ type: "udp6", reuseAddr: true });
  listener.on("message", (first, from) => {
    const session = createSocket({ type: "udp6", reuseAddr: true });
    listen(session, "session", (bytes) => session.send(bytes));
    session.bind(port, "::", () =>
      session.connect(from.port, from.address, () => session.send(first)),
    );
  });
  listen(listener, "listener", () => {});
  await new Promise<void>((resolve) => listener.bind(port, "::", () => resolve()));
}

/** Records each datagram's text, and replies with "heard " and that text. */
async function hearDatagrams(port: number): Promise<void> {
  const socket = createSocket("udp6");
  socket.on("message", (bytes, from) => {
    kit.texts.push(bytes.toString());
    socket.send(`heard ${bytes}`, from.port, from.address);
  });
  await new Promise<void>((resolve) => socket.bind(port, "::", () => resolve()));
}

/** Sends one datagram; true if "heard " and its text came back in time. */
function ask(host: string, port: number, text: string, withinMs: number): Promise<boolean> {
  const socket = createSocket(host.includes(":") ? "udp6" : "udp4");
  return new Promise((resolve) => {
    const over = (isEchoed: boolean): void => {
      clearTimeout(timer);
      socket.removeAllListeners();
      socket.on("error", () => {});
      socket.close();
      resolve(isEchoed);
    };
    const timer = setTimeout(() => over(false), withinMs);
    socket.on("message", (bytes) => over(bytes.toString() === `heard ${text}`));
    socket.on("error", () => over(false));
    socket.send(text, port, host);
  });
}

export interface DatagramsOptions {
  readonly host: string;
  readonly port: number;
  /** Payload sizes. Each payload is filled with a byte derived from its size. */
  readonly sizes: readonly number[];
  /** Names a socket to keep and reuse. */
  readonly socket?: string;
  readonly withinMs?: number;
  /** Pause between two datagrams. */
  readonly gapMs?: number;
}

/**
 * Sends the datagrams in order, and waits for as many replies or the timeout. Returns each reply's
 * length in order of arrival, or a description of its fault.
 */
async function datagrams(options: DatagramsOptions): Promise<(number | string)[]> {
  const { host, port, sizes, socket: name, withinMs = 2_000, gapMs = 0 } = options;
  const fillingOf = (length: number): number => (length * 7 + 1) & 255;
  const socket = udpSockets.get(name ?? "") ?? createSocket(host.includes(":") ? "udp6" : "udp4");
  if (name !== undefined) udpSockets.set(name, socket);
  const replies: (number | string)[] = [];
  let resolve: () => void = () => {};
  const promise = new Promise<void>((done) => {
    resolve = done;
  });
  const read = (bytes: Buffer, from: { address: string; port: number }): void => {
    const isWhole = bytes.every((byte) => byte === fillingOf(bytes.length));
    if (from.address !== host || from.port !== port)
      replies.push(`${bytes.length} from ${from.address}:${from.port}`);
    else replies.push(isWhole ? bytes.length : `${bytes.length} altered`);
    if (replies.length >= sizes.length) resolve();
  };
  socket.on("message", read);
  socket.on("error", (error) => replies.push(error.message));
  const timer = setTimeout(resolve, withinMs);
  for (const size of sizes) {
    socket.send(Buffer.alloc(size, fillingOf(size)), port, host);
    if (gapMs > 0) await new Promise((done) => setTimeout(done, gapMs));
  }
  await promise;
  clearTimeout(timer);
  socket.removeAllListeners();
  if (name === undefined) socket.close();
  else socket.on("error", () => {}); // Errors can also arrive between two calls.
  return replies;
}

const kit = {
  connect,
  connectTls,
  createServer,
  createHttpServer,
  createSocket,
  converse,
  query,
  serveNames,
  echoDatagrams,
  hearDatagrams,
  serveSessions,
  ask,
  datagrams,
  /** State that persists between functions. */
  sockets: new Map<string, Socket>(),
  counts: new Map<string, number>(),
  names: new Map<string, NameRecords>(),
  texts: [] as string[],
  /** The sources of echoed datagrams, without immediate repeats. */
  sources: [] as string[],
  sleep: (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms)),
};
export type Kit = typeof kit;

createInterface({ input: process.stdin }).on("line", async (line) => {
  const { id, source, args } = JSON.parse(line) as { id: number; source: string; args: unknown[] };
  const respond = (reply: object): void => {
    process.stdout.write(`${JSON.stringify({ id, ...reply })}\n`);
  };
  try {
    const work = new Function(`return (${source})`)() as (k: Kit, ...a: unknown[]) => unknown;
    respond({ value: (await work(kit, ...args)) ?? null });
  } catch (error) {
    respond({ error: stackOf(error) });
  }
});
// A connection can fail while it has no error listener. Its next use detects the failure.
process.on("uncaughtException", (error) => console.error("remote:", error.message));
