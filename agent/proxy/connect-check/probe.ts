// Asks whether a program listens at an address, without that program noticing.

import {
  elsewhereOf,
  type OriginalDestination,
  type PlainTarget,
  type Stream,
} from "../../base/net/net.ts";
import type { Standing, TellStanding } from "../../base/net/pending-connect.ts";
import type { ThreadContext } from "../connection/thread-context.ts";

/** A caller's kernel repeats its SYN after 1, 3 and 7 s, and each SYN is a new question. */
export const ANSWER_MS = 5_000;
/** Calls that arrive during a look at their server share the next look. They wait this long for the running one at most: it may have lost a
 *  packet, which TCP repeats only after a second. */
export const ROUND_MS = 50;

const STANDING_OF: Readonly<Record<string, Standing>> = {
  ECONNREFUSED: "refused",
  EHOSTUNREACH: "unreachable",
  ENETUNREACH: "unreachable",
  ETIMEDOUT: "silent",
};

/** Of a dial that failed. An error above TCP does not show whether the app listens. */
const standingOf = (code: string): Standing => STANDING_OF[code] ?? "up";

/** See PlainTarget.isProbe. Returns a function that ends the probe without an answer. */
export function probe(
  context: ThreadContext,
  where: OriginalDestination | PlainTarget,
  tell: TellStanding,
): () => void {
  const target: PlainTarget = { ...where, is: "plain", isProbe: true };
  let isOver = false;
  let cancelNext: (() => void) | undefined;
  const cancel = (): void => {
    if (isOver) return;
    isOver = true;
    deadline.cancel();
    stream.reset();
    cancelNext?.();
  };
  const over = (standing: Standing): void => {
    if (isOver) return;
    cancel();
    tell(standing);
  };
  const deadline = context.deadline(() => over("silent"));
  deadline.set(context.nowMs() + ANSWER_MS);
  const stream: Stream = context.deps.network.dial(target, {
    onOpen: () => over("up"),
    onClose: (_stream, reason) => {
      const code = "code" in reason ? reason.code : "";
      const next = isOver ? undefined : elsewhereOf(target, code);
      if (next === undefined) over(standingOf(code));
      else cancelNext = probe(context, next, over);
    },
    onData() {},
    onWritable() {},
    onEnd() {},
  });
  return cancel;
}
