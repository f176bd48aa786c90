// The part of a thread's data path (agent/proxy/data-plane.ts) that connections use.
import type { MeshRefusal, OriginalDestination, Stream } from "../../base/net/net.ts";
import type { TlsSettings } from "../../base/net/tls-settings.ts";
import type { Denial } from "../../observe/logs/denial-log.ts";
import type { PolicyLog } from "../../observe/logs/policy-log.ts";
import type { Counter } from "../../observe/metrics/series.ts";
import type { Cluster } from "../../policy/clusters.ts";
import type { DataPlaneConfig } from "../connection/config.ts";
import type { DataPlaneDeps } from "../connection/deps.ts";
import type { ConcurrencyLimiters } from "../filters/concurrency-limit.ts";
import type { ExtAuthzClient } from "../filters/ext-authz/client.ts";
import type { JwtAuthenticators } from "../filters/jwt.ts";
import type { Mirror } from "../filters/mirror.ts";
import type { HttpContext } from "../http/http-context.ts";
import type { HeadView } from "../http/request/head-view.ts";
import type { UpstreamCluster } from "../upstream/upstream-cluster.ts";
import type { ContainerCallers } from "./container-callers.ts";
import type { ClientView, ClusterCache, MeshView } from "./mesh-view.ts";

/** What a connection was for; what is not known of it is left out. */
export type Refused = Partial<Omit<Denial, "request" | "caller">> & {
  readonly identity?: string | undefined;
};

/** Why a connection was reset before it began; label of ironmesh_connections_refused_total. */
export type RefusalReason =
  | "no_snapshot"
  | "too_many"
  | "not_declared"
  | "no_service"
  | "authority_invalid"
  | "another_identity"
  | "plaintext_to_strict"
  | "declared_http"
  | "no_route"
  | "no_healthy_upstream"
  | "not_tls"
  | "hello_timeout"
  | "overflow"
  | "no_proxy_header"
  | "tls_by_mesh"
  | "tls_changed"
  | "tunnels_by_gateway"
  | MeshRefusal
  /** Of a client's certificate: it has none of the names, or is none of those that are wanted. */
  | "wrong_name"
  | "wrong_certificate";

export interface TlsClient {
  /** That its ClientHello asks for. */
  readonly serverName: string | undefined;
  /** Its handshake is done, and its certificate is what the terms want. `certificate`: an element of x-forwarded-client-cert; undefined: it
   *  showed none. */
  onEstablished(stream: Stream, certificate?: string): void;
  /** Nothing follows. */
  refused(reason: RefusalReason): void;
}
/** `hello`: all that `stream` has shown, which is not used any more. */
export type TerminateTls = (
  stream: Stream,
  hello: Uint8Array,
  terms: TlsSettings,
  client: TlsClient,
) => void;

export interface ProxyContext {
  /** For clients that came by TCP. Undefined until a snapshot needs it. */
  readonly terminateTls: TerminateTls | undefined;
  readonly config: DataPlaneConfig;
  readonly deps: DataPlaneDeps;
  readonly context: HttpContext;
  /** Local apps, once for each host that calls them. */
  readonly apps: ClusterCache;
  /** The request head at hand, as policies see it. */
  readonly headView: HeadView;
  readonly shares: ConcurrencyLimiters;
  readonly endUsers: JwtAuthenticators;
  readonly containers: ContainerCallers;
  readonly policyLog: PolicyLog;
  readonly extAuthz: ExtAuthzClient;
  readonly mirror: Mirror;
  readonly directConnections: Counter;
  /** What stands now; undefined until the first snapshot. */
  readonly view: MeshView | undefined;

  /** Resets a connection that nothing was said on, counts why, and notes what it was for. Who sees the reset finds it counted. */
  refuse(stream: Stream, reason: RefusalReason, what: Refused): void;
  /** Straight to where a connection was going, in the clear: nobody we know. */
  passThrough(client: ClientView, original: OriginalDestination): UpstreamCluster;
  /** The same as one of a cluster, whose name and limits it has; undefined: virtual addresses lead nowhere, and declared ports of this host are not
   *  called past their policies. */
  toOriginal(
    client: ClientView,
    cluster: Cluster,
    original: OriginalDestination,
  ): UpstreamCluster | undefined;
  /** A port of the redirect's own. */
  isListener(port: number): boolean;
  /** True in `percent` of the cases. */
  sample(percent: number): boolean;
}
