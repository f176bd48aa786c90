// Asks whether a program listens at an address, without that program noticing.

import {
  fallbackTargetOf,
  type OriginalDestination,
  type PlainTarget,
  type Stream,
} from "../../base/net/net.ts";
import type { ConnectResult, OnConnectResult } from "../../base/net/pending-connect.ts";
import type { ThreadContext } from "../connection/thread-context.ts";

/** A caller's kernel repeats its SYN after 1, 3 and 7 s, and each SYN is a new question. */
export const PROBE_TIMEOUT_MS = 5_000;
/** Calls that arrive during a look at their server share the next look. They wait this long for the running one at most: it may have lost a
 *  packet, which TCP repeats only after a second. */
export const ROUND_MS = 50;

const RESULT_BY_ERRNO: Readonly<Record<string, ConnectResult>> = {
  ECONNREFUSED: "refused",
  EHOSTUNREACH: "unreachable",
  ENETUNREACH: "unreachable",
  ETIMEDOUT: "silent",
};

/** Of a dial that failed. An error above TCP does not show whether the app listens. */
const resultOf = (code: string): ConnectResult => RESULT_BY_ERRNO[code] ?? "up";

/** See PlainTarget.isProbe. Returns a function that ends the probe without an answer. */
export function probe(
  context: ThreadContext,
  where: OriginalDestination | PlainTarget,
  report: OnConnectResult,
): () => void {
  const target: PlainTarget = { ...where, is: "plain", isProbe: true };
  let isDone = false;
  let cancelNext: (() => void) | undefined;
  const cancel = (): void => {
    if (isDone) return;
    isDone = true;
    deadline.cancel();
    stream.reset();
    cancelNext?.();
  };
  const finish = (result: ConnectResult): void => {
    if (isDone) return;
    cancel();
    report(result);
  };
  const deadline = context.deadline(() => finish("silent"));
  deadline.set(context.nowMs() + PROBE_TIMEOUT_MS);
  const stream: Stream = context.deps.network.dial(target, {
    onOpen: () => finish("up"),
    onClose: (_stream, reason) => {
      const code = "code" in reason ? reason.code : "";
      const next = isDone ? undefined : fallbackTargetOf(target, code);
      if (next === undefined) finish(resultOf(code));
      else cancelNext = probe(context, next, finish);
    },
    onData() {},
    onWritable() {},
    onEnd() {},
  });
  return cancel;
}
