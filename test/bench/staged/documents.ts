// The resources that the benchmark starts from, and the builders of their variants.
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { APPS } from "./topology.ts";

export type Service = "reviews" | "ratings";
export interface Document {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: { readonly name: string; readonly labels?: object };
  readonly spec: object;
}

export const SERVICES: readonly Service[] = ["reviews", "ratings"];
export const CALLERS = { reviews: ["shop"], ratings: ["reviews", "batch"] };
/** The name of each resource that a change adds. */
export const ADDED = "added";

const resource =
  (apiVersion: string, kind: string) =>
  (name: string, spec: object): Document => ({ apiVersion, kind, metadata: { name }, spec });
const selecting =
  (apiVersion: string, kind: string) =>
  (app: Service, spec: object, name = ADDED) =>
    resource(apiVersion, kind)(name, { selector: { matchLabels: { app } }, ...spec });

export const authorization = selecting("security.istio.io/v1", "AuthorizationPolicy");
export const peerAuthentication = selecting("security.istio.io/v1", "PeerAuthentication");
export const rateLimit = selecting("ironmesh.dev/v1", "RateLimit");
export const concurrencyLimit = selecting("ironmesh.dev/v1", "ConcurrencyLimit");

export const from = (accounts: readonly string[]) => ({
  from: [{ source: { principals: accounts.map((one) => `mesh.local/ns/default/sa/${one}`) } }],
});
/** The service's ALLOW policy, with these fields in its rule. */
export const allow = (service: Service, rule: object = {}) =>
  authorization(service, { rules: [{ ...from(CALLERS[service]), ...rule }] }, service);
export const deny = (service: Service, rule: object) =>
  authorization(service, { action: "DENY", rules: [rule] });

export const lua = (service: Service, body: string) =>
  selecting("extensions.istio.io/v1alpha1", "TrafficExtension")(service, {
    match: [{ mode: "SERVER" }],
    lua: { inlineCode: `function envoy_on_request(handle)\n${body}\nend` },
  });

/** The service's VirtualService, with these fields in its route. */
export const route = (host: Service, fields: object = {}) =>
  resource("networking.istio.io/v1", "VirtualService")(host, {
    hosts: [host],
    http: [{ route: [{ destination: { host, subset: "v1" } }], ...fields }],
  });
export const split = (subset: string, weight: number) =>
  route("reviews", {
    route: [
      { destination: { host: "reviews", subset: "v1" }, weight: 100 - weight },
      { destination: { host: "reviews", subset }, weight },
    ],
  });

/** The service's DestinationRule. Its subset v1 selects the version `first`. */
export const destinationRule = (host: Service, trafficPolicy?: object, first = "v1") =>
  resource("networking.istio.io/v1", "DestinationRule")(host, {
    host,
    trafficPolicy,
    subsets: (host === "reviews" ? [first, "v2", "v3"] : [first]).map((version, i) => ({
      name: `v${i + 1}`,
      labels: { version },
    })),
  });

const workloads = APPS.map(
  ({ name, account, version }): Document => ({
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name, labels: { app: account, version } },
    spec: {
      hostSelector: { matchLabels: { role: name } },
      serviceAccount: account,
      process: { uid: UID.backend },
      services: version && [
        { name: account, ports: [{ port: 80, targetPort: BACKEND.http, protocol: "HTTP" }] },
      ],
    },
  }),
);

export const BASELINE: readonly Document[] = [
  ...workloads,
  ...SERVICES.flatMap((one) => [allow(one), route(one), destinationRule(one)]),
];
