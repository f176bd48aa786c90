// Lets a program's own TCP keepalive and user timeout decide when its peer is dead
// (docs/design/mesh-protocol.md#keepalive). The agent's kernel would acknowledge every probe. So
// while the peer of one stream is silent, the agent mutes the other stream.

/** The interval of mirrorSilence() for each pair of streams. */
export const MIRROR_EVERY_MS = 1_000;

/** A capability of a Stream (net.ts). */
export interface Liveness {
  /** True if the peer is silent, and false for a muted stream. Costs a system call only if the result can have changed. */
  pollSilence(nowMs: number): boolean;
  /**
   * While muted, the stream ignores keepalive probes, until the next call or write. With
   * `dropsData`, it acknowledges no data either. Does nothing if other streams share the socket.
   */
  mute(isMuted: boolean, dropsData: boolean): void;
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
  const isFirstSilent = first?.pollSilence(nowMs) === true;
  const isSecondSilent = second?.pollSilence(nowMs) === true;
  // A muted socket cannot notice that its own peer responds again.
  first?.mute(isSecondSilent && !isFirstSilent, dropsData);
  second?.mute(isFirstSilent && !isSecondSilent, dropsData);
}

/** The default probes would notice a silent peer much later than a program with a short keepalive. */
function matchKeepalive(nowMs: number, from?: KeepaliveControl, to?: KeepaliveControl): void {
  const seconds = to === undefined ? undefined : from?.pollPeerIdleSeconds(nowMs);
  if (seconds !== undefined) to?.lowerIdleSeconds(seconds);
}
