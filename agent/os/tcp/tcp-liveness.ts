// Liveness (agent/base/net/liveness.ts) of a socket whose peer is not an agent. TCP_INFO shows that
// the peer is silent, and a socket filter mutes the socket.
import type { Timer } from "#agent/base/clock.ts";
import { type KeepaliveControl, type Liveness, MIRROR_EVERY_MS } from "#agent/base/net/liveness.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { unackedBytes } from "#agent/os/loop/shared-socket.ts";
import { attachFilter, type BpfInstruction, getOption, setOption } from "#agent/os/loop/socket.ts";
import {
  SO_DETACH_FILTER,
  SO_KEEPALIVE,
  SOL_SOCKET,
  SOL_TCP,
  TCP_KEEPCNT,
  TCP_KEEPIDLE,
  TCP_KEEPINTVL,
  TCP_USER_TIMEOUT,
} from "#agent/os/sys/libc.ts";
import { readTcpInfo } from "./tcp-info.ts";

/** A peer is silent if it has missed this many segments in a row, for SILENCE_MS. */
const MISSED_MIN = 3;
const SILENCE_MS = 2_000;
/** Further probes follow a missed one after this share of the silence so far, or after a second. */
const PROBE_GAP_SHARE = 1 / 8;
/** The last poll for a peer's probe starts within this idle time. The default probes cover the rest. */
const PEER_IDLE_MS_MAX = 8_000;
/** Shorter than the interval of the calls, so that a poll is due at the next one. */
const SOON_MS = MIRROR_EVERY_MS / 2;
const USER_TIMEOUT_MS_MAX = 2 ** 31 - 1;

const DROP = { nothing: 0, probes: 1, data: 2 } as const;

export class TcpLiveness implements Liveness, KeepaliveControl {
  readonly #loop: Loop;
  readonly #fd: number;
  /** Since the last poll. The peer of a new socket has just responded. */
  #hasRead = true;
  #dueMs = 0;
  #isSilent = false;
  /** Bits of DROP. */
  #drops: number = DROP.nothing;
  /** TCP_KEEPIDLE, or 0 if keepalive is off. Read on first use. */
  #idleSeconds: number | undefined;
  /** The silence after which the socket's keepalive gives up. */
  #timeoutMs = 0;
  /** Set while this class sends probes. */
  #probeTimer: Timer | undefined;
  /** The search for the peer's probe: its next poll, and the results of its last one. */
  #searchDueMs = 0;
  #searchQuietMs = 0;
  #searchSegmentsIn = 0;

  constructor(loop: Loop, fd: number) {
    this.#loop = loop;
    this.#fd = fd;
  }

  get keepalive(): KeepaliveControl {
    return this;
  }

  onRead(): void {
    this.#hasRead = true;
  }

