// Builds a snapshot's clusters and endpoints. Each is created when a route first needs it, and
// shared from then on.

import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { writeServerName } from "#agent/api/session/mesh-wire.ts";
import { parseListenAddress } from "#agent/base/net/listen-address.ts";
import type { GatewayAddress } from "#agent/base/net/net.ts";
import { err, ok } from "#agent/base/result.ts";
import { PARTNER_TUNNEL } from "#agent/contracts/mesh/partner.ts";
import {
  ADDRESSES_PER_NAME_MAX,
  type Cluster,
  type Endpoint,
  type EndpointSlots,
  type MeshRoute,
  type NameLookup,
  slotsFrom,
} from "#agent/policy/clusters.ts";
import type { SlotDraft } from "#agent/policy/compile/inputs/allocators.ts";
import type { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { BackendTls, BackendTlsPolicies, GatewayClient } from "./backend-tls.ts";
import type { DestinationRules, MergedRule } from "./destination-rules.ts";
import { hostPort, istioRoute } from "./istio-endpoints.ts";
import { type CrossNetworkRoute, type Networks, nameAtGateway, targetOf } from "./networks.ts";
import type { PartnerOrigin } from "./partners.ts";
import type { PeerAuthentications } from "./peer-authentication.ts";
import {
  type EndpointSource,
  type Lookup,
  type PortSource,
  type ServiceSource,
  sourceFor,
} from "./services.ts";
import { type ClusterPolicy, DEFAULT_LIMITS, policyOf } from "./traffic-policy.ts";

/**
 * Connect timeout from a gateway to a host in its own network. It is short because the client is
 * already waiting.
 */
const PASSTHROUGH_CONNECT_TIMEOUT_MS = 1_000;

interface ClustersDeps {
  readonly services: readonly ServiceSource[];
  readonly rules: DestinationRules;
  readonly backendTls: Pick<BackendTlsPolicies, "find">;
  readonly peerAuthentications: PeerAuthentications;
  readonly trustDomain: string;
  /** The names of the TrustDomains. */
  readonly partners: readonly string[];
  /** The namespace that represents clients without DestinationRules of their own. */
  readonly commonNamespace: string;
  readonly networks: Networks;
  readonly slots: SlotDraft;
  readonly problems: ProblemList;
}

interface ClusterQuery {
  /** Index into the services. */
  readonly service: number;
  readonly port: number;
  readonly isUdp: boolean;
  readonly subset: string | undefined;
  readonly clientNamespace: string;
  /** Set if the client is a Gateway API Gateway. */
  readonly gateway?: GatewayClient | undefined;
  /** The route is a GRPCRoute. */
  readonly isGrpc?: boolean | undefined;
}
/** The TLS settings that a BackendTLSPolicy gives a Gateway for a port. */
type Secured = BackendTls & { readonly client: GatewayClient };

/** Finding an existing cluster, in the units of WorkMeter. */
const LOOKUP_WORK = 0.25;

export class Clusters {
  readonly clusters: Cluster[] = [];
  readonly endpoints: Endpoint[] = [];
  /** Number of lookups that gave a client a different result from the common view. */
  ownViews = 0;
  readonly #deps: ClustersDeps;
  readonly #clusterByKey = new Map<string, number>();
  readonly #endpointByKey = new Map<string, number>();
  readonly #numbers = new Map<MergedRule | ServiceSource, number>();

  constructor(deps: ClustersDeps) {
    this.#deps = deps;
  }

  /**
   * Returns the cluster's index. Undefined if the port or subset does not exist, or a
   * BackendTLSPolicy blocks all traffic.
   */
  find(query: ClusterQuery): number | undefined {
    const { services, rules, commonNamespace, backendTls } = this.#deps;
    this.#deps.problems.work?.spend(LOOKUP_WORK);
    const common = services[query.service];
    const service = common && sourceFor(common, query.clientNamespace);
    const port = service?.ports.find(
      (one) => one.port === query.port && (one.protocol === "udp") === query.isUdp,
    );
    if (service === undefined || port === undefined) return undefined;
    const rule = rules.find(query.clientNamespace, service);
    const isCommon =
      service === common &&
      (query.clientNamespace === commonNamespace || rule === rules.find(commonNamespace, service));
    if (!isCommon) this.ownViews++;
    const { gateway: client } = query;
    const tlsPolicy = client && backendTls.find(query.service, port);
    const secured = tlsPolicy && { ...tlsPolicy, client };
    const by = variantOf(query, port, secured);
    const own = service === common ? "" : `|${this.#numberOf(service)}`;
    const key = `${query.service}|${labelOf(port)}|${query.subset ?? ""}|${this.#numberOf(rule)}${own}${by}`;
    const known = this.#clusterByKey.get(key);
    if (known !== undefined) return known;
    const made = this.#make(query, service, port, rule, isCommon, secured);
    if (made === undefined) return undefined;
    this.#clusterByKey.set(key, this.clusters.length);
    this.clusters.push(made);
    return this.clusters.length - 1;
  }

  /** Explains why find() has no cluster for the subset. */
  missingSubsetReason({ service, subset = "", clientNamespace }: ClusterQuery): string {
    const { services, rules } = this.#deps;
    const found = services[service];
    if (found === undefined) return "";
    return rules.missingSubsetReason(subset, clientNamespace, sourceFor(found, clientNamespace));
  }

  /**
   * Returns the passthrough cluster for clients that cannot see the service. It applies no rules,
   * and resolves an external service by its host name.
   */
  findPassthrough(
    index: number,
    { port, protocol }: Pick<PortSource, "port" | "protocol">,
  ): number {
    const service = this.#deps.services[index] as ServiceSource;
    const label = labelOf({ port, protocol } as PortSource);
    const name = `PassthroughCluster|${service.host}:${label}`;
    const known = this.#clusterByKey.get(name);
    if (known !== undefined) return known;
    const isThere = { port, targetPort: port };
    const external: EndpointSource = {
      address: service.host,
      host: "",
      workload: "",
      namespace: service.namespace,
      labels: {},
      serviceAccount: "",
      weight: 1,
      hasAgent: false,
      lookup: "all",
      ports: [isThere],
    };
    const query = { service: index, port, isUdp: false, subset: undefined, clientNamespace: "" };
    const endpoints = service.isExternal ? [external] : service.endpoints;
    const isOriginalDst = service.ports.find((known) => known.port === port)?.isOriginalDst;
    const source: PortSource = {
      port,
      name: "",
      protocol: "tcp",
      ...(isOriginalDst && { isOriginalDst }),
    };
    const made = this.#make(query, { ...service, endpoints }, source, undefined, true);
    const slots = clusterSlotsFrom(this.#slots(name));
    this.#clusterByKey.set(name, this.clusters.length);
    this.clusters.push({ ...(made as Cluster), name, slots });
    return this.clusters.length - 1;
  }

  /** Returns the cluster through which a gateway forwards connections to a host's agent. */
  findHost(host: string, address: string): number {
    return this.#findNextHop(`mesh|${host}`, [{ address, port: MESH_PORT }], host);
  }

  /** The same for a partner's host, or for the gateways in front of it. */
  findPartner({ name, addresses }: PartnerOrigin): number {
    const ids = addresses.map(({ address, port }) => hostPort(address, port));
    return this.#findNextHop(`partner|${name}|${ids}`, addresses, undefined);
  }

  #findNextHop(name: string, to: readonly GatewayAddress[], host: string | undefined): number {
    const known = this.#clusterByKey.get(name);
    if (known !== undefined) return known;
    const first = this.#slots(name);
    const endpoints = to.map(({ address, port }, at) => {
      const slots = this.#endpointSlots(at === 0 ? name : `${name}|${at}`, host);
      const unnamed = { mesh: undefined, workload: "", namespace: "", labels: {} };
      const id = hostPort(address, port);
      return this.endpoints.push({ id, address, port, weight: 1, ...unnamed, host, slots }) - 1;
    });
    this.#clusterByKey.set(name, this.clusters.length);
    this.clusters.push({
      name,
      service: -1,
      port: MESH_PORT,
      subset: undefined,
      ...(host !== undefined && { endsWithHost: true }),
      endpoints,
      balancer: "round_robin",
      outlier: undefined,
      limits: { ...DEFAULT_LIMITS, connectTimeoutMs: PASSTHROUGH_CONNECT_TIMEOUT_MS },
      slots: clusterSlotsFrom(first),
    });
    return this.clusters.length - 1;
  }

  #make(
    query: ClusterQuery,
    service: ServiceSource,
    port: PortSource,
    rule: MergedRule | undefined,
    isCommon: boolean,
    secured?: Secured,
  ): Cluster | undefined {
    const { service: index, subset, clientNamespace } = query;
    const chosen =
      subset === undefined ? undefined : rule?.subsets.find(({ name }) => name === subset);
    if (subset !== undefined && chosen === undefined) return undefined;
    const policy = this.#secure(policyOf(rule, chosen, port.port), secured, rule);
    if (policy === undefined) return undefined;
    const labels = chosen?.labels ?? {};
    const name = `outbound|${labelOf(port)}|${subset ?? ""}|${service.host}`;
    const variant = variantOf(query, port, secured);
    const key = `${name}${isCommon ? "" : `@${clientNamespace}`}${variant}`;
    const first = this.#slots(key);
    const overMs = policy.limits.retryBudget?.overMs;
    if (port.isOriginalDst) this.#warnIfUnusedWithOriginalDst(service, rule, policy, subset);
    this.#warnIfHashKeyUnavailable(service, port, rule, policy);
    const { clientTls } = policy;
    const isNowhere = port.isOriginalDst && subset === undefined;
    const usesOriginalDst = (isNowhere || policy.passesThrough) && policy.tls !== "mutual";
    const all = this.#endpointsOf(service, port, labels, { policy, rule, variant });
    const byReadiness = this.#splitByReadiness(all);
    this.#warnIfParsed(service, port, secured, byReadiness.endpoints);
    return {
      name,
      service: index,
      port: port.port,
      subset,
      ...byReadiness,
      ...(usesOriginalDst ? { isOriginalDst: true } : {}),
      balancer: policy.balancer,
      ...policy.options,
      ...(needsHttp2(query, port) ? { isGrpc: true } : {}),
      limits: policy.limits,
      ...this.#ejection(service, rule, policy, byReadiness.endpoints),
      ...(clientTls === undefined ? {} : { tls: { names: port.certificateNames, ...clientTls } }),
      slots: {
        ...clusterSlotsFrom(first),
        ...(overMs && { recent: { first: this.#slots(`recent|${key}`), overMs } }),
      },
    };
  }

  /**
   * Adds a BackendTLSPolicy's TLS, which leaves mesh mTLS as it is. A DestinationRule's `tls` takes
   * precedence, unless it is ISTIO_MUTUAL and so concerns only the mesh. Returns undefined if no
   * server is trusted, or the Gateway may not use its certificate.
   */
  #secure(
    policy: ClusterPolicy,
    secured: Secured | undefined,
    rule: MergedRule | undefined,
  ): ClusterPolicy | undefined {
    if (secured === undefined) return policy;
    const { title, tls, client } = secured;
    if (policy.tls !== undefined && policy.tls !== "mutual") {
      const reason = `is not used: ${rule?.titles[0]} has \`tls\` for the same service`;
      this.#deps.problems.warn(title, "spec.targetRefs", reason);
      return policy;
    }
    if (tls === undefined || client.isRefused) return undefined;
    const { certificate } = client;
    const clientTls = certificate === undefined ? tls : { ...tls, credential: certificate };
    return { ...policy, clientTls };
  }

  /** An agent parses a port that is declared as HTTP, so no TLS handshake reaches its app. */
  #warnIfParsed(
    { host }: ServiceSource,
    { port, protocol }: PortSource,
    secured: Secured | undefined,
    endpoints: readonly number[],
  ): void {
    if (secured === undefined || protocol !== "http") return;
    if (endpoints.some((one) => this.endpoints[one]?.host !== undefined))
      this.#deps.problems.warn(
        secured.title,
        "spec.targetRefs",
        `fails on port ${port} of ${host}, which is declared as plaintext HTTP: declare it as HTTPS`,
      );
  }

  /** Warns about hashing by header, cookie or parameter on a non-HTTP port. */
  #warnIfHashKeyUnavailable(
    { host }: ServiceSource,
    { port, protocol }: PortSource,
    rule: MergedRule | undefined,
    { options: { hashBy } }: ClusterPolicy,
  ): void {
    if (hashBy === undefined || hashBy.is === "source_ip") return;
    if (protocol === "tcp" || protocol === "udp")
      this.#deps.problems.warn(
        rule?.titles[0] ?? host,
        "spec.trafficPolicy.loadBalancer.consistentHash",
        `cannot hash by ${hashBy.is} on port ${port} of ${host}, which is not HTTP: any endpoint is chosen; only useSourceIp works there`,
      );
  }

  /**
   * Disables outlier detection for DYNAMIC_DNS, because the failures of one name would count
   * against all names.
   */
  #ejection(
    service: ServiceSource,
    rule: MergedRule | undefined,
    policy: ClusterPolicy,
    endpoints: readonly number[],
  ): Pick<Cluster, "outlier" | "goesByName"> {
    const { outlier } = policy;
    const { host } = service;
    if (!endpoints.some((one) => this.endpoints[one]?.address.startsWith("*"))) {
      this.#warnIfNeverEjected(service, rule, policy, endpoints);
      return { outlier };
    }
    if (outlier !== undefined)
      this.#deps.problems.warn(
        rule?.titles[0] ?? host,
        "spec.trafficPolicy.outlierDetection",
        `is not used for ${host}, whose resolution is DYNAMIC_DNS`,
      );
    return { outlier: undefined, goesByName: true };
  }

  /**
   * Warns if maxEjectionPercent is too low to eject any endpoint. Skips host names, which may
   * resolve to any number of endpoints.
   */
  #warnIfNeverEjected(
    { host }: ServiceSource,
    rule: MergedRule | undefined,
    { outlier }: ClusterPolicy,
    endpoints: readonly number[],
  ): void {
    if (outlier === undefined || endpoints.length === 0) return;
    const { maxEjectionPercent: percent } = outlier;
    if (percent === 0 || percent * endpoints.length >= 100) return;
    if (endpoints.some((index) => this.endpoints[index]?.lookup !== undefined)) return;
    this.#deps.problems.warn(
      rule?.titles[0] ?? host,
      "spec.trafficPolicy.outlierDetection.maxEjectionPercent",
      `is ${percent}, so no endpoint is ever ejected when there are fewer than ${Math.ceil(100 / percent)}, as in Envoy: ${host} or a subset of it has fewer`,
    );
  }

  /**
   * Warns about settings that need known endpoints (subsets, ejection, mTLS), which resolution NONE
   * does not have.
   */
  #warnIfUnusedWithOriginalDst(
    { host }: ServiceSource,
    rule: MergedRule | undefined,
    { outlier, tls }: ClusterPolicy,
    subset: string | undefined,
  ): void {
    const warn = (path: string, what: string): void =>
      this.#deps.problems.warn(
        rule?.titles[0] ?? host,
        path,
        `${what} for ${host}, whose resolution is NONE`,
      );
    if (subset !== undefined) warn("spec.subsets", `${subset} has no endpoint`);
    if (outlier !== undefined) warn("spec.trafficPolicy.outlierDetection", "ejects no endpoint");
    if (tls === "mutual") warn("spec.trafficPolicy.tls.mode", "ISTIO_MUTUAL leaves no endpoint");
  }

  #splitByReadiness(all: readonly number[]): Pick<Cluster, "endpoints" | "unreadyEndpoints"> {
    const endpoints = all.filter((at) => !this.endpoints[at]?.isUnready);
    const unreadyEndpoints = all.filter((at) => this.endpoints[at]?.isUnready);
    return unreadyEndpoints.length === 0 ? { endpoints } : { endpoints, unreadyEndpoints };
  }

  #endpointsOf(
    service: ServiceSource,
    port: PortSource,
    labels: Labels,
    by: {
      readonly policy: ClusterPolicy;
      readonly rule: MergedRule | undefined;
      readonly variant: string;
    },
  ): number[] {
    const found: number[] = [];
    const seen = new Set<string>();
    const isUdp = port.protocol === "udp";
    const hasTwin = service.ports.some((one) => one !== port && one.port === port.port);
    for (const source of service.endpoints) {
      const target = source.ports.find(
        (one) => one.port === port.port && (!hasTwin || (one.isUdp === true) === isUdp),
      )?.targetPort;
      if (target === undefined || !this.#isInSubset(source, labels, service, by.rule)) continue;
      const remote = this.#deps.networks.routeTo(source);
      const { address, id } = endpointAddress(source, target, remote?.network);
      // An app may be listed for each of its roles, which change without a new version.
      const role = `${id} ${source.probedService}`;
      if (seen.has(role)) continue;
      if (!source.isUnready) seen.add(role);
      const way =
        remote === undefined
          ? this.#directRoute(service, source, { port, target, id }, by)
          : this.#gatewayRoute(service, source, { target, id, isUdp, remote }, by);
      const isUnused = source.isUnready && !source.isDrained && !source.isProbed;
      if (way === "none" || (isUnused && way.mesh === undefined)) continue;
      const { mesh } = way;
      found.push(
        this.#endpoint({ id, address, port: target, isUdp, service, source, mesh, ...by }),
      );
    }
    return found;
  }

  /** A waypoint belongs to every subset, because it selects the pod itself. */
  #isInSubset(
    source: EndpointSource,
    labels: Labels,
    { host }: ServiceSource,
    rule: MergedRule | undefined,
  ): boolean {
    if (source.istio?.tunnelTo === undefined) return labelsMatch(labels, source.labels);
    const reason = `select no pods of ${host}, because its waypoint does that: apply the routes in the cluster`;
    if (Object.keys(labels).length > 0)
      this.#deps.problems.warn(rule?.titles[0] ?? host, "spec.subsets", reason);
    return true;
  }

  /** Gateways forward only mTLS, and read only its SNI. */
  #gatewayRoute(
    service: ServiceSource,
    source: EndpointSource,
    at: {
      readonly target: number;
      readonly id: string;
      readonly isUdp: boolean;
      readonly remote: CrossNetworkRoute;
    },
    { policy }: { readonly policy: ClusterPolicy },
  ): { readonly mesh: MeshRoute } | "none" {
    const { target, id, isUdp, remote } = at;
    const route = isUdp ? undefined : this.#meshRoute(service, source, target, policy);
    const gateways = remote.gatewaysFor(service);
    const isPeer = route !== undefined && policy.peers?.includes(route.identity) !== false;
    if (isPeer && gateways.length > 0) {
      const serverName = nameAtGateway(service, source, target);
      return { mesh: { ...route, serverName, gateways } };
    }
    const why = isUdp
      ? "cross-network gateways do not carry UDP"
      : isPeer
        ? `no gateway there has the service among its \`hosts\``
        : "cross-network gateways carry only mTLS between agents";
    const reason = `leaves out ${id}, which is in another network: ${why}`;
    this.#deps.problems.warn(service.host, "spec.endpoints", reason);
    return "none";
  }

  /** Warns and returns "none" if the endpoint's label and the policy allow no way to dial it. */
  #directRoute(
    service: ServiceSource,
    source: EndpointSource,
    {
      port,
      target,
      id,
    }: { readonly port: PortSource; readonly target: number; readonly id: string },
    { policy, rule }: { readonly policy: ClusterPolicy; readonly rule: MergedRule | undefined },
  ): { readonly mesh: MeshRoute | undefined } | "none" {
    const { problems } = this.#deps;
    const toIstio = source.partner
      ? this.#partnerRoute(source.partner, target, policy)
      : istioRoute({ service, source, port, target, policy }, this.#deps);
    if (toIstio?.ok) return { mesh: toIstio.value };
    if (toIstio !== undefined) {
      problems.warn(service.host, "spec.endpoints", `leaves out ${id}: ${toIstio.error}`);
      return "none";
    }
    const ruleTitle = rule?.titles[0] ?? service.host;
    const headerProblem = proxyHeaderProblem(policy, source, port);
    if (headerProblem !== undefined) {
      const reason = `leaves out ${id}, ${headerProblem}`;
      problems.warn(ruleTitle, "spec.trafficPolicy.proxyProtocol", reason);
      return "none";
    }
    const warn = (field: string, what: string): void =>
      problems.warn(ruleTitle, `spec.trafficPolicy.tls.${field}`, what);
    if (policy.tls === "external" && source.hasAgent)
      warn(
        "mode",
        `bypasses the agent of ${id} and sends no identity: write ISTIO_MUTUAL for workloads`,
      );
    const mesh = this.#meshRoute(service, source, target, policy);
    if (policy.tls !== "mutual") return { mesh };
    if (mesh === undefined)
      warn(
        "mode",
        `ISTIO_MUTUAL leaves out ${id}: it has no agent to accept mTLS, and no serviceAccount of a sidecar`,
      );
    else if (policy.peers?.includes(mesh.identity) === false)
      warn("subjectAltNames", `leaves out ${id}, whose identity is ${mesh.identity}`);
    else return { mesh };
    return "none";
  }

  /** No rule turns its mTLS off. */
  #partnerRoute(partner: PartnerOrigin, target: number, { peers }: ClusterPolicy) {
    const { name, identity } = partner;
    if (peers?.includes(identity) === false)
      return err(`the subjectAltNames of its DestinationRule lack ${identity}`);
    return ok<MeshRoute>({
      port: MESH_PORT,
      serverName: partner.serverNameAt(target),
      identity,
      tunnelTo: PARTNER_TUNNEL,
      gateways: this.#deps.networks.addressesOf(partner),
      partner: name,
    });
  }

  /**
   * Returns undefined for plaintext. Auto mTLS follows the destination's mTLS mode, as in Istio.
   */
  #meshRoute(
    service: ServiceSource,
    source: EndpointSource,
    port: number,
    { tls }: ClusterPolicy,
  ): MeshRoute | undefined {
    if (!source.hasAgent || tls === "disable" || tls === "external") return undefined;
    const { peerAuthentications, trustDomain } = this.#deps;
    const { namespace, serviceAccount } = source;
    const mode = peerAuthentications.modeOf(namespace, source.labels, port);
    if (tls === undefined && mode === "disable") return undefined;
    return {
      port: MESH_PORT,
      serverName: writeServerName(targetOf(service, source, port)),
      identity: spiffeIdOf({ trustDomain, namespace, serviceAccount }),
    };
  }

  /**
   * Ejection state belongs to an outlier policy, so clusters with different policies do not share
   * endpoints. Nor do rules of different namespaces: a namespace's writer can make its own calls
   * fail, and must not cause ejections for others. Nor do variants or expected identities, because
   * only one of them may fail.
   */
  #endpoint(made: {
    readonly id: string;
    readonly address: string;
    readonly port: number;
    readonly isUdp: boolean;
    readonly service: ServiceSource;
    readonly source: EndpointSource;
    readonly mesh: MeshRoute | undefined;
    readonly policy: ClusterPolicy;
    readonly rule: MergedRule | undefined;
    readonly variant: string;
  }): number {
    const { id, address, port, isUdp, service, source, mesh, policy, rule, variant } = made;
    const outlier = policy.outlier
      ? `${rule?.namespace}${JSON.stringify(policy.outlier)}${variant}`
      : "";
    const { lookup } = source;
    const kind = `${isUdp ? "|udp" : ""}${lookup === undefined ? "" : `|${lookup}`}`;
    const peer = mesh
      ? `${mesh.tunnelTo ?? mesh.serverName}|${mesh.identity}|${mesh.otherIdentities ?? ""}`
      : "plain";
    const key = `${service.host}|${id}|${peer}|${outlier}${kind}`;
    // The counters keep their key, because requests outlast a change of readiness.
    const indexKey = `${key}|${source.isUnready}|${source.isProbed}|${source.probedService}|${source.healthCheck?.name}`;
    const known = this.#endpointByKey.get(indexKey);
    if (known !== undefined) return known;
    this.#endpointByKey.set(indexKey, this.endpoints.length);
    this.endpoints.push({
      id,
      address,
      port,
      weight: source.weight,
      mesh,
      workload: source.workload,
      namespace: source.namespace,
      labels: source.labels,
      host: hostOf(source),
      slots: this.#endpointSlots(key, hostOf(source)),
      ...(source.otherAddresses === undefined || mesh === undefined
        ? {}
        : { otherAddresses: source.otherAddresses.map((one) => canonicalAddress(one) ?? one) }),
      ...readinessOf(source),
      ...(source.healthCheck && { healthCheck: source.healthCheck }),
      ...conflictsOf(source, port, isUdp),
      ...(isUdp ? { isUdp } : {}),
      ...(lookup === undefined ? {} : { lookup: this.#lookup(lookup, key) }),
    });
    return this.endpoints.length - 1;
  }

  #endpointSlots(key: string, host: string | undefined): EndpointSlots {
    const first = this.#slots(`endpoint|${key}`);
    return {
      ...slotsFrom(first),
      hostHealth: host === undefined ? undefined : this.#slots(`host|${host}`),
    };
  }

  #lookup(takes: Lookup, key: string): NameLookup {
    if (takes === "first") return { takes };
    const slots = Array.from({ length: ADDRESSES_PER_NAME_MAX }, (_, position) =>
      this.#slots(`endpoint|${key}|${position}`),
    );
    return { takes, slots };
  }

  #slots(key: string): number {
    this.#deps.problems.work?.spend(1);
    const first = this.#deps.slots.take(key);
    if (first !== undefined) return first;
    this.#deps.problems.error(
      "mesh",
      "",
      "has more clusters and endpoints than this agent has shared counters for; raise its limit",
    );
    return 0;
  }

  /** Identifies a rule, or a variant of a service, in a key. */
  #numberOf(subject: MergedRule | ServiceSource | undefined): number {
    if (subject === undefined) return -1;
    return this.#numbers.getOrInsert(subject, this.#numbers.size);
  }
}

