// Passes relays to another process by file descriptor passing (SCM_RIGHTS, unix(7)). A batch is one
// message on a unix socket pair: a memfd with the records, followed by the relays' sockets. The
// pair has no name, so only a process that was given one end can read it. Nothing is written to
// disk. An upgrade passes the listeners in the same way (agent/os/process/successor.ts).
import { readdirSync } from "node:fs";
import { NO_BYTES } from "#agent/base/bytes.ts";
import {
  catchUp,
  checkpointOf,
  type MovedRelay,
  type MovedSide,
  mapSockets,
  socketsOf,
} from "#agent/contracts/mesh/relay-state.ts";
import { readLink } from "#agent/io/host-files.ts";
import { moreLibc, readCounters, resetShared, type Scratch } from "#agent/os/loop/shared-socket.ts";
import {
  createMemoryFile,
  memoryFileBytes,
  readMemoryFile,
} from "#agent/os/process/memory-file.ts";
import type { Notifier } from "#agent/os/process/sd-notify.ts";
import { errnoReader, mapArena } from "#agent/os/sys/ffi.ts";
import {
  AF_UNIX,
  EAGAIN,
  EPOLL_CTL_ADD,
  EPOLLET,
  MSG_DONTWAIT,
  MSG_NOSIGNAL,
  openLibc,
  SCM_RIGHTS,
  SHUT_RD,
  SOCK_DGRAM,
  SOCK_FLAGS,
  SOL_SOCKET,
} from "#agent/os/sys/libc.ts";
import { endListener } from "./listening-socket.ts";

/** Name of a batch in the service manager's descriptor store. */
export const STORED_RELAYS_NAME = "relays";
/**
 * Version of the record format. A process resets the sockets of a batch with an unknown version.
 */
export const RELAY_BATCH_FORMAT = 1;

/** Descriptors in one message (SCM_MAX_FD). */
export const FDS_MAX = 253;
const SOCK_SEQPACKET = 5;
const MSG_PEEK = 2;
const MSG_CTRUNC = 8;
const MSG_CMSG_CLOEXEC = 0x4000_0000;
// Layout of the scratch memory: msghdr, iovec, the one-byte message, control data.
const IOVEC_AT = 64;
const BYTE_AT = 80;
const CONTROL_AT = 96;
const CONTROL_HEAD_BYTES = 16;
/** The byte of a message whose descriptors are stored batches. In all other messages it is 0. */
const STORED_BATCHES = 1;

type SendOutcome = "sent" | "full" | "failed";

export class FdPassing {
  readonly #libc = openLibc();
  readonly #errno = errnoReader();
  readonly #scratch: Scratch;

  constructor(scratch: Scratch = { arena: mapArena(4_096), at: 0 }) {
    this.#scratch = scratch;
  }

  /** Opens a channel to a successor. Each end detects when the other has exited. */
  openMailbox(): { readonly reader: number; readonly writer: number } | undefined {
    return this.#pair(SOCK_SEQPACKET);
  }

  /**
   * Stores a batch with the service manager. Returns our descriptor of it, for discard(), or
   * undefined on failure.
   */
  store(relays: readonly MovedRelay[], notifier: Pick<Notifier, "notify">): number | undefined {
    const pair = this.#pair(SOCK_DGRAM); // the manager would drop another socket type when its writer closes
    if (pair === undefined) return undefined;
    const isSent = this.send(pair.writer, relays) === "sent";
    this.close(pair.writer);
    if (isSent && notifier.notify(["FDSTORE=1", `FDNAME=${STORED_RELAYS_NAME}`], pair.reader))
      return pair.reader;
    this.close(pair.reader);
    return undefined;
  }

