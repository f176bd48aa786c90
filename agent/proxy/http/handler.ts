// What outbound and inbound do differently with a request. One role serves every connection of which it would say the same: those of
// one workload to one destination, those of one caller to one port.
import type { Stream } from "../../base/net/net.ts";
import type { RequestFamily } from "../../observe/metrics/request-metrics.ts";
import type { RequestView } from "../../policy/request-view.ts";
import type { Tracing } from "../../policy/telemetry.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import type { Exchange } from "./exchange.ts";
import type { Pause } from "./paused-request.ts";
import type { Peers } from "./request/access-record.ts";
import type { ForwardPlan, LocalReply } from "./request/traffic-plan.ts";

export interface RequestHandler {
  /** Who the caller is, as fields for the next hop, except those that the plan drops. */
  fieldsFor(head: RequestHead, plan: ForwardPlan): Uint8Array;
  /** Whether the request may pass, and where to. `held`: what it answered to this request before, if that was to wait. `from`: the connection it came by. */
  decide(
    head: RequestHead,
    pause: Pause | undefined,
    from: Stream,
  ): ForwardPlan | LocalReply | Pause;
  /** Network of the client that trusted proxies name for the request that was decided last. Undefined: the connection is its caller's own. */
  readonly client?: string | undefined;
  /** By the snapshot that decided last. Undefined: its requests are not traced. */
  readonly tracing?: Tracing | undefined;
  /** For clients that speak HTTP/2, where it differs. */
  readonly forHttp2?: RequestHandler;
  /** Calls in gRPC-Web go on as gRPC. */
  readonly takesGrpcWeb?: boolean | undefined;
  /** Whether a request that passed, and became a tunnel, would still pass. */
  reauthorize(request: RequestView): boolean;
  /** JSON by which another process finds the policies of a tunnel (restore-relay.ts). Absent or undefined: its tunnels cannot move. */
  tunnelFacts?(): unknown;
  /** A snapshot replaced the one it decides by: idle connections must not keep the old one alive. */
  refresh(): void;
  /** The connections that it serves are to end in order: a client finds on a new one what holds now. */
  readonly isObsolete?: boolean;
  /** What counts a request: by who called whom. Undefined: nothing tells of it, the access log neither. */
  familyOf(exchange: Exchange): RequestFamily | undefined;
  /** The ends of a connection that a request came by, for the access log. */
  peersOf(downstream: Stream): Peers;
}

const NO_FIELDS = new Uint8Array(0);

/** For requests of the agent's own. As in Istio, the caller's agent reports no copies: their failures are not its caller's. */
export const unreportedHandler = (plan: ForwardPlan): RequestHandler => ({
  decide: () => plan,
  fieldsFor: () => NO_FIELDS,
  reauthorize: () => false,
  refresh() {},
  familyOf: () => undefined,
  peersOf: () => ({
    downstreamAddress: "",
    downstreamIdentity: undefined,
    localAddress: "",
    serverName: undefined,
  }),
});
