// Replaces a dialled session whose peer has fallen silent, as soon as a new session reaches that peer.
// Waiting would stall all its streams for TCP's backoff, which grows to two minutes. It would also
// never end if a firewall has forgotten the flow.
//
// The peer's thread that has the streams must agree first, and they all resume in the session that
// has reached it. After an upgrade the successor agrees, and the old process listens again (pool.ts).
import type { Timer } from "#agent/base/clock.ts";
import { type CloseReason, IGNORE, type MeshTarget } from "#agent/base/net/net.ts";
import type { Resume } from "./frame.ts";
import { FIRST_RETRY_MS, type RedialDeps } from "./redial.ts";
import type { MuxStream } from "./stream.ts";

const RETRY_MS = 1_000;

export interface ReplacementDeps extends Pick<RedialDeps<MuxStream>, "timers" | "dialResume"> {
  /** Sends the requests to resume that `run` makes in the session of `request`. */
  resumeBeside(request: MuxStream, run: () => void): void;
}

/** `request` is a replaceRequest(). Calls `onAgreed` at most once. The result stops the attempts. */
export function requestReplacement(
  target: MeshTarget,
  request: Resume,
  deps: ReplacementDeps,
  onAgreed: () => void,
): () => void {
  let retry: Timer | undefined;
  let attempt: MuxStream;
  const retryAfter = (ms: number): void => {
    attempt.reset();
    retry = deps.timers.after(ms, dial);
  };
  const onOpen = (): void =>
    attempt.isRetiring ? retryAfter(FIRST_RETRY_MS) : deps.resumeBeside(attempt, onAgreed);
  const onClose = (_: unknown, reason: CloseReason): void =>
    retryAfter("code" in reason && reason.code === "misdirected" ? FIRST_RETRY_MS : RETRY_MS);
  const dial = (): void => {
    attempt = deps.dialResume(target, request, { ...IGNORE, onOpen, onClose });
  };
  dial();
  return () => {
    retry?.cancel();
    attempt.reset();
  };
}
