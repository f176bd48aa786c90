// Ironmesh warns that Istio ignores some fields. istiod must give Envoy the same configuration with
// and without each of them, and another one for a similar field that has an effect.
import { expect, test } from "bun:test";
import { loopbackService, readDocuments } from "./documents.ts";
import type { Json } from "./envoy-config.ts";
import { useIstio } from "./istio.ts";

const istio = useIstio();
const NODE = { namespace: "default", labels: { app: "page", "istio-locality": "west.a" } };
const SERVICE = loopbackService("app", [
  [80, "HTTP", 1],
  [7070, "TCP", 1],
]);
SERVICE["spec"].endpoints = ["west", "east", "north"].map((locality, i) => ({
  address: `127.0.0.${i + 1}`,
  locality,
}));
/** These change with every push. */
const VOLATILE = new Set(["version_info", "last_updated", "connect_timeout", "draining_state"]);

async function configurationOf(yaml: string): Promise<string[]> {
  await istio.apply([SERVICE, ...readDocuments(yaml)], [NODE]);
  const dump = (await (
    await istio.envoyOf(NODE).admin("/config_dump?include_eds")
  )?.json()) as Json;
  const all = Object.assign({}, ...dump["configs"]);
  const listeners = all.dynamic_listeners.flatMap(
    (listener: Json) => listener["active_state"] ?? [],
  );
  const resources = [
    listeners,
    all.dynamic_active_clusters,
    all.dynamic_route_configs,
    all.dynamic_endpoint_configs,
  ];
  // Sorted lines, because Envoy prints its maps in any order.
  return JSON.stringify(resources, (field, value) => (VOLATILE.has(field) ? undefined : value), 1)
    .split(/,?\n/)
    .sort();
}

const resource = (kind: string, spec: string): string =>
  `{ apiVersion: networking.istio.io/v1alpha3, kind: ${kind}, metadata: { name: app }, spec: { ${spec} } }`;
const policy = (fields: string) =>
  resource("DestinationRule", `host: app.test, trafficPolicy: { ${fields} }`);
const patches = (list: string) => resource("EnvoyFilter", `configPatches: [${list}]`);
const filter = (type: string, fields: string): string =>
  patches(
    `{ applyTo: HTTP_FILTER, patch: { operation: INSERT_FIRST, value: { name: added, typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.${type}, ${fields} } } } }`,
  );
const extAuthz = (fields: string) => filter("ext_authz.v3.ExtAuthz", fields);
const limit = (fields: string) =>
  filter("local_ratelimit.v3.LocalRateLimit", `stat_prefix: a, ${fields}`);
const GRPC = "envoy_grpc: { cluster_name: xds-grpc }";
const URI = "server_uri: { uri: a, cluster: a, timeout: 1s }";
const MISPLACED =
  "failure_mode_allow: true, status_on_error: { code: 503 }, with_request_body: { max_request_bytes: 1 }";
const CORS =
  "{ listener: { filterChain: { filter: { name: envoy.filters.network.http_connection_manager, subFilter: { name: envoy.filters.http.cors } } } } }";

/** `$` marks the place of the fields. */
const CASES: [ignored: string, effective: string, template: string][] = [
  [
    "consecutiveErrors: 2",
    "consecutive5xxErrors: 2",
    policy("outlierDetection: { interval: 1s, $ }"),
  ],
  ...[
    "failover: [{ from: west, to: east }]",
    "failoverPriority: [topology.kubernetes.io/region]",
  ].map((ignored): [string, string, string] => [
    ignored,
    "distribute: [{ from: west/*, to: { east/*: 100 } }]",
    policy("loadBalancer: { localityLbSetting: { enabled: true, $ } }"),
  ]),
  [
    "clientCertificate: /a, privateKey: /b",
    "sni: a",
    policy("tls: { mode: SIMPLE, insecureSkipVerify: true, $ }"),
  ],
  [
    "caCertificates: /a, caCrl: /b, insecureSkipVerify: false",
    "sni: a",
    policy("tls: { mode: ISTIO_MUTUAL, $ }"),
  ],
  [
    "sourceSubnet: 10.9.0.0/16",
    "sourceNamespace: other",
    resource(
      "VirtualService",
      "hosts: [app.test], tcp: [{ match: [{ port: 7070, $ }], route: [{ destination: { host: app.test, port: { number: 80 } } }] }]",
    ),
  ],
  [
    "cluster: { service: other.test }",
    "context: GATEWAY",
    patches(
      "{ applyTo: CLUSTER, match: { $ }, patch: { operation: ADD, value: { name: added } } }",
    ),
  ],
  [
    "{ applyTo: HTTP_FILTER, patch: { operation: REMOVE } }, { applyTo: HTTP_FILTER, patch: { operation: REPLACE, value: { name: envoy.filters.http.cors } } }",
    `{ applyTo: HTTP_FILTER, match: ${CORS}, patch: { operation: REMOVE } }`,
    patches("$"),
  ],
  [
    "stat_prefix: b",
    "failure_mode_allow: true",
    extAuthz(`grpc_service: { ${GRPC} }, statPrefix: a, $`),
  ],
  [
    "timeout: 1s",
    "authority: a",
    extAuthz("grpc_service: { envoy_grpc: { cluster_name: xds-grpc, $ } }"),
  ],
  [MISPLACED, "timeout: 1s", extAuthz(`grpc_service: { ${GRPC}, $ }`)],
  [MISPLACED, "path_prefix: /a", extAuthz(`http_service: { ${URI}, $ }`)],
  [
    "path_prefix: /a",
    "headers_to_add: [{ key: a }]",
    extAuthz(`http_service: { ${URI}, authorization_request: { $ } }`),
  ],
  [
    "burst: 2",
    "tokens_per_fill: 2",
    limit("token_bucket: { max_tokens: 2, fill_interval: 1s, $ }"),
  ],
  ["numerator: 2", "runtime_key: a", limit("filter_enabled: { default_value: {}, $ }")],
];

test.each(CASES)("istiod ignores `%s`, unlike `%s`", async (ignored, effective, template) => {
  const plain = await configurationOf(template.replace("$", ""));
  expect(await configurationOf(template.replace("$", ignored))).toEqual(plain);
  expect(await configurationOf(template.replace("$", effective))).not.toEqual(plain);
});