  /** The filter would drop the acknowledgements of the new data. */
  onWrite(): void {
    this.#dueMs = 0;
    this.#restartSearch();
    if (this.#drops !== DROP.nothing) this.#unmute();
  }

  /** Call it before the descriptor is closed. */
  stop(): void {
    if (this.#drops !== DROP.nothing) this.#unmute();
    this.#stopProbing();
  }

  /** Call it before the descriptor is passed on. The filter stays until its next owner calls recover(). */
  handOff(): void {
    this.#stopProbing();
  }

  /** Call it instead of stop() if the descriptor is closed already. */
  onClosed(): void {
    this.#probeTimer?.cancel();
  }

  /** Removes the filter and the user timeout of the socket's previous owner, which may have been killed. */
  recover(): void {
    setOption(this.#loop, this.#fd, SOL_TCP, TCP_USER_TIMEOUT, 0);
    if (setOption(this.#loop, this.#fd, SOL_SOCKET, SO_DETACH_FILTER, 0) !== 0) return;
    setOption(this.#loop, this.#fd, SOL_SOCKET, SO_KEEPALIVE, 1);
    this.#startProbing();
  }

  pollSilence(nowMs: number): boolean {
    if (this.#drops !== DROP.nothing) return false;
    if (this.#hasRead) {
      this.#hasRead = false;
      this.#restartSearch();
      this.#isSilent = false;
      this.#dueMs = nowMs + SOON_MS;
    } else if (nowMs >= this.#dueMs) this.#dueMs = nowMs + this.#poll();
    return this.#isSilent;
  }

  /** Returns the time until the next poll. */
  #poll(): number {
    const info = readTcpInfo(this.#loop, this.#fd);
    if (info === undefined) return Number.POSITIVE_INFINITY;
    const { retransmits, probes, unacked, quietMs } = info;
    this.#isSilent = retransmits + probes >= MISSED_MIN && quietMs >= SILENCE_MS;
    if (retransmits + probes + unacked === 0) {
      const idleMs = 1_000 * this.#readKeepalive();
      return idleMs === 0 ? Number.POSITIVE_INFINITY : Math.max(0, idleMs - quietMs) + SOON_MS;
    }
    if (!this.#hasUnacked) this.#startProbing();
    return SOON_MS;
  }

  get #hasUnacked(): boolean {
    return unackedBytes(this.#loop.scratch, this.#fd) !== 0;
  }

  mute(isMuted: boolean, dropsData: boolean): void {
    let drops: number = isMuted && dropsData ? DROP.data : DROP.nothing;
    // A probe looks like the acknowledgements that our own data still needs.
    if (isMuted && ((this.#drops & DROP.probes) !== 0 || !this.#hasUnacked)) drops |= DROP.probes;
    if (drops === this.#drops) return;
    if (drops === DROP.nothing) this.#unmute();
    else if (readTcpInfo(this.#loop, this.#fd) !== undefined) {
      this.#readKeepalive();
      if (!attachFilter(this.#loop, this.#fd, filterFor(drops))) return;
      this.#drops = drops;
      this.#stopProbing();
      setOption(this.#loop, this.#fd, SOL_SOCKET, SO_KEEPALIVE, 0); // no reply would arrive
    }
  }

  /** A peer whose user timeout has expired meanwhile sends no reset, until it gets a probe. */
  #unmute(): void {
    this.#drops = DROP.nothing;
    setOption(this.#loop, this.#fd, SOL_SOCKET, SO_DETACH_FILTER, 0);
    this.#startProbing();
  }

  /** Probes until the peer responds. The user timeout replaces the count, which these probes would use up. */
  #startProbing(): void {
    if (this.#probeTimer !== undefined) return;
    this.#readKeepalive();
    setOption(this.#loop, this.#fd, SOL_TCP, TCP_USER_TIMEOUT, this.#timeoutMs);
    setOption(this.#loop, this.#fd, SOL_SOCKET, SO_KEEPALIVE, 1);
    this.#probe(0);
  }

  /** Setting TCP_KEEPIDLE restarts the keepalive timer, which is then overdue (tcp_sock_set_keepidle). */
  #probe(quietMs: number): void {
    setOption(this.#loop, this.#fd, SOL_TCP, TCP_KEEPIDLE, 1);
    this.#probeTimer = this.#loop.wheel.after(Math.max(1_000, quietMs * PROBE_GAP_SHARE), () => {
      const info = readTcpInfo(this.#loop, this.#fd);
      if (info === undefined || info.probes === 0) this.#stopProbing();
      else this.#probe(info.quietMs);
    });
  }

  #stopProbing(): void {
    if (this.#probeTimer === undefined) return;
    this.#probeTimer.cancel();
    this.#probeTimer = undefined;
    const seconds = this.#readKeepalive();
    if (seconds === 0) setOption(this.#loop, this.#fd, SOL_SOCKET, SO_KEEPALIVE, 0);
    else setOption(this.#loop, this.#fd, SOL_TCP, TCP_KEEPIDLE, seconds);
    setOption(this.#loop, this.#fd, SOL_TCP, TCP_USER_TIMEOUT, 0);
  }

  /** Returns #idleSeconds. */
  #readKeepalive(): number {
    if (this.#idleSeconds !== undefined) return this.#idleSeconds;
    const read = (name: number): number => getOption(this.#loop, this.#fd, SOL_TCP, name);
    const isOn = getOption(this.#loop, this.#fd, SOL_SOCKET, SO_KEEPALIVE) > 0;
    this.#idleSeconds = isOn ? read(TCP_KEEPIDLE) : 0;
    const seconds = isOn ? this.#idleSeconds + read(TCP_KEEPINTVL) * read(TCP_KEEPCNT) : 0;
    this.#timeoutMs = Math.min(1_000 * seconds, USER_TIMEOUT_MS_MAX);
    return this.#idleSeconds;
  }

  lowerIdleSeconds(seconds: number): void {
    if (seconds >= this.#readKeepalive()) return;
    this.#idleSeconds = seconds;
    this.#dueMs = 0;
    if (this.#probeTimer === undefined)
      setOption(this.#loop, this.#fd, SOL_TCP, TCP_KEEPIDLE, seconds);
  }

  /** A segment that arrives between two polls, and is neither data nor an acknowledgement, is a probe. */
  pollPeerIdleSeconds(nowMs: number): number | undefined {
    if (this.#hasRead || nowMs < this.#searchDueMs) return undefined;
    const info = readTcpInfo(this.#loop, this.#fd);
    const quietMs = info === undefined ? PEER_IDLE_MS_MAX : Math.min(info.quietMs, info.noDataMs);
    const earlierMs = this.#searchQuietMs;
    const wasQuiet = earlierMs > 0 && quietMs >= earlierMs + SOON_MS;
    if (wasQuiet && info?.segmentsIn !== this.#searchSegmentsIn) {
      this.#searchDueMs = Number.POSITIVE_INFINITY;
      return Math.max(1, Math.floor(earlierMs / 1_000));
    }
    this.#searchQuietMs = quietMs;
    this.#searchSegmentsIn = info?.segmentsIn ?? 0;
    this.#searchDueMs = quietMs < PEER_IDLE_MS_MAX ? nowMs + quietMs / 2 : Number.POSITIVE_INFINITY;
    return undefined;
  }

  /** A program can turn its keepalive on at any time, and a pooled socket can get another partner. */
  #restartSearch(): void {
    this.#searchDueMs = 0;
    this.#searchQuietMs = 0;
  }
}

/**
 * A classic BPF program, which starts at the TCP header. A reset and a bare FIN always pass. A probe has
 * no payload, or one byte (RFC 9293 3.8.4).
 */
function filterFor(drops: number): readonly BpfInstruction[] {
  const verdict = (bit: number): number => ((drops & bit) === 0 ? -1 : 0);
  return [
    [0x30, 0, 0, 13], // A = flags
    [0x45, 11, 0, 0x04], // RST
    [0x30, 0, 0, 12], // X = the header's length + 1
    [0x74, 0, 0, 2],
    [0x54, 0, 0, 0x3c],
    [0x04, 0, 0, 1],
    [0x07, 0, 0, 0],
    [0x80, 0, 0, 0], // A = the segment's length
    [0x2d, 0, 1, 0], // A > X
    [0x06, 0, 0, verdict(DROP.data)],
    [0x30, 0, 0, 13],
    [0x45, 1, 0, 0x01], // FIN
    [0x06, 0, 0, verdict(DROP.probes)],
    [0x06, 0, 0, -1],
  ];
}