/** Returns why the endpoint would not accept a PROXY header, or undefined if it would. */
function proxyHeaderProblem(
  { options, tls }: ClusterPolicy,
  { hasAgent }: EndpointSource,
  { protocol }: PortSource,
): string | undefined {
  const acceptsHeader = !hasAgent || tls === "disable" || tls === "external" || protocol === "tcp";
  return options.preamble?.is !== "proxy_header" || acceptsHeader
    ? undefined
    : "whose agent parses HTTP and identifies the client to the app itself";
}

/** False for a port that is declared as HTTP/2, whose ordinary cluster is sufficient. */
const needsHttp2 = ({ isGrpc }: ClusterQuery, { wireProtocol }: PortSource): boolean =>
  isGrpc === true && wireProtocol !== "http2";

/** Distinguishes the clusters of one port whose connections differ because of the Gateway API. */
const variantOf = (query: ClusterQuery, port: PortSource, secured: Secured | undefined): string =>
  `${secured === undefined ? "" : `|${secured.title} ${secured.client.certificate ?? ""}`}${needsHttp2(query, port) ? "|grpc" : ""}`;
const labelOf = ({ port, protocol }: PortSource): string =>
  protocol === "udp" ? `${port}/udp` : `${port}`;
function conflictsOf(
  { portConflicts = [] }: EndpointSource,
  port: number,
  isUdp: boolean,
): Pick<Endpoint, "conflictAddresses"> {
  const conflicts = portConflicts
    .map(parseListenAddress)
    .filter((one) => one.port === port && one.isUdp === isUdp);
  return conflicts.length === 0
    ? {}
    : { conflictAddresses: conflicts.map(({ address }) => address) };
}

