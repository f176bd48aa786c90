// Asks another host's agent whether an app listens. The query is a stream of the type
// `connectCheck`, and the reply is one byte. server.ts is the other end.

import { hasMark, type MeshTarget, type Stream, type StreamHandler } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import type { ConnectResult } from "#agent/contracts/mesh/pending-connect.ts";
import { PROBE_TIMEOUT_MS, probe } from "#agent/proxy/connection/probe.ts";
import type { ThreadContext } from "#agent/proxy/connection/thread-context.ts";

/** The index of a result is its byte on the wire. */
export const CONNECT_RESULTS: readonly ConnectResult[] = ["up", "refused", "unreachable", "silent"];
/**
 * Delay before one retry. An agent refuses connections briefly while it reopens its listener with a
 * new certificate.
 */
const RETRY_DELAY_MS = 50;
/** A query waits this long in the client's own session, where a transfer may be ahead of it. */
const SHARED_SESSION_MS = 50;
/** Above most round trips. A needless probe costs three packets. */
const SILENT_SESSION_MS = 200;

/** The origin of a result. With `none`, it describes the agent's own port. */
export type AgentReply = "app_checked" | "not_declared" | "none";
type OnReply = (result: ConnectResult, reply: AgentReply) => void;

/**
 * Reports exactly once. An agent that is reachable but gives no reply counts as `up`.
 *
 * The query first uses an open session of the identity `client`. Only the app's state counts from
 * there. Otherwise the query is repeated as `target.as`, whose session may have to be dialled.
 */
export function queryAgent(
  context: ThreadContext,
  target: MeshTarget,
  client: string,
  report: OnReply,
): void {
  let state: "shared" | "repeated" | "done" = "shared";
  const finish: OnReply = (result, reply) => {
    if (state === "done") return;
    state = "done";
    timer.cancel();
    stream.reset();
    report(result, reply);
  };
  const repeat = (): void => {
    if (state !== "shared") return;
    state = "repeated";
    timer.cancel();
    queryWithRetry(context, target, finish);
  };
  const timer = context.deps.wheel.after(SHARED_SESSION_MS, repeat);
  const stream = context.deps.network.dial(
    { ...target, as: client, needsOpenSession: true },
    new ReplyReader((result, reply) =>
      reply === "app_checked" ? finish(result, reply) : repeat(),
    ),
  );
}

function queryWithRetry(context: ThreadContext, target: MeshTarget, report: OnReply): void {
  queryAgentOnce(context, target, (result, reply) => {
    if (reply !== "none" || result === "unreachable" || result === "silent") report(result, reply);
    else context.deps.wheel.after(RETRY_DELAY_MS, () => queryAgentOnce(context, target, report));
  });
}

export function queryAgentOnce(context: ThreadContext, target: MeshTarget, report: OnReply): void {
  let cancelProbe: (() => void) | undefined;
  let pending = 1;
  const finish = (result: ConnectResult, reply: AgentReply = "none"): void => {
    deadline.cancel();
    probeTimer?.cancel();
    cancelProbe?.();
    stream.reset();
    report(result, reply);
  };
  const failed = (): void => {
    if (--pending === 0) finish("up");
  };
  const startProbe = (): void => {
    pending++;
    cancelProbe = probe(context, target, (result) => (result === "up" ? failed() : finish(result)));
  };
  const deadline = context.deadline(() => finish("silent"));
  deadline.set(context.nowMs() + PROBE_TIMEOUT_MS);
  const stream = context.deps.network.dial(
    target,
    new ReplyReader((result, reply) => (reply === "none" ? failed() : finish(result, reply))),
  );
  // A plain TCP probe shows why the agent is silent. The runtime does not report why a TLS
  // connection failed, and an established connection ignores ICMP errors (RFC 1122, 4.2.3.9).
  const probeTimer = stream.mesh && context.deps.wheel.after(SILENT_SESSION_MS, startProbe);
  if (probeTimer === undefined) startProbe();
}

/** Reports at the reset that follows the reply, so that this end need not send a reset of its own. */
class ReplyReader implements StreamHandler {
  readonly #report: OnReply;
  #result: ConnectResult | undefined;

  constructor(report: OnReply) {
    this.#report = report;
  }

  onOpen(): void {}
  onWritable(): void {}
  onData(_stream: Stream, bytes: Uint8Array, start: number): void {
    this.#result ??= CONNECT_RESULTS[bytes[start] as number] ?? "up";
  }
  onEnd(stream: Stream): void {
    stream.reset();
    this.onClose(stream);
  }
  onClose(stream: Stream): void {
    if (this.#result !== undefined) this.#report(this.#result, "app_checked");
    else if (hasMark(stream, MARK.unprocessed)) this.#report("refused", "not_declared");
    else this.#report("up", "none");
  }
}