  /** Returns the checkpoints of the parked relays that can have one. */
  checkpoint(relays: readonly MovedRelay[]): MovedRelay[] {
    return relays.flatMap((relay) => checkpointOf(relay, this.#countersOf) ?? []);
  }

  /**
   * Releases the batch's copies of the sockets. The manager sees the shutdown and drops its
   * descriptor.
   */
  discard(fd: number): void {
    this.#libc.recv(fd, this.#address(BYTE_AT), 1, MSG_DONTWAIT);
    endListener(this.#libc, fd);
  }

  /**
   * Returns the relays in the stored batches of a process that has ended, and the number of
   * connections lost because bytes were in flight. It omits those that this process already has. The
   * batches stay in the store, in case this process is killed too.
   */
  recover(fds: readonly number[]): { readonly relays: MovedRelay[]; readonly lost: number } {
    const all = fds.flatMap((fd) => {
      const relays = this.receive(fd, MSG_PEEK);
      return Array.isArray(relays) ? relays : [];
    });
    if (all.length === 0) return { relays: [], lost: 0 };
    const isExact = (relay: MovedRelay): boolean => socketsOf(relay)[0]?.counters === undefined;
    const received = new Set(all.flatMap(socketsOf).map(({ fd }) => `${fd}`));
    const others = readdirSync("/proc/self/fd").filter((fd) => !received.has(fd));
    const seen = new Set(others.map(inodeOf));
    const relays: MovedRelay[] = [];
    let lost = 0;
    // A socket may be in several batches: those of its last owners, and an exact record of a stop.
    for (const relay of [...all.filter(isExact), ...all.filter((one) => !isExact(one))]) {
      const inode = inodeOf(`${socketsOf(relay)[0]?.fd}`);
      const now = seen.has(inode)
        ? "ended"
        : isExact(relay)
          ? relay
          : catchUp(relay, this.#countersOf);
      seen.add(inode);
      if (now === "ended") this.release(relay);
      else if (now === "bytes_lost") {
        this.reset(relay);
        lost++;
      } else relays.push(now);
    }
    return { relays, lost };
  }

  readonly #countersOf = ({ fd }: { readonly fd: number }) => readCounters(this.#scratch, fd);

  /**
   * Sends a batch of at most 252 sockets. Our descriptors stay open. `full` means that the reader
   * is behind.
   */
  send(fd: number, relays: readonly MovedRelay[]): SendOutcome {
    const sockets = relays.flatMap(socketsOf).map((socket) => socket.fd);
    const file = this.createFile(STORED_RELAYS_NAME, piecesOf(relays));
    if (file === undefined) return "failed";
    const outcome = this.sendDescriptors(fd, [file, ...sockets]);
    this.close(file);
    return outcome;
  }

  /** Sends copies of our descriptors of stored batches, which receive() returns as `batches`. */
  sendBatches(fd: number, batches: readonly number[]): void {
    for (let at = 0; at < batches.length; at += FDS_MAX)
      this.sendDescriptors(fd, batches.slice(at, at + FDS_MAX), STORED_BATCHES);
  }

  /** Sends one message with 0 to FDS_MAX descriptors. Their flags do not change. */
  sendDescriptors(fd: number, fds: readonly number[], byte = 0): SendOutcome {
    this.#prepare(fds.length);
    this.#words(BYTE_AT)[0] = byte;
    const head = [CONTROL_HEAD_BYTES + 4 * fds.length, 0, SOL_SOCKET, SCM_RIGHTS];
    this.#words(CONTROL_AT).set([...head, ...fds]);
    const sent = this.#libc.sendmsg(fd, this.#address(0), MSG_DONTWAIT | MSG_NOSIGNAL);
    return sent > 0 ? "sent" : this.#errno() === EAGAIN ? "full" : "failed";
  }

  /** Receives the next batch. An unreadable batch yields no relays, and its sockets are reset. */
  receive(
    fd: number,
    flags = 0,
  ): MovedRelay[] | { readonly batches: readonly number[] } | "empty" | "closed" {
    const message = this.receiveDescriptors(fd, flags);
    if (typeof message === "string") return message;
    if (this.#words(BYTE_AT)[0] === STORED_BATCHES) return { batches: message.fds };
    const [file, ...sockets] = message.fds;
    const relays = file !== undefined && message.isWhole ? parseBatch(file, sockets) : undefined;
    if (file !== undefined) this.close(file);
    if (relays === undefined) for (const socket of sockets) this.#reset(socket);
    return relays ?? [];
  }

  /** Receives one message without waiting. Its descriptors have close-on-exec. */
  receiveDescriptors(
    fd: number,
    flags = 0,
  ): { readonly fds: readonly number[]; readonly isWhole: boolean } | "empty" | "closed" {
    this.#prepare(FDS_MAX);
    const got = this.#libc.recvmsg(fd, this.#address(0), flags | MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
    if (got <= 0) return got < 0 && this.#errno() === EAGAIN ? "empty" : "closed";
    const isWhole = ((this.#words(0)[12] as number) & MSG_CTRUNC) === 0;
    const control = this.#words(CONTROL_AT);
    const count = Math.max(0, ((control[0] as number) - CONTROL_HEAD_BYTES) / 4);
    return { fds: [...control.subarray(4, 4 + count)], isWhole };
  }

  /** Whether the reader of a mailbox is still open. `fd` is the writer's end. */
  hasReader(fd: number): boolean {
    const got = this.#libc.recv(fd, this.#address(BYTE_AT), 1, MSG_DONTWAIT | MSG_PEEK);
    return got < 0 && this.#errno() === EAGAIN;
  }

  /** Makes further sends fail. Queued batches can still be received. */
  refuseMore(fd: number): void {
    this.#libc.shutdown(fd, SHUT_RD);
  }

  /**
   * Registers the relay's sockets in a data thread's epoll set, so that they are closed if that
   * thread dies before adopting them.
   */
  holdIn(epoll: number, relay: MovedRelay): void {
    for (const { fd } of socketsOf(relay)) {
      this.#words(0).set(process.arch === "x64" ? [EPOLLET, fd, 0] : [EPOLLET, 0, fd, 0]);
      this.#libc.epoll_ctl(epoll, EPOLL_CTL_ADD, fd, this.#address(0));
    }
  }

  /** Closes our descriptors of the relay's sockets. */
  release(relay: MovedRelay): void {
    for (const { fd } of socketsOf(relay)) this.close(fd);
  }

  reset(relay: MovedRelay): void {
    for (const { fd } of socketsOf(relay)) this.#reset(fd);
  }

  close(fd: number): void {
    this.#libc.close(fd);
  }

  #reset(fd: number): void {
    resetShared(this.#scratch, fd);
    this.close(fd);
  }

  #pair(type: number): { readonly reader: number; readonly writer: number } | undefined {
    if (moreLibc().socketpair(AF_UNIX, type | SOCK_FLAGS, 0, this.#address(0)) !== 0)
      return undefined;
    const [reader = -1, writer = -1] = this.#words(0);
    return { reader, writer };
  }

  /** As createMemoryFile(). `name` appears in /proc/PID/fd. */
  createFile(name: string, pieces: readonly Uint8Array[]): number | undefined {
    this.#scratch.arena.bytes.set(Buffer.from(`${name}\0`), this.#scratch.at);
    return createMemoryFile(this.#address(0), pieces);
  }

  /** struct msghdr in 64-bit words, low half first: name, namelen, iov, iovlen, control, controllen, flags. */
  #prepare(fds: number): void {
    const { arena, at } = this.#scratch;
    const controlBytes = CONTROL_HEAD_BYTES + 8 * Math.ceil(fds / 2);
    arena.bytes.fill(0, at, at + CONTROL_AT + controlBytes);
    this.#words(IOVEC_AT).set([this.#address(BYTE_AT), 0, 1, 0]);
    const header = [this.#address(IOVEC_AT), 0, 1, 0, this.#address(CONTROL_AT), 0, controlBytes];
    this.#words(0).set(header, 4);
  }

  #address(offset: number): number {
    return this.#scratch.arena.base + this.#scratch.at + offset;
  }
  #words(offset: number): Int32Array {
    return this.#scratch.arena.words.subarray((this.#scratch.at + offset) >> 2);
  }
}

const inodeOf = (fd: string): string | undefined => readLink(`/proc/self/fd/${fd}`);

/**
 * File layout: the length of the JSON text (32 bits), the text, then all buffered bytes. The text
 * has the buffers' lengths.
 */
type WrittenSide = Omit<MovedSide, BufferName> & Record<BufferName, number>;
type BufferName = "unsent" | "unread" | "unacked";
type Written = Omit<MovedRelay, "down" | "up"> & { down: WrittenSide; up: WrittenSide };
const LENGTH_BYTES = 4;

function piecesOf(relays: readonly MovedRelay[]): readonly Uint8Array[] {
  const bytes: Uint8Array[] = [];
  const side = ({ unsent, unread, unacked = NO_BYTES, ...rest }: MovedSide): WrittenSide => {
    bytes.push(unsent, unread, unacked);
    return { ...rest, unsent: unsent.length, unread: unread.length, unacked: unacked.length };
  };
  const written = relays.map(({ slots: _, ...relay }) => ({
    ...relay,
    down: side(relay.down),
    up: side(relay.up),
  }));
  const text = Buffer.from(JSON.stringify({ format: RELAY_BATCH_FORMAT, relays: written }));
  const length = Buffer.alloc(LENGTH_BYTES);
  length.writeUInt32BE(text.length);
  return [length, text, ...bytes.filter((piece) => piece.length > 0)];
}

/**
 * Returns undefined for another format version, or if the bytes or sockets do not match the
 * records.
 */
function parseBatch(file: number, sockets: readonly number[]): MovedRelay[] | undefined {
  const size = memoryFileBytes(file);
  let offset = 0;
  const read = (length: number): Uint8Array => {
    if (offset + length > size) throw new Error("the file is too short");
    const bytes = readMemoryFile(file, offset, length);
    offset += length;
    return bytes;
  };
  const side = (one: WrittenSide): MovedSide => ({
    ...one,
    unsent: read(one.unsent),
    unread: read(one.unread),
    unacked: one.unacked > 0 ? read(one.unacked) : undefined,
  });
  try {
    const text = Buffer.from(read(Buffer.from(read(LENGTH_BYTES)).readUInt32BE())).toString();
    const { format, relays } = JSON.parse(text) as { format: unknown; relays: Written[] };
    if (format !== RELAY_BATCH_FORMAT) return undefined;
    let at = 0;
    const own = relays
      .map((relay) => ({ ...relay, down: side(relay.down), up: side(relay.up) }))
      .map((relay) => mapSockets(relay, (socket) => ({ ...socket, fd: sockets[at++] ?? -1 })));
    return at === sockets.length && offset === size ? own : undefined;
  } catch {
    return undefined; // written by an incompatible agent
  }
}
