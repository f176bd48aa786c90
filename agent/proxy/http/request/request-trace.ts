// What the path of a request needs of tracing. Only types: proxy/telemetry/ has the code, which is loaded when a Telemetry asks for it.
import type { Stream } from "../../../base/net/net.ts";
import type { Tracing } from "../../../policy/telemetry.ts";
import type { RequestHead } from "../../../protocol/http1/head.ts";
import type { EndedRequest } from "./access-record.ts";
import type { FieldTail } from "./field-tail.ts";
import type { ForwardPlan } from "./traffic-plan.ts";

export interface RequestTracer {
  /** For a request that is decided, after `waitedMs` in a hold. Undefined: it gets no span, and its headers stay as they are. */
  begin(rule: Tracing, head: RequestHead, waitedMs: number): RequestTrace | undefined;
}

export interface TraceGate {
  /** For a caller without an identity: drops the headers of a sampled trace beyond the rule's rate.
   *  `owner`: the identity of the called workload or gateway. `byDefault`: traces a second, if the rule has no rate. */
  limit(rule: Tracing | undefined, owner: string, head: RequestHead, byDefault?: number): void;
}

export interface RequestTrace {
  /** Hexadecimal, and made anew at each read. Absent: the request is not sampled. */
  readonly traceId?: string;
  /** Writes the trace headers for the next hop. Call it within the event that began the trace. `madeId`: the x-request-id, if this agent made it. */
  propagate(
    head: RequestHead,
    plan: ForwardPlan,
    tail: FieldTail,
    madeId: Uint8Array | undefined,
  ): void;
  /** Bytes of the response are about to be written. */
  responding(): void;
  /** Call it once; the object is reused afterwards. */
  end(request: TracedRequest, downstream: Stream): void;
}

export interface TracedRequest extends EndedRequest {
  readonly attempts: EndedRequest["attempts"] & { readonly attempts: number };
}
