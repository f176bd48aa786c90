// The baseline: the kinds and fields that every agent enforces, whatever it announces. Fail-closed
// forms use only these. The list never changes, and a test checks its hash (ADR 40).

const KINDS = [
  ...["VirtualService", "DestinationRule", "ServiceEntry", "WorkloadEntry"].flatMap((kind) =>
    ["v1", "v1beta1", "v1alpha3"].map((version) => `networking.istio.io/${version}/${kind}`),
  ),
  ...["PeerAuthentication", "AuthorizationPolicy"].flatMap((kind) =>
    ["v1", "v1beta1"].map((version) => `security.istio.io/${version}/${kind}`),
  ),
  "ironmesh.dev/v1/RateLimit",
  "ironmesh.dev/v1/Workload",
];

/** Fields by parent path, separated by spaces. `FIELD=WORD` is one allowed value. */
const FIELDS: Readonly<Record<string, string>> = {
  AuthorizationPolicy: "action=ALLOW action=DENY",
  "AuthorizationPolicy.rules.from.source":
    "ipBlocks namespaces notIpBlocks notNamespaces notPrincipals principals",
  "AuthorizationPolicy.rules.to.operation":
    "hosts methods notHosts notMethods notPaths notPorts paths ports",
  "AuthorizationPolicy.rules.when":
    "key=connection.sni key=destination.port key=request.headers[NAME] key=source.ip key=source.namespace key=source.principal notValues values",
  "AuthorizationPolicy.selector": "matchLabels",
  DestinationRule: "exportTo host",
  "DestinationRule.subsets": "labels name",
  "DestinationRule.subsets.trafficPolicy":
    "connectionPool loadBalancer outlierDetection retryBudget",
  "DestinationRule.subsets.trafficPolicy.portLevelSettings":
    "connectionPool loadBalancer outlierDetection",
  "DestinationRule.subsets.trafficPolicy.portLevelSettings.port": "number",
  "DestinationRule.subsets.trafficPolicy.portLevelSettings.tls": "mode=DISABLE mode=ISTIO_MUTUAL",
  "DestinationRule.subsets.trafficPolicy.tls": "mode=DISABLE mode=ISTIO_MUTUAL",
  "DestinationRule.trafficPolicy": "connectionPool loadBalancer outlierDetection retryBudget",
  "DestinationRule.trafficPolicy.portLevelSettings": "connectionPool loadBalancer outlierDetection",
  "DestinationRule.trafficPolicy.portLevelSettings.port": "number",
  "DestinationRule.trafficPolicy.portLevelSettings.tls": "mode=DISABLE mode=ISTIO_MUTUAL",
  "DestinationRule.trafficPolicy.tls": "mode=DISABLE mode=ISTIO_MUTUAL",
  "PeerAuthentication.mtls": "mode=DISABLE mode=PERMISSIVE mode=STRICT mode=UNSET",
  "PeerAuthentication.portLevelMtls": "mode=DISABLE mode=PERMISSIVE mode=STRICT mode=UNSET",
  "PeerAuthentication.selector": "matchLabels",
  "RateLimit.limits": "burst name per requests",
  "RateLimit.limits.by": "header identity",
  "RateLimit.limits.to.operation":
    "hosts methods notHosts notMethods notPaths notPorts paths ports",
  "RateLimit.selector": "matchLabels",
  VirtualService: "exportTo gateways hosts",
  "VirtualService.http": "directResponse fault headers name redirect retries rewrite route timeout",
  "VirtualService.http.match":
    "authority gateways headers ignoreUriCase method name port queryParams scheme sourceLabels sourceNamespace uri withoutHeaders",
  "VirtualService.tcp.match": "destinationSubnets gateways port sourceLabels sourceNamespace",
  "VirtualService.tcp": "route",
  "VirtualService.tls.match":
    "destinationSubnets gateways port sniHosts sourceLabels sourceNamespace",
  "VirtualService.tls": "route",
  Workload: "address=host address=loopback hosts serviceAccount services weight",
  "Workload.process": "gid slice uid user",
};

export const ENFORCED_BY_ALL: readonly string[] = [
  ...KINDS,
  ...Object.entries(FIELDS).flatMap(([path, names]) =>
    names.split(" ").map((name) => `${path}.${name}`),
  ),
];
