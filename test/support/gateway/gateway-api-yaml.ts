// Shorthand builders for Gateway API resources in YAML.
import { expect } from "bun:test";
import { GatewayMesh } from "./gateway-mesh.ts";

export const HTTP = "[{ name: http, port: 80, protocol: HTTP }]";
/** `more`: further fields of the spec, with a comma before them. */
export const gateway = (listeners: string, more = "", metadata = "name: public"): string => `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { ${metadata} }
spec: { gatewayClassName: istio, listeners: ${listeners}${more} }
---
`;
export const route = (spec: string, metadata = "name: web"): string => `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { ${metadata} }
spec: ${spec}
---
`;
export const namespace = (name: string, labels: string): string => `
apiVersion: v1
kind: Namespace
metadata: { name: ${name}, labels: { ${labels} } }
---
`;
export const to = (...apps: readonly string[]): string =>
  `backendRefs: [${apps.map((app) => `{ name: ${app}, port: 80 }`).join()}]`;
export const TO_GATEWAY = "parentRefs: [{ name: public }]";
/** One HTTPRoute, attached to the Gateway. */
export const rules = (...all: readonly string[]): string =>
  route(`{ ${TO_GATEWAY}, rules: [${all.map((one) => `{ ${one} }`).join()}] }`);
export const path = (value: string, type = "PathPrefix"): string =>
  `path: { type: ${type}, value: "${value}" }`;

/** Istio's Gateway and VirtualService for `web` on port 80, because no HTTPRoute retries a reset. */
export const retryingResets = (attempts: number): string => `
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec: { servers: [{ port: { number: 80, name: http, protocol: HTTP }, hosts: ["*"] }] }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec:
  hosts: ["*"]
  gateways: [public]
  http: [{ route: [{ destination: { host: web } }], retries: { attempts: ${attempts}, retryOn: gateway-error } }]
---
`;

/** Pairs of a request and the expected summary of its response. */
export type Rows = readonly (readonly [string, string])[];

/** Asserts the response to each row's request, with the services v1, v2 and v3 running. */
export function expectResponses(yaml: string, rows: Rows, port = 80): GatewayMesh {
  const world = new GatewayMesh(yaml, ["v1", "v2", "v3"]);
  expect(rows.map(([request]) => [request, world.response(request, port)])).toEqual(
    rows.map((row) => [...row]),
  );
  return world;
}

export const warningsOf = ({ problems }: GatewayMesh): string[] =>
  problems.map(({ document, path: at, reason }) => `${document}: ${at} ${reason}`);

/** A resource of ironmesh.dev/v1. Without `metadata`, it is an admin's, for the gateway alone. */
export const policy = (kind: string, fields: string, metadata?: string): string => `
apiVersion: ironmesh.dev/v1
kind: ${kind}
metadata: { ${metadata ?? "name: edge, namespace: istio-system"} }
spec: { ${metadata === undefined ? "selector: { matchLabels: { istio: ingressgateway } }," : ""} ${fields} }
---
`;
