// Probes whether a program listens at an address, without the program noticing.

import {
  fallbackTargetOf,
  type OriginalDestination,
  type PlainTarget,
  type Stream,
} from "#agent/base/net/net.ts";
import type { ConnectResult, OnConnectResult } from "#agent/contracts/mesh/pending-connect.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";

/**
 * Probe timeout. The client's kernel retransmits its SYN after 1, 3 and 7 s, and each SYN starts a
 * new check.
 */
export const PROBE_TIMEOUT_MS = 5_000;

const RESULT_BY_ERRNO: Readonly<Record<string, ConnectResult>> = {
  ECONNREFUSED: "refused",
  ENOENT: "refused", // a unix socket
  EHOSTUNREACH: "unreachable",
  ENETUNREACH: "unreachable",
  ETIMEDOUT: "silent",
};

/**
 * Maps the error code of a failed dial to a result. An error above TCP does not show whether the
 * app listens.
 */
const resultOf = (code: string): ConnectResult => RESULT_BY_ERRNO[code] ?? "up";

/**
 * Runs one probe; see PlainTarget.isProbe. Returns a function that cancels it without reporting a
 * result.
 */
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
