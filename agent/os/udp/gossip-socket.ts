// The gossip sockets, on the main thread: UDP datagrams, and TCP streams with one request and one
// response. Stream messages have a 4-byte big-endian length prefix. This file only limits size,
// rate and time; membership/ interprets the bytes.
import { connect, createServer, type Socket } from "node:net";
import { FairSet } from "#agent/base/fair-set.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { networkOf } from "#agent/base/net/ip-text.ts";
import { CannotListen } from "#agent/os/loop/listen-error.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import { type Accepting, acceptInBatches } from "#agent/os/tcp/accept-in-batches.ts";
import { clampMss, listenOn } from "#agent/os/tcp/listening-socket.ts";
import { type MainDatagrams, openMainDatagrams } from "./main-datagrams.ts";

export interface GossipSocketEvents {
  /** `sender` is networkOf() the source address. */
  onDatagram(bytes: Uint8Array, sender: string): void;
  /** Returns the response, or undefined to send none. */
  onRequest(
    bytes: Uint8Array,
    address: string,
  ): Uint8Array | undefined | Promise<Uint8Array | undefined>;
}

export interface GossipSocketConfig {
  readonly port: number;
  readonly hasIpv6: boolean;
  /** The IPv4 address to bind. Default: all addresses. */
  readonly address?: string | undefined;
  /** Maximum size of a request or response on a stream. */
  readonly streamBytesMax: number;
  /** Default DATAGRAMS_PER_SECOND_MAX. */
  readonly datagramsPerSecondMax?: number;
}

/**
 * Maximum concurrent streams in each direction. A further inbound one evicts the oldest of the
 * address that has the most. A further outbound one is not dialled.
 */
const STREAMS_MAX = 64;
/** Maximum lifetime of a stream. */
const STREAM_MS = 3_000;
/** Datagrams processed per second. The rest of a flood is dropped before decryption. */
const DATAGRAMS_PER_SECOND_MAX = 20_000;
/**
 * The fraction of that limit for one address, so that a flood from it leaves capacity for the
 * members.
 */
const ADDRESS_PART = 1 / 10;
/**
 * Rate limit per address, in KiB of stream requests and of their responses, which may be much
 * longer. Encrypting or decrypting 1 KiB takes about 70 us. A full sync of a large pool is 300 KiB
 * each way, every half minute.
 */
const REQUEST_KIB: Budget = { burst: 8_192, refillMs: 20 };

export class GossipSocket {
  readonly #config: GossipSocketConfig;
  readonly #events: GossipSocketEvents;
  /** Set once listening. */
  readonly #udp: { [family in "4" | "6"]?: MainDatagrams } = {};
  readonly #listeners: (NamedDescriptor & Accepting)[] = [];
  readonly #own = new Set<Socket>();
  readonly #others = new FairSet<Socket>(STREAMS_MAX);
  #isClosed = false;
  #second = 0;
  #datagrams = 0;
  /** Datagram counts of the current second, by address. */
  readonly #datagramsOf = new Map<string, number>();
  readonly #requestLimiter = new KeyedRateLimiter(REQUEST_KIB, CLOCK);

  constructor(config: GossipSocketConfig, events: GossipSocketEvents) {
    this.#config = config;
    this.#events = events;
  }

  get listeners(): readonly NamedDescriptor[] {
    return this.#listeners;
  }

  /** See Accepting.restart(). */
  restart(fd: number): void {
    this.#listeners.find((one) => one.fd === fd)?.restart();
  }

