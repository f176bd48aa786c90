// The parts from which variants and trials build their resources.
import { type Kind, typeOf } from "#agent/api/kinds.ts";
import { AUTHORIZER_PORT, PORTS, PROTOCOLS, type Protocol } from "#test/simulation/world/calls.ts";
import { APPLIANCES, type Place } from "#test/simulation/world/place.ts";

export const ROOT_NAMESPACE = "istio-system";
/** The client that all trials share. */
export const GUEST = { namespace: "guests", uid: 1_999 };

export const resource = (kind: Kind, name: string, spec: object, metadata = {}) => ({
  ...typeOf(kind),
  metadata: { name, ...metadata },
  spec,
});

export const web = { selector: { matchLabels: { app: "web" } } };
export const edge = { selector: { matchLabels: { app: "edge" } } };
export const to = (subset?: string) => ({ destination: { host: "web", subset } });
export const routes = (...http: object[]) => ({ hosts: ["web"], http });
const subsets = ["v1", "v2"].map((name) => ({ name, labels: { version: name } }));
export const traffic = (trafficPolicy?: object) => ({ host: "web", subsets, trafficPolicy });
/** Each agent counts for itself, so a trial of an inbound limit sends everything to one host. */
export const onlyV1 = () => [
  resource("DestinationRule", "web", {
    ...traffic(),
    subsets: [{ name: "v1", labels: { version: "v1" } }],
  }),
  resource("VirtualService", "web", routes({ route: [to("v1")] })),
];

export const servicePort = (place: Place, port: number, protocol: string) => ({
  name: protocol.toLowerCase(),
  port,
  targetPort: place.appPort(port),
  protocol,
});

export const app = (place: Place, version: "v1" | "v2", ...services: object[]) => ({
  ...place.runs(version),
  serviceAccount: "web",
  services: [
    {
      name: "web",
      ports: PROTOCOLS.map((one) => servicePort(place, PORTS[one], one.toUpperCase())),
    },
    { name: "authorizer", ports: [servicePort(place, AUTHORIZER_PORT, "HTTP")] },
    ...services,
  ],
});

/** `name` is also its label `app`. */
const workload = (name: string, spec: object, labels = {}) =>
  resource(
    "Workload",
    name,
    { serviceAccount: name, ...spec },
    { labels: { app: name, ...labels } },
  );

export const appWorkload = (version: string, spec: object) =>
  resource("Workload", version === "v1" ? "web" : `web-${version}`, spec, {
    labels: { app: "web", version },
  });

/** The clients, and version v2. */
export const otherWorkloads = (place: Place) => [
  workload("alice", place.runs("alice")),
  workload("bob", place.runs("bob")),
  appWorkload("v2", app(place, "v2")),
];

/** Without labels, it serves the Gateways of all namespaces. */
export const edgeWorkload = (labels = {}) =>
  workload("edge", { hosts: ["vm0"], process: { agent: true } }, labels);

export function guestWorkload(): object {
  const guest = workload("guest", { hosts: ["vm0"], process: { uid: GUEST.uid } });
  return { ...guest, metadata: { ...guest.metadata, namespace: GUEST.namespace } };
}

export const appliancesEntry = (place: Place) =>
  resource("ServiceEntry", "appliances", {
    hosts: [`appliances.${place.namespace}.example`],
    addresses: place.namespace === "default" ? [APPLIANCES.address] : undefined,
    resolution: "STATIC",
    ports: [
      {
        number: APPLIANCES.port,
        targetPort: place.appPort(APPLIANCES.port),
        name: "tcp",
        protocol: "TCP",
      },
    ],
    endpoints: APPLIANCES.endpoints.map((address) => ({ address })),
  });

export const gateway = (place: Place) => ({
  gatewayClassName: "ironmesh",
  listeners: PROTOCOLS.map((name) => ({
    name,
    port: place.gatewayPort(PORTS[name]),
    protocol: name === "grpc" ? "HTTP" : name.toUpperCase(),
  })),
});

export const gatewayRoute = (protocol: Protocol, ...rules: object[]) => ({
  parentRefs: [{ name: "web", sectionName: protocol }],
  rules: (rules.length > 0 ? rules : [{}]).map((rule) => ({
    backendRefs: [{ name: "web", port: PORTS[protocol] }],
    ...rule,
  })),
});

/** The service `authorizer` of each place checks requests, and collects spans. */
export const extensionProviders = (places: readonly Place[]) =>
  places.flatMap(({ namespace }) => {
    const service = { service: `authorizer.${namespace}.mesh`, port: AUTHORIZER_PORT };
    const envoyExtAuthzHttp = {
      ...service,
      includeRequestHeadersInCheck: ["x-call"],
      includeRequestBodyInCheck: { maxRequestBytes: 1_024, allowPartialMessage: true },
      headersToUpstreamOnAllow: ["x-authorized"],
      headersToDownstreamOnAllow: ["x-authorized"],
    };
    return [
      { name: `app-${namespace}`, envoyExtAuthzHttp },
      { name: `spans-${namespace}`, opentelemetry: { ...service, http: { path: "/v1/traces" } } },
    ];
  });
