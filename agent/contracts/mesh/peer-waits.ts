// Limits how long a stream without a session waits for its peer to resume it. Only time in which the
// peer could have done so counts. An outage therefore restarts the wait, until it would have ended
// the session too. An agent that does not run is in an outage while its port accepts connections,
// because its service manager then holds its relays too.
//
// The dialling end notices an outage from its dials. The accepting end probes the peer's agent.
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import { type CloseReason, IGNORE, type Network } from "#agent/base/net/net.ts";
import { userTimeoutMsOf } from "./user-timeout.ts";

/** The wait after an agreed pause, and after a broken connection. */
const ANNOUNCED_WAIT_MS = 20_000;
const WAIT_MS = 10_000;
/**
 * Maximum repeats of the wait while the peer shows progress. Thousands of streams take time on a
 * busy host.
 */
const WAITS_MAX = 6;
/** The interval and the timeout of probes. Most streams resume before the first one. */
const PROBE_MS = 1_000;

/** The response to a probe of a host's mesh port. */
export type ProbeResult = "listening" | "refused" | "unreachable";

export interface PeerWaitsDeps {
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
  /** Runs probePeer(), and passes its result to onProbed(). */
  probe(address: string): void;
}

export interface Wait {
  readonly address: string;
  /** See MovedLink. */
  readonly isAnnounced: boolean;
  /** At the accepting end: whether the stream may wait through an outage. Absent: no probes. */
  readonly outlastsOutage?: (() => boolean) | undefined;
}

interface Peer {
  waits: number;
  probingWaits: number;
  resumed: number;
  probe?: Timer | undefined;
  probeDueMs: number;
  result?: ProbeResult | undefined;
  unreachableMs: number;
  /** The start of the latest wait. */
  startedMs: number;
}

export class PeerWaits {
  readonly #deps: PeerWaitsDeps;
  readonly #peers = new Map<string, Peer>();

  constructor(deps: PeerWaitsDeps) {
    this.#deps = deps;
  }

  get isEmpty(): boolean {
    return this.#peers.size === 0;
  }

  /** True if a peer that should redial responds. Its probes may be filtered, so a new wait counts too. */
  get expectsRedial(): boolean {
    const sinceMs = this.#deps.clock.nowMs() - ANNOUNCED_WAIT_MS;
    for (const { probingWaits, result = "unreachable", startedMs } of this.#peers.values())
      if (probingWaits > 0 && (result !== "unreachable" || startedMs > sinceMs)) return true;
    return false;
  }

  start({ address, isAnnounced, outlastsOutage }: Wait, onTimeout: () => void): Timer {
    const { clock, timers } = this.#deps;
    const waitMs = isAnnounced ? ANNOUNCED_WAIT_MS : WAIT_MS;
    const outageLimitMs = clock.nowMs() + userTimeoutMsOf({});
    const peer = this.#count(address, 1, outlastsOutage !== undefined);
    peer.startedMs = clock.nowMs();
    let { resumed } = peer;
    let waitsLeft = WAITS_MAX;
    const remainingMs = (): number => {
      this.#noticeOwnStall(peer);
      const afterOutageMs = Math.min(peer.unreachableMs + waitMs, outageLimitMs) - clock.nowMs();
      if (afterOutageMs > 0 && outlastsOutage?.() === true) return afterOutageMs;
      // An agent that has agreed to resume may be starting, or unable to dial.
      const isComing = peer.resumed !== resumed || (isAnnounced && peer.result === "listening");
      resumed = peer.resumed;
      return isComing && --waitsLeft > 0 ? waitMs : 0;
    };
    const check = (): void => {
      const ms = remainingMs();
      if (ms > 0) timer = timers.after(ms, check, 0);
      else {
        cancel();
        onTimeout();
      }
    };
    const cancel = (): void => {
      if (timer === undefined) return;
      timer.cancel();
      timer = undefined;
      this.#count(address, -1, outlastsOutage !== undefined);
    };
    let timer: Timer | undefined = timers.after(waitMs, check, 0);
    return { cancel };
  }

  /** Call it when a stream of that peer resumes. */
  onProgress(address: string): void {
    const peer = this.#peers.get(address);
    if (peer !== undefined) peer.resumed++;
  }

  onProbed(address: string, result: ProbeResult): void {
    const peer = this.#peers.get(address);
    if (peer?.probe === undefined) return;
    peer.result = result;
    if (result === "unreachable") peer.unreachableMs = this.#deps.clock.nowMs();
  }

  #count(address: string, delta: 1 | -1, isProbing: boolean): Peer {
    const peer: Peer = this.#peers.get(address) ?? {
      waits: 0,
      probingWaits: 0,
      resumed: 0,
      startedMs: 0,
      probeDueMs: 0,
      unreachableMs: Number.NEGATIVE_INFINITY,
    };
    peer.waits += delta;
    if (isProbing) peer.probingWaits += delta;
    if (peer.waits === 0) this.#peers.delete(address);
    else this.#peers.set(address, peer);
    if (peer.probingWaits === 0) {
      peer.probe?.cancel();
      peer.probe = undefined;
      peer.result = undefined;
    } else if (peer.probe === undefined) this.#probeLater(address, peer);
    return peer;
  }

  /** A peer cannot resume at a thread that does not run, so that counts as an outage too. */
  #noticeOwnStall(peer: Peer): void {
    const nowMs = this.#deps.clock.nowMs();
    if (peer.probe !== undefined && nowMs - peer.probeDueMs > PROBE_MS) peer.unreachableMs = nowMs;
  }

  #probeLater(address: string, peer: Peer): void {
    peer.probeDueMs = this.#deps.clock.nowMs() + PROBE_MS;
    peer.probe = this.#deps.timers.after(PROBE_MS, () => {
      this.#noticeOwnStall(peer);
      this.#probeLater(address, peer);
      this.#deps.probe(address);
    });
  }
}

interface MeshPort {
  readonly address: string;
  readonly port: number;
}
interface ProbeDeps {
  readonly network: Network;
  readonly timers: Timers;
}

/**
 * Calls `report` once. For a `host`, it reports within a second, and the peer's agent sees no
 * connection. For an `agent`, `listening` needs a running process. The kernel completes a handshake by
 * itself, so that probe sends a FIN, and waits another second for the connection to be closed.
 */
export function probePeer(
  subject: "host" | "agent",
  to: MeshPort,
  { network, timers }: ProbeDeps,
  report: (result: ProbeResult) => void,
): void {
  const finish = (result: ProbeResult): void => {
    limit.cancel();
    stream.reset();
    report(result);
  };
  const startLimit = (): Timer => timers.after(PROBE_MS, () => finish("unreachable"));
  let limit = startLimit();
  let isConnected = false;
  const awaitClose = (): void => {
    isConnected = true;
    limit.cancel();
    limit = startLimit();
    stream.endWrite();
  };
  const stream = network.dial(
    { ...to, is: "plain", ...(subject === "host" && { isProbe: true }) },
    {
      ...IGNORE,
      onOpen: () => (subject === "host" ? finish("listening") : awaitClose()),
      onEnd: () => finish("listening"),
      onClose: (_, reason) => finish(isConnected ? "listening" : failedDialResult(reason)),
    },
  );
}

const failedDialResult = (reason: CloseReason): ProbeResult =>
  "code" in reason && reason.code === "ECONNREFUSED" ? "refused" : "unreachable";
