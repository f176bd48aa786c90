// Lets a program's own TCP keepalive and user timeout decide when its peer is dead
// (docs/design/mesh-protocol.md#keepalive). The agent's kernel would acknowledge every probe. So
// while the peer of one stream is silent, the agent mutes the other stream.

export const SILENCE = {
  /** The peer responds. */
  none: 0,
  /** The peer is silent, and has acknowledged all data. */
  idle: 1,
  /**
   * The peer is silent, and lacks some data. Without an agent its sender would retransmit that, and
   * would send no keepalive probe (RFC 9293 3.8.4).
   */
  unacked: 2,
} as const;
export type Silence = (typeof SILENCE)[keyof typeof SILENCE];

/** The interval of mirrorSilence() for each pair of streams. */
export const MIRROR_EVERY_MS = 1_000;

/** A capability of a Stream (net.ts). */
export interface Liveness {
  /** A muted stream reports `none`. Costs a system call only if the result can have changed. */
  pollSilence(nowMs: number): Silence;
  /**
   * Makes the stream as silent as the peer of its partner, until the next call or write. With
   * `dropsData`, it acknowledges no data either. Does nothing if other streams share the socket.
   */
  mute(silence: Silence, dropsData: boolean, nowMs: number): void;
  /** Undefined if other streams share the socket of the program. */
  readonly keepalive?: KeepaliveControl | undefined;
}

export interface KeepaliveControl {
  /**
   * Returns the idle seconds after which the peer has sent a keepalive probe, rounded down. It does so
   * once for each idle period, and only for times below about 10 s.
   */
  pollPeerIdleSeconds(nowMs: number): number | undefined;
  /** Sends the first keepalive probe after `seconds` at the latest, if keepalive is on. */
  lowerIdleSeconds(seconds: number): void;
}

/** Call it every MIRROR_EVERY_MS while two streams carry the same connection or request. */
export function mirrorSilence(
  first: Liveness | undefined,
  second: Liveness | undefined,
  dropsData: boolean,
  nowMs: number,
): void {
  matchKeepalive(nowMs, first?.keepalive, second?.keepalive);
  matchKeepalive(nowMs, second?.keepalive, first?.keepalive);
  const ofFirst = first?.pollSilence(nowMs) ?? SILENCE.none;
  const ofSecond = second?.pollSilence(nowMs) ?? SILENCE.none;
  // A muted socket cannot notice that its own peer responds again.
  const areBothSilent = ofFirst !== SILENCE.none && ofSecond !== SILENCE.none;
  first?.mute(areBothSilent ? SILENCE.none : ofSecond, dropsData, nowMs);
  second?.mute(areBothSilent ? SILENCE.none : ofFirst, dropsData, nowMs);
}

/** The default probes would notice a silent peer much later than a program with a short keepalive. */
function matchKeepalive(nowMs: number, from?: KeepaliveControl, to?: KeepaliveControl): void {
  const seconds = to === undefined ? undefined : from?.pollPeerIdleSeconds(nowMs);
  if (seconds !== undefined) to?.lowerIdleSeconds(seconds);
}
