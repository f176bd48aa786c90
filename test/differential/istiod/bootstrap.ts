// Connects the stock Envoy to istiod, and moves its listeners to free loopback ports.
import { envoyFilter, mergePatch } from "#test/differential/documents.ts";
import { any, type Json, loopback, PROXY_PROTOCOL } from "#test/differential/envoy-config.ts";

/** A sidecar or a gateway, as istiod sees it. */
export interface Node {
  readonly namespace: string;
  readonly labels: Json;
  readonly isGateway?: true;
  /** A sidecar serves the ports of the endpoints with this address. */
  readonly address?: string;
}

export const LOOPBACK_LISTENERS = envoyFilter(
  "loopback-listeners",
  [
    { context: "SIDECAR_OUTBOUND", listener: { name: "virtualOutbound" } },
    { context: "SIDECAR_INBOUND", listener: { name: "virtualInbound" } },
    { context: "GATEWAY" },
  ].flatMap((match) => [
    mergePatch("LISTENER", match, { address: loopback(0), enable_reuse_port: false }),
    {
      applyTo: "LISTENER_FILTER",
      match,
      patch: { operation: "INSERT_FIRST", value: PROXY_PROTOCOL },
    },
    {
      applyTo: "LISTENER_FILTER",
      match: {
        ...match,
        listener: { ...match.listener, listenerFilter: "envoy.filters.listener.original_dst" },
      },
      patch: { operation: "REMOVE" },
    },
  ]),
);

export function bootstrapOf(id: string, node: Node, xdsPort: number, sdsPath: string): Json {
  const { namespace, labels, isGateway, address = "10.0.0.1" } = node;
  const source = { ads: {}, initial_fetch_timeout: "0s" };
  return {
    node: {
      id: [isGateway ? "router" : "sidecar", address, id, `${namespace}.svc.cluster.local`].join(
        "~",
      ),
      cluster: id,
      metadata: { NAMESPACE: namespace, LABELS: labels, CLUSTER_ID: "Kubernetes" },
    },
    dynamic_resources: {
      cds_config: source,
      lds_config: source,
      ads_config: {
        api_type: "GRPC",
        set_node_on_first_message_only: true,
        grpc_services: [{ envoy_grpc: { cluster_name: "xds-grpc" } }],
      },
    },
    // With this source address, passthrough traffic cannot leave the machine.
    cluster_manager: { upstream_bind_config: { source_address: loopback(0)["socket_address"] } },
    static_resources: {
      clusters: [
        grpcCluster("xds-grpc", loopback(xdsPort)),
        grpcCluster("sds-grpc", { pipe: { path: sdsPath } }),
      ],
    },
  };
}

const grpcCluster = (name: string, address: Json): Json => ({
  name,
  load_assignment: {
    cluster_name: name,
    endpoints: [{ lb_endpoints: [{ endpoint: { address } }] }],
  },
  typed_extension_protocol_options: {
    "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": any(
      "upstreams.http.v3.HttpProtocolOptions",
      {
        explicit_http_config: { http2_protocol_options: {} },
      },
    ),
  },
});
