// Asks another host's agent whether an app listens. The query is a stream of the type
// `connectCheck`, and the reply is one byte. server.ts is the other end.

import { hasMark, IGNORE, type MeshTarget } from "#agent/base/net/net.ts";
import type { ConnectResult } from "#agent/base/net/pending-connect.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import { PROBE_TIMEOUT_MS, probe } from "#agent/proxy/connection/probe.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";

/** The index of a result is its byte on the wire. */
export const CONNECT_RESULTS: readonly ConnectResult[] = ["up", "refused", "unreachable", "silent"];
/**
 * Delay before one retry. An agent refuses connections briefly while it reopens its listener with a
 * new certificate.
 */
const RETRY_DELAY_MS = 50;

/** The origin of a result. With `none`, it describes the agent's own port. */
export type AgentReply = "app_checked" | "not_declared" | "none";
type OnReply = (result: ConnectResult, reply: AgentReply) => void;

/** Reports exactly once. An agent that is reachable but gives no reply counts as `up`. */
export function queryAgent(context: ThreadContext, target: MeshTarget, report: OnReply): void {
  queryAgentOnce(context, target, (result, reply) => {
    if (reply !== "none" || result === "unreachable" || result === "silent") report(result, reply);
    else context.deps.wheel.after(RETRY_DELAY_MS, () => queryAgentOnce(context, target, report));
  });
}

export function queryAgentOnce(context: ThreadContext, target: MeshTarget, report: OnReply): void {
  const finish = (result: ConnectResult, reply: AgentReply = "none"): void => {
    deadline.cancel();
    cancelProbe?.();
    stream.reset();
    report(result, reply);
  };
  const failed = (): void => {
    if (--pending === 0) finish("up");
  };
  const deadline = context.deadline(() => finish("silent"));
  deadline.set(context.nowMs() + PROBE_TIMEOUT_MS);
  const stream = context.deps.network.dial(target, {
    ...IGNORE,
    onData: (_, bytes, start) =>
      finish(CONNECT_RESULTS[bytes[start] as number] ?? "up", "app_checked"),
    onEnd: () => finish("up"),
    onClose: (closed) =>
      hasMark(closed, MARK.unprocessed) ? finish("refused", "not_declared") : failed(),
  });
  // A new session also gets a plain TCP probe, because the runtime does not report why a TLS
  // connection failed. It gives ECONNREFUSED for an unreachable host too.
  const cancelProbe =
    stream.mesh === undefined
      ? probe(context, target, (result) => (result === "up" ? failed() : finish(result)))
      : undefined;
  let pending = cancelProbe === undefined ? 1 : 2;
}
