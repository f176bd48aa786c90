// Detects path MTU black holes (RFC 2923 2.1) from the TLS handshakes that they stall
// (docs/design/mesh-protocol.md). Linux cannot lower the MSS of an open connection, so the dial is
// repeated with a small one.
//
//   watching --a lost segment blocks it for STALL_MS--> comparing --only the second dial opens--> confirmed
//
// A busy peer is never suspected, because its kernel acknowledges every segment. After random loss
// or an outage the first connection recovers too, and nothing is reported or remembered.
import { BLACK_HOLE_MS, SMALL_MSS } from "#agent/contracts/mesh/small-mss.ts";
import { ARGUMENTS_AT, type Loop } from "#agent/os/loop/loop.ts";
import { unreadBytes } from "#agent/os/loop/shared-socket.ts";
import { SOL_SOCKET } from "#agent/os/sys/libc.ts";
import { readTcpInfo } from "./tcp-info.ts";

const POLL_MS = 250;
/** Covers two retransmissions on a fast path. Four round trips are added. */
const STALL_MS = 700;

const SO_MEMINFO = 55;
const LENGTH_AT = ARGUMENTS_AT + 64;
const VALUE_AT = ARGUMENTS_AT + 128;

interface Handshake {
  /** True once it has succeeded, and until the connection closes. */
  readonly isOpen: boolean;
  readonly isGone: boolean;
  reset(): void;
}

interface Watched {
  readonly address: string;
  readonly fd: number;
  readonly handshake: Handshake;
  /**
   * Restarts `handshake` on a new socket, and calls `onOpen` if that succeeds. Returns the new owner
   * of `fd`.
   */
  redial(onOpen: (fd: number) => void): Handshake;
}

/** The black holes that one thread has found, by peer address. */
export class BlackHoles {
  onConfirmed: (address: string) => void = () => {};
  readonly #loop: Loop;
  /** Bounded by the snapshot's endpoints, because only dialled addresses enter. */
  readonly #confirmed = new Set<string>();
  readonly #comparing = new Set<string>();

  constructor(loop: Loop) {
    this.#loop = loop;
  }

  /** The TCP_MAXSEG for a new connection. Undefined leaves it to the kernel. */
  mssFor(address: string): number | undefined {
    return this.#confirmed.has(address) || this.#comparing.has(address) ? SMALL_MSS : undefined;
  }

  /** Watches a handshake with full-sized segments. One that ends within POLL_MS costs only a timer. */
  watch(watched: Watched): void {
    const loop = this.#loop;
    let sinceMs = loop.nowMs();
    let before: number | undefined;
    const poll = (): void => {
      if (watched.handshake.isOpen || watched.handshake.isGone) return;
      const { bytes, isBlocked, rttMs } = readProgress(loop, watched.fd);
      if (bytes !== (before ?? bytes)) sinceMs = loop.nowMs();
      before = bytes;
      if (isBlocked && loop.nowMs() - sinceMs >= STALL_MS + 4 * rttMs)
        this.#compare(watched, bytes, sinceMs);
      else loop.wheel.after(POLL_MS, poll);
    };
    loop.wheel.after(POLL_MS, poll);
  }

  /** Confirms if the second dial opens without loss, and the first connection stays stalled. */
  #compare({ address, fd, redial }: Watched, bytes: number, sinceMs: number): void {
    if (this.mssFor(address) !== undefined) {
      redial(() => {}).reset();
      return;
    }
    const loop = this.#loop;
    let conditionsLeft = 2;
    const onConditionMet = (): void => {
      if (--conditionsLeft === 0) this.#confirm(address);
    };
    this.#comparing.add(address);
    const first = redial((second) => {
      if (!readProgress(loop, second).hasRetransmitted) onConditionMet();
    });
    // TCP's backoff doubles, so the first connection retransmits again within this time.
    loop.wheel.after(loop.nowMs() - sinceMs + STALL_MS, () => {
      this.#comparing.delete(address);
      if (!first.isGone && readProgress(loop, fd).bytes === bytes) onConditionMet();
      first.reset();
    });
  }

  #confirm(address: string): void {
    this.#confirmed.add(address);
    this.#loop.wheel.after(BLACK_HOLE_MS, () => this.#confirmed.delete(address));
    this.onConfirmed(address);
  }
}

/** `bytes` changes with any progress. `isBlocked`: a segment is missing in either direction. */
function readProgress(loop: Loop, fd: number) {
  const info = readTcpInfo(loop, fd);
  if (info?.isEstablished !== true)
    return { bytes: 0, rttMs: 0, isBlocked: false, hasRetransmitted: true };
  return {
    bytes: info.progressBytes,
    hasRetransmitted: info.totalRetransmits !== 0,
    rttMs: info.rttMs,
    isBlocked: info.retransmits !== 0 || hasReceiveGap(loop, fd),
  };
}

/** True if the socket holds only out-of-order segments: it uses receive memory, but has nothing to read. */
function hasReceiveGap(loop: Loop, fd: number): boolean {
  const { words } = loop.arena;
  words[LENGTH_AT >> 2] = 4; // only SK_MEMINFO_RMEM_ALLOC
  const got = loop.libc.getsockopt(
    fd,
    SOL_SOCKET,
    SO_MEMINFO,
    loop.at(VALUE_AT),
    loop.at(LENGTH_AT),
  );
  return got === 0 && words[VALUE_AT >> 2] !== 0 && unreadBytes(loop.scratch, fd) === 0;
}