  /** Throws CannotListen when the port is taken. */
  async listen(): Promise<void> {
    try {
      await this.#bind("4", this.#config.address ?? "0.0.0.0");
      if (this.#config.hasIpv6) await this.#bind("6", "::");
    } catch (cause) {
      this.close();
      throw cause;
    }
  }

  send(address: string, port: number, bytes: Uint8Array): void {
    const socket = address.includes(":") ? this.#udp["6"] : this.#udp["4"];
    if (this.#isClosed || socket === undefined) return;
    try {
      // A datagram that the kernel does not accept is simply lost.
      socket.send(bytes, port, address);
    } catch {
      // also just lost: no route, or an ICMP error for an earlier datagram
    }
  }

  /**
   * Sends a request over TCP. Calls `onResponse` exactly once and asynchronously, with undefined on
   * failure.
   */
  request(
    address: string,
    port: number,
    payload: Uint8Array,
    onResponse: (bytes: Uint8Array | undefined) => void,
  ): void {
    if (this.#isClosed || this.#own.size >= STREAMS_MAX) {
      queueMicrotask(() => onResponse(undefined));
      return;
    }
    const socket = connect({ host: address, port });
    this.#own.add(socket);
    let isDone = false;
    const end = (bytes: Uint8Array | undefined): void => {
      if (isDone) return;
      isDone = true;
      clearTimeout(timer);
      this.#own.delete(socket);
      socket.destroy();
      onResponse(bytes);
    };
    const timer = setTimeout(() => end(undefined), STREAM_MS);
    socket.on("connect", () => socket.write(framed(payload)));
    socket.on("error", () => end(undefined));
    socket.on("close", () => end(undefined));
    onFrame(socket, this.#config.streamBytesMax, end);
  }

  close(): void {
    this.#isClosed = true;
    for (const socket of Object.values(this.#udp)) socket.close();
    for (const { close } of this.#listeners.splice(0)) close();
    for (const socket of this.#own) socket.destroy();
  }

  async #bind(family: "4" | "6", address: string): Promise<void> {
    const { port } = this.#config;
    const server = createServer((socket) => this.#serve(socket));
    server.on("error", () => undefined);
    try {
      const udp = await openMainDatagrams({ address, port }, (bytes, from) =>
        this.#received(bytes, from),
      );
      this.#udp[family] = udp;
      if (this.#isClosed) return udp.close(); // closed while binding
      // We open this socket ourselves, because Deno ignores ipv6Only and would bind IPv4 too.
      const fd = listenOn(address, port);
      clampMss(fd);
      this.#listeners.push({ name: "gossip", fd, ...acceptInBatches(server, fd) });
    } catch (error) {
      if (error instanceof CannotListen) throw error;
      throw new CannotListen(address, port, (error as { code?: string }).code ?? String(error));
    }
  }

  #received(bytes: Uint8Array, address: string): void {
    const second = Math.floor(performance.now() / 1_000);
    if (second !== this.#second) {
      this.#second = second;
      this.#datagrams = 0;
      this.#datagramsOf.clear();
    }
    const limit = this.#config.datagramsPerSecondMax ?? DATAGRAMS_PER_SECOND_MAX;
    if (this.#isClosed || this.#datagrams >= limit) return;
    const sender = networkOf(address);
    const count = this.#datagramsOf.get(sender) ?? 0;
    if (count >= limit * ADDRESS_PART) return;
    this.#datagramsOf.set(sender, count + 1);
    this.#datagrams++;
    this.#events.onDatagram(bytes, sender);
  }

  #serve(socket: Socket): void {
    const caller = networkOf(socket.remoteAddress ?? "");
    const admission = this.#others.admit(caller, () => true);
    if (typeof admission === "object") admission.evict.destroy();
    this.#others.add(caller, socket);
    const timer = setTimeout(() => socket.destroy(), STREAM_MS);
    socket.on("error", () => socket.destroy());
    socket.on("close", () => {
      clearTimeout(timer);
      this.#others.delete(caller, socket);
    });
    const respond = async (payload: Uint8Array | undefined): Promise<void> => {
      const kib = 1 + Math.floor((payload?.length ?? 0) / 1_024);
      const isAllowed = payload !== undefined && this.#requestLimiter.take(caller, kib) === 0;
      const response = isAllowed
        ? await this.#events.onRequest(payload, socket.remoteAddress ?? "")
        : undefined;
      if (response === undefined) {
        socket.destroy();
        return;
      }
      this.#requestLimiter.charge(caller, Math.floor(response.length / 1_024));
      socket.end(framed(response));
    };
    onFrame(socket, this.#config.streamBytesMax, (payload) => void respond(payload));
  }
}

const CLOCK = { nowMs: () => performance.now() };
const LENGTH_BYTES = 4;

function framed(bytes: Uint8Array): Uint8Array {
  const frame = new Uint8Array(LENGTH_BYTES + bytes.length);
  new DataView(frame.buffer).setUint32(0, bytes.length);
  frame.set(bytes, LENGTH_BYTES);
  return frame;
}

/**
 * Reads one frame and calls back once, with undefined if the data is not a valid frame. Memory
 * grows with the bytes received, not with the announced length.
 */
function onFrame(
  socket: Socket,
  bytesMax: number,
  callback: (frame: Uint8Array | undefined) => void,
): void {
  let parts: Uint8Array[] = [];
  let have = 0;
  let isOver = false;
  const finish = (frame: Uint8Array | undefined): void => {
    isOver = true;
    parts = [];
    callback(frame);
  };
  socket.on("data", (bytes: Uint8Array) => {
    if (isOver) return;
    parts.push(bytes);
    have += bytes.length;
    if (have < LENGTH_BYTES) return;
    const first = parts[0] as Uint8Array;
    if (first.length < LENGTH_BYTES) parts = [Buffer.concat(parts)];
    const head = parts[0] as Uint8Array;
    const length = new DataView(head.buffer, head.byteOffset, head.byteLength).getUint32(0);
    if (length > bytesMax || have > LENGTH_BYTES + length) finish(undefined);
    else if (have === LENGTH_BYTES + length)
      finish(Uint8Array.prototype.slice.call(Buffer.concat(parts), LENGTH_BYTES));
  });
}
