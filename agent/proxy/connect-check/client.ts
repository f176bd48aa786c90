// Asks another host's agent whether an app listens. The query is a stream of the type
// `connectCheck`, and the reply is one byte. server.ts is the other end.

import { hasMark, IGNORE, type MeshTarget } from "#agent/base/net/net.ts";
import type { ConnectResult, OnConnectResult } from "#agent/base/net/pending-connect.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";
import { PROBE_TIMEOUT_MS, probe } from "./probe.ts";

/** The index of a result is its byte on the wire. */
export const CONNECT_RESULTS: readonly ConnectResult[] = ["up", "refused", "unreachable", "silent"];
/**
 * Delay before one retry. An agent refuses connections briefly while it reopens its listener with a
 * new certificate.
 */
const RETRY_DELAY_MS = 50;

/** Reports exactly once. An agent that is reachable but gives no reply counts as `up`. */
export function queryAgent(
  context: ThreadContext,
  target: MeshTarget,
  report: OnConnectResult,
): void {
  queryAgentOnce(context, target, (result, isReply) => {
    if (isReply || result === "unreachable" || result === "silent") report(result);
    else context.deps.wheel.after(RETRY_DELAY_MS, () => queryAgentOnce(context, target, report));
  });
}

/** Without a reply, the result describes the agent's own port. */
export function queryAgentOnce(
  context: ThreadContext,
  target: MeshTarget,
  report: (result: ConnectResult, isReply: boolean) => void,
): void {
  const finish = (result: ConnectResult, isReply = false): void => {
    deadline.cancel();
    cancelProbe?.();
    stream.reset();
    report(result, isReply);
  };
  const failed = (): void => {
    if (--pending === 0) finish("up");
  };
  const deadline = context.deadline(() => finish("silent"));
  deadline.set(context.nowMs() + PROBE_TIMEOUT_MS);
  const stream = context.deps.network.dial(target, {
    ...IGNORE,
    onData: (_, bytes, start) => finish(CONNECT_RESULTS[bytes[start] as number] ?? "up", true),
    onEnd: () => finish("up"),
    // With the mark, that host no longer has the port.
    onClose: (closed) => (hasMark(closed, MARK.unprocessed) ? finish("refused", true) : failed()),
  });
  // A new session also gets a plain TCP probe, because the runtime does not report why a TLS
  // connection failed. It gives ECONNREFUSED for an unreachable host too.
  const cancelProbe =
    stream.mesh === undefined
      ? probe(context, target, (result) => (result === "up" ? failed() : finish(result)))
      : undefined;
  let pending = cancelProbe === undefined ? 1 : 2;
}
