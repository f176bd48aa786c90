// EnvoyFilters that let the stock Envoy accept istiod's HBONE listeners, in waypoints and sidecars. They remove
// two telemetry filters, and store the tunnel's identities with Envoy's string type instead of Istio's.
// Routes, TLS and RBAC stay as istiod generates them.
import { readFileSync } from "node:fs";
import type { KubeObject } from "./api-server.ts";
import { ISTIO } from "./istiod.ts";

/** pilot-agent's template, without the extension that supplies those telemetry filters. */
export const readBootstrapTemplate = (): string =>
  readFileSync(`${ISTIO}/envoy_bootstrap.json`, "utf8").replaceAll(".metadata_discovery", "false");

const patchHttpFilter = (name: string, patch: object) => ({
  applyTo: "HTTP_FILTER",
  match: {
    listener: {
      filterChain: {
        filter: { name: "envoy.filters.network.http_connection_manager", subFilter: { name } },
      },
    },
  },
  patch,
});

const filterState = (key: string, format: string) => ({
  object_key: key,
  ...(key.startsWith("io.istio.") && { factory_key: "envoy.hashable_string" }),
  format_string: { text_format_source: { inline_string: format } },
  shared_with_upstream: "ONCE",
});

const configPatches = [
  patchHttpFilter("waypoint_downstream_peer_metadata", { operation: "REMOVE" }),
  patchHttpFilter("waypoint_upstream_peer_metadata", { operation: "REMOVE" }),
  patchHttpFilter("connect_authority", {
    operation: "REPLACE",
    value: {
      name: "connect_authority",
      typed_config: {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config",
        on_request_headers: [
          filterState("envoy.filters.listener.original_dst.local_ip", "%REQ(:AUTHORITY)%"),
          filterState(
            "envoy.filters.listener.original_dst.remote_ip",
            "%DOWNSTREAM_REMOTE_ADDRESS%",
          ),
          filterState("io.istio.connect_authority", "%REQ(:AUTHORITY)%"),
          filterState("io.istio.peer_principal", "%DOWNSTREAM_PEER_URI_SAN%"),
          filterState("io.istio.local_principal", "%DOWNSTREAM_LOCAL_URI_SAN%"),
        ],
      },
    },
  }),
];

const envoyFilter = (name: string, target: object): KubeObject => ({
  apiVersion: "networking.istio.io/v1alpha3",
  kind: "EnvoyFilter",
  metadata: { name, namespace: "istio-system" },
  spec: { ...target, configPatches },
});

export const STOCK_ENVOY_FILTERS = [
  envoyFilter("stock-envoy-sidecars", {}),
  envoyFilter("stock-envoy-waypoints", {
    targetRefs: [
      { group: "gateway.networking.k8s.io", kind: "GatewayClass", name: "istio-waypoint" },
    ],
  }),
];
