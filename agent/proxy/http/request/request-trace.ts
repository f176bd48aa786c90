// The tracing interfaces that the request path uses. The implementation is in proxy/telemetry/ and
// is loaded only when a Telemetry resource enables tracing.

import type { Stream } from "#agent/base/net/net.ts";
import type { FieldText } from "#agent/contracts/logs/logged-call.ts";
import type { Tracing } from "#agent/policy/telemetry.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import type { EndedRequest } from "./access-record.ts";
import type { FieldTail } from "./field-tail.ts";
import type { ForwardPlan } from "./traffic-plan.ts";

export interface RequestTracer {
  /**
   * Starts a trace for a decided request that was paused for `waitedMs`. Returns undefined if it
   * gets no span; its headers then stay unchanged.
   */
  begin(rule: Tracing, head: RequestHead, waitedMs: number): RequestTrace | undefined;
}

export interface TraceGate {
  /**
   * For an unauthenticated client, drops the headers of sampled traces that exceed the rule's rate.
   * `owner` is the identity of the destination workload or gateway.
   */
  limit(rule: Tracing | undefined, owner: string, head: RequestHead): void;
}

export interface RequestTrace {
  /** Hexadecimal, computed on each read. Absent if the request is not sampled. */
  readonly traceId?: FieldText;
  /**
   * Writes the trace headers for the next hop. Call it within the event that started the trace.
   * `madeId` is the x-request-id, if this agent generated it.
   */
  propagate(
    head: RequestHead,
    plan: ForwardPlan,
    tail: FieldTail,
    madeId: Uint8Array | undefined,
  ): void;
  /** Called just before response bytes are written. */
  responding(): void;
  /** Call it once; the object is reused afterwards. */
  end(request: TracedRequest, downstream: Stream): void;
}

export interface TracedRequest extends EndedRequest {
  readonly attempts: EndedRequest["attempts"] & { readonly attempts: number };
}
