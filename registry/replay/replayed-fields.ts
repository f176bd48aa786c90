// The fields whose effect on recorded calls replay evaluates. Every other field is reported as
// unchecked when it changes, so a new field or kind needs no entry here
// (docs/design/safe-changes.md).

import type { Kind } from "#agent/api/kinds.ts";

/** `names` is separated by spaces. */
const under = (parent: string, names: string): string[] =>
  names.split(" ").map((name) => `${parent}.${name}`);

const SOURCE_MATCH = "port sourceLabels sourceNamespace gateways";
const DESTINATION = "destination.host destination.subset destination.port weight";
const REFERENCE = "group kind namespace name port";
const ROUTE = [
  ...under("parentRefs", `${REFERENCE} sectionName`),
  "rules.name",
  ...under("rules.backendRefs", `${REFERENCE} weight`),
];
const LISTENERS = under("listeners", "name hostname port allowedRoutes");

/** Paths below `spec`, without list indices. An entry covers everything below it. */
export const REPLAYED_FIELDS: { readonly [kind in Kind]?: readonly string[] } = {
  AuthorizationPolicy: [
    "selector",
    "targetRefs",
    "action",
    // replay-input.ts must handle each attribute of a rule, or it does not compile.
    "rules",
  ],
  PeerAuthentication: ["selector", "mtls.mode", "portLevelMtls"],
  VirtualService: [
    "hosts",
    "gateways",
    "exportTo",
    // So must replay-routes.ts, for each field of an HTTP match.
    ...under("http", "name match delegate"),
    ...under("http.fault.abort", "httpStatus percentage"),
    ...under("tcp.match", `destinationSubnets ${SOURCE_MATCH}`),
    ...under("tls.match", `sniHosts destinationSubnets ${SOURCE_MATCH}`),
    ...["http", "tcp", "tls"].flatMap((rules) => under(`${rules}.route`, DESTINATION)),
  ],
  DestinationRule: ["host", "exportTo", "workloadSelector", "subsets.name"],
  Gateway: ["selector", ...under("servers", "name hosts port.number port.name")],
  ServiceEntry: ["hosts", "exportTo", "ports.number"],
  Sidecar: ["workloadSelector", "outboundTrafficPolicy.mode"],
  MeshConfig: ["outboundTrafficPolicy.mode"],
  Workload: ["serviceAccount", "services.name", "services.export"],
  KubernetesCluster: ["trustedNamespaces", "discovery", "export"],
  KubernetesGateway: ["gatewayClassName", "allowedListeners", ...LISTENERS],
  ListenerSet: ["parentRef", ...LISTENERS],
  ReferenceGrant: ["from", "to"],
  HTTPRoute: [...ROUTE, "hostnames", "rules.matches"],
  GRPCRoute: [...ROUTE, "hostnames", "rules.matches"],
  TLSRoute: [...ROUTE, "hostnames"],
  TCPRoute: ROUTE,
  UDPRoute: ROUTE,
  /** No agent receives it. */
  PolicyTest: ["cases"],
};

/** These fields select the traffic to which their siblings apply. */
export const SELECTING_FIELDS: readonly string[] = [
  "host",
  "hosts",
  "hostnames",
  "gateways",
  "exportTo",
  "parentRefs",
  "selector",
  "workloadSelector",
  "targetRefs",
  "match",
  "matches",
];