const readinessOf = ({
  isUnready,
  isProbed,
  isDrained,
  probedService,
  closeAfterDownMs,
}: EndpointSource) => ({
  ...(probedService !== undefined && { probedService }),
  ...(closeAfterDownMs !== undefined && { closeAfterDownMs }),
  ...(isUnready && { isUnready }),
  ...(isProbed && { isProbed }),
  ...(isDrained && { isDrained }),
});

/** The host whose health applies. Failed dials decide that of a partner's, as in another network. */
const hostOf = ({ hasAgent, host, partner }: EndpointSource): string | undefined =>
  partner ? `${partner.name}/${partner.host}` : hasAgent ? host : undefined;

/** Returns the canonical form of an address or host name, and the Endpoint's id. */
function endpointAddress(source: EndpointSource, port: number, network: string | undefined) {
  const { address: written, partner } = source;
  const address = written.includes(":") ? (canonicalAddress(written) ?? written) : written;
  if (partner !== undefined) return { address, id: `${hostOf(source)}:${port}` };
  return { address, id: `${network === undefined ? "" : `${network}/`}${hostPort(address, port)}` };
}

const clusterSlotsFrom = (first: number): Cluster["slots"] => ({
  connections: first,
  pending: first + 1,
  requests: first + 2,
  retries: first + 3,
});
