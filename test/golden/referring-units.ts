// Resources that refer to the services of ChangingMesh in ways that it does not generate. Later ones change the meaning of earlier ones.
import { canonicalJson } from "#agent/api/resource.ts";
import type { ConfigUnit } from "#agent/api/session/session.ts";
import { sha256Hex } from "#agent/io/sha256.ts";

export function unitOf(value: object): ConfigUnit {
  const body = canonicalJson(value);
  return { hash: sha256Hex(body), body };
}

const [GATEWAY_API, ISTIO] = ["gateway.networking.k8s.io", "networking.istio.io"];

function resource(group: string, kind: string, namespace: string, spec: object): ConfigUnit {
  const metadata = { name: "one", namespace };
  return unitOf({ is: "resource", resource: { apiVersion: `${group}/v1`, kind, metadata, spec } });
}

export const DENY_ALL = resource("security.istio.io", "AuthorizationPolicy", "default", {});

const service = (name: string) => ({ group: "", kind: "Service", name, namespace: "default" });
const to = (name: string) => [{ backendRefs: [{ ...service(name), port: 80 }] }];

export const REFERRING: readonly ConfigUnit[] = [
  resource(GATEWAY_API, "HTTPRoute", "shop", { parentRefs: [service("a")], rules: to("n") }),
  resource(GATEWAY_API, "ReferenceGrant", "default", {
    from: [{ group: GATEWAY_API, kind: "HTTPRoute", namespace: "shop" }],
    to: [{ group: "", kind: "Service" }],
  }),
  resource(GATEWAY_API, "TCPRoute", "default", { parentRefs: [service("l")], rules: to("k") }),
  resource(GATEWAY_API, "GRPCRoute", "default", {
    parentRefs: [{ group: ISTIO, kind: "ServiceEntry", name: "one" }],
    rules: to("h"),
  }),
  resource(ISTIO, "ServiceEntry", "default", {
    hosts: ["db.example"],
    resolution: "STATIC",
    workloadSelector: { labels: { app: "i" } },
    ports: [{ number: 80, name: "http", protocol: "HTTP" }],
  }),
  resource(ISTIO, "WorkloadEntry", "default", { address: "10.2.0.1", labels: { app: "i" } }),
  resource("ironmesh.dev", "MeshConfig", "istio-system", {
    extensionProviders: [
      { name: "otel", opentelemetry: { service: "n.default.mesh", port: 80, http: {} } },
    ],
  }),
  resource("telemetry.istio.io", "Telemetry", "istio-system", {
    tracing: [{ providers: [{ name: "otel" }] }],
  }),
];
