// Replaces a dialled session whose peer has fallen silent, as soon as a new session reaches that peer.
// Waiting would stall all its streams for TCP's backoff, which grows to two minutes. It would also
// never end if a firewall has forgotten the flow.
//
// The peer must agree first. It may have been upgraded meanwhile, and only the old session still
// reaches the requests in its old process.
import type { Timer } from "../../../base/clock.ts";
import { IGNORE, type MeshTarget, type Stream } from "../../../base/net/net.ts";
import { replaceRequest } from "./frame.ts";
import type { RedialDeps } from "./redial.ts";

const RETRY_MS = 1_000;

/** Calls `onAgreed` at most once. The result stops the attempts. */
export function requestReplacement(
  session: { readonly target: MeshTarget; readonly secret: string },
  deps: Pick<RedialDeps<Stream>, "timers" | "dialResume">,
  onAgreed: () => void,
): () => void {
  let retry: Timer | undefined;
  let attempt: Stream;
  const dial = (): void => {
    attempt = deps.dialResume(session.target, replaceRequest(session.secret), {
      ...IGNORE,
      onOpen: onAgreed,
      onClose: () => {
        retry = deps.timers.after(RETRY_MS, dial);
      },
    });
  };
  dial();
  return () => {
    retry?.cancel();
    attempt.reset();
  };
}
