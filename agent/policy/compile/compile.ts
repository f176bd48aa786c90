// Compiles resources and endpoints into a snapshot. Istio's semantics for every kind are decided
// here, so the data path only does lookups. The function is pure and total: any input gives a
// snapshot, with errors and warnings in `problems`. A snapshot with an error must not be run, and
// the affected parts fail closed anyway.

import { NETWORK, networksOfHosts } from "#agent/api/networks.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { hostIdentity, SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { trustedNamespacesIn } from "#agent/api/security/trusted-namespaces.ts";
import { isDrainedBy, WHOLE_HOST } from "#agent/api/session/drain.ts";
import type { CatalogEndpoint, CatalogService, MeshSettings } from "#agent/api/session/session.ts";
import type { Problem } from "#agent/base/result.ts";
import { hasNoProcess, type LocalWorkload, mtlsOf } from "#agent/policy/local-workload.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { isPublic, namespaceOf } from "#agent/policy/match/exported.ts";
import { dnsNames, HostResolver, meshHost, namesakesOf } from "#agent/policy/match/hosts.ts";
import { isPublicTopLevel } from "#agent/policy/match/public-top-level.ts";
import type { PortView, Service, ServicePort, Snapshot } from "#agent/policy/snapshot.ts";
import { compileGateways } from "./gateways/gateways.ts";
import { compileUdpGateways } from "./gateways/udp-gateways.ts";
import type { PortDraft, SlotDraft } from "./inputs/allocators.ts";
import { outboundPolicyOf, pathNormalizationOf } from "./inputs/mesh-config.ts";
import { dataThreadsOf } from "./inputs/proxy-config.ts";
import { ReferenceGrants } from "./inputs/reference-grants.ts";
import { ProblemList } from "./inputs/rule.ts";
import { type Sources, sortSources } from "./inputs/sources.ts";
import type { WorkMeter } from "./inputs/work-meter.ts";
import { ConnectionRoutes } from "./routes/connection-routes.ts";
import { HttpRoutes } from "./routes/http-route-hosts.ts";
import { servedGateways } from "./routes/listeners.ts";
import { Rollouts } from "./routes/rollouts.ts";
import { Routes } from "./routes/routes.ts";
import { AutoPassthrough } from "./services/auto-passthrough.ts";
import { BackendTlsPolicies } from "./services/backend-tls.ts";
import { Clients } from "./services/clients.ts";
import { Clusters } from "./services/clusters.ts";
import { DestinationRules } from "./services/destination-rules.ts";
import { instancesOf, warnAboutHeadlessRoutes } from "./services/headless.ts";
import { compileHealthChecks } from "./services/health-checks.ts";
import { withMeshNamesResolved } from "./services/mesh-name-endpoints.ts";
import { Networks } from "./services/networks.ts";
import { compilePartners } from "./services/partners.ts";
import { PeerAuthentications } from "./services/peer-authentication.ts";
import { proxyHeadersOf } from "./services/probe-routes.ts";
import {
  collectServices,
  type PortSource,
  type ServiceSource,
  visibleSource,
  withUndeclared,
} from "./services/services.ts";
import { markHidden, SidecarScopes } from "./services/sidecar-scope.ts";
import { keepaliveOf } from "./services/traffic-policy.ts";
import { withNamesBelow } from "./services/wildcard-hosts.ts";
import { compileDynamicPeers } from "./workloads/dynamic-ports.ts";
import { compileExtAuthzProviders } from "./workloads/ext-authz.ts";
import { withIngress } from "./workloads/ingress.ts";
import { withOpaqueDenied } from "./workloads/oidc-denials.ts";
import { Telemetries } from "./workloads/telemetry.ts";
import { compileWorkloads, localWorkloads, selectorOf } from "./workloads/workloads.ts";

export interface CompileInput {
  readonly epoch: number;
  readonly version: number;
  readonly mesh: MeshSettings;
  /** The host that will run the snapshot. */
  readonly host: { readonly name: string; readonly addresses: readonly string[] };
  /** This host's drains. Absent: none. */
  readonly drained?: readonly string[] | undefined;
  readonly taskHost?: Snapshot["taskHost"];
  readonly released?: Snapshot["released"];
  readonly resources: readonly ResourceDocument[];
  readonly services: readonly CatalogService[];
  /** Keyed by the service's host. */
  readonly endpoints: ReadonlyMap<string, readonly CatalogEndpoint[]>;
  /**
   * From SlotAllocator.draft() and PortAllocator.draft(). Adopt both drafts when the snapshot goes
   * live.
   */
  readonly slots: SlotDraft;
  readonly ports: PortDraft;
}

export interface Compiled {
  readonly snapshot: Snapshot;
  readonly problems: readonly Problem[];
  /**
   * By the title of each Rollout that applies to a route: 0 if only its old version has a subset and endpoints,
   * 100 if only its new one has, and otherwise undefined.
   */
  readonly forcedWeights: ReadonlyMap<string, number | undefined>;
}

/**
 * Compiles only the access rules of this host's workloads. It skips routes, clusters and endpoints,
 * so it costs a fraction of a full compile in a large mesh. The ports' `services` index the
 * returned service list. A gateway's host is compiled in full, because its routes select policies.
 */
export function compileWorkloadsOf(input: CompileInput): Pick<
  Snapshot,
  "workloads" | "gateways" | "pathNormalization"
> & {
  readonly services: readonly { readonly host: string }[];
} {
  const problems = new ProblemList();
  const sources = sortSources(input.resources, problems);
  if (localWorkloads(input.host.name, sources).some(({ spec }) => selectorOf(spec).is === "agent"))
    return compile(input).snapshot;
  const services = collectServices(
    input,
    sources,
    problems,
    groupClients(input, sources, problems),
  );
  const { rootNamespace } = input.mesh;
  const hosts = new HostResolver(services);
  const workloads = compileWorkloads({
    ...input,
    mesh: {
      ...input.mesh,
      extAuthzProviders: compileExtAuthzProviders(sources, { services, hosts }, problems),
    },
    host: canonicalHost(input.host),
    sources: { ...sources, KubernetesGateway: servedGateways(sources, problems) },
    hosts,
    services,
    peerAuthentications: new PeerAuthentications(
      sources.PeerAuthentication,
      rootNamespace,
      problems,
    ),
    problems,
  });
  return {
    workloads: withOpaqueDenied(workloads, [], problems),
    services,
    pathNormalization: pathNormalizationOf(sources.MeshConfig),
  };
}

/**
 * The namespace for clients that are not workloads of this host. It has no DestinationRules, so
 * they get the common view.
 */
const COMMON_NAMESPACE = SYSTEM_NAMESPACE;

/** With a meter, throws WorkExceeded at its limit. */
export function compile(input: CompileInput, work?: WorkMeter): Compiled {
  const model = resolveModel(input, work);
  const { sources, problems, host } = model;
  const { rootNamespace, trustDomain } = input.mesh;
  const routing = compileRouting(input, model);
  const { clusters, rollouts } = routing;
  warnAboutPublicNames(model.services, problems);
  const compiledServices = compileOutbound(model, routing);
  const { workloads, gateways, udpGateways } = compileInbound(input, model, routing);
  const { hostScope, scopedWorkloads, telemetries } = applyScopes(input, model, workloads);
  const trustedNamespaces = trustedNamespacesIn(sources.KubernetesCluster);
  const audit = sources.MeshConfig[0]?.spec.audit;
  const keepalive = sources.MeshConfig[0]?.spec.tcpKeepalive;
  const pathNormalization = pathNormalizationOf(sources.MeshConfig);
  const outboundPolicy = outboundPolicyOf(sources.MeshConfig, input.mesh);
  const markedServices = markHidden(
    compiledServices,
    [hostScope, ...scopedWorkloads],
    outboundPolicy,
    (...port) => clusters.findPassthrough(...port),
  );
  const isDrained =
    input.drained?.includes(WHOLE_HOST) ||
    scopedWorkloads.some((workload) => workload.isDrained && workload.selector.is === "agent");
  const dataThreads = dataThreadsOf(sources.ProxyConfig, workloads, rootNamespace);
  const healthChecks = compileHealthChecks({ ...model, ...routing });
  return {
    snapshot: {
      epoch: input.epoch,
      version: input.version,
      trustDomain,
      ...(trustedNamespaces.length === 0 ? {} : { trustedNamespaces }),
      ...compilePartners(sources.TrustDomain, host.name),
      host: {
        ...host,
        identity: hostIdentity(trustDomain, host.name),
        ...hostScope,
        ...telemetries.of(),
      },
      workloads: withOpaqueDenied(scopedWorkloads, [...gateways, ...udpGateways], problems),
      ...(isDrained ? { isDrained } : {}),
      ...(input.released && { released: input.released }),
      ...(input.taskHost && { taskHost: input.taskHost }),
      ...(gateways.length === 0 ? {} : { gateways }),
      ...(udpGateways.length === 0 ? {} : { udpGateways }),
      ...(input.mesh.gateways === undefined ? {} : { gatewayIdentities: input.mesh.gateways }),
      ...compileDynamicPeers(input.mesh, routing.networks.own),
      services: markedServices,
      clusters: clusters.clusters,
      endpoints: clusters.endpoints,
      ...(rollouts.running.length === 0 ? {} : { rollouts: rollouts.running }),
      ...(healthChecks.length === 0 ? {} : { healthChecks }),
      ...proxyHeadersOf(workloads, model.services, routing.rules),
      outboundPolicy,
      ...(pathNormalization === undefined ? {} : { pathNormalization }),
      ...(keepalive && { keepalive: keepaliveOf(keepalive) }),
      ...(audit === undefined ? {} : { audit }),
      ...(dataThreads === undefined ? {} : { dataThreads }),
      ...(problems.closedParts.length === 0 ? {} : { failClosed: problems.closedParts }),
    },
    problems: problems.all,
    forcedWeights: rollouts.forcedWeights,
  };
}

type Model = ReturnType<typeof resolveModel>;
type Routing = ReturnType<typeof compileRouting>;

/** The sorted resources and the services that they declare, which every later pass reads. */
function resolveModel(input: CompileInput, work: WorkMeter | undefined) {
  const problems = new ProblemList(work);
  const sources = sortSources(input.resources, problems);
  const clients = groupClients(input, sources, problems);
  const declared = collectServices(input, sources, problems, clients);
  const services = withNamesBelow(withMeshNamesResolved(declared, problems), sources);
  const hosts = new HostResolver(services);
  const { rootNamespace } = input.mesh;
  const peerAuthentications = new PeerAuthentications(
    sources.PeerAuthentication,
    rootNamespace,
    problems,
  );
  const host = canonicalHost(input.host);
  return { host, problems, sources, clients, services, hosts, peerAuthentications };
}

/** The clusters and routes, which clients and gateways share. Both add clusters on demand. */
function compileRouting(input: CompileInput, model: Model) {
  const { sources, services, hosts, clients, peerAuthentications, problems } = model;
  const { rootNamespace, trustDomain } = input.mesh;
  const rules = new DestinationRules(sources.DestinationRule, { ...model, rootNamespace });
  const ownNetwork = networksOfHosts(input.resources, (title, reason) =>
    problems.warn(title, `metadata.labels["${NETWORK}"]`, reason),
  ).get(input.host.name);
  const networks = new Networks(ownNetwork, input.mesh.networkGateways, input.mesh.partnerGateways);
  const clusters = new Clusters({
    services,
    networks,
    rules,
    backendTls: new BackendTlsPolicies(sources, { services, hosts, problems }),
    peerAuthentications,
    trustDomain,
    partners: sources.TrustDomain.map(({ name }) => name),
    commonNamespace: COMMON_NAMESPACE,
    slots: input.slots,
    problems,
  });
  // Whole-service clusters are created before any route, so that direct dials find their endpoints
  // and not those of a subset's policy.
  services.forEach(({ ports }, service) => {
    for (const { port, protocol } of ports)
      clusters.find({
        service,
        port,
        isUdp: protocol === "udp",
        subset: undefined,
        clientNamespace: COMMON_NAMESPACE,
      });
  });
  const grants = new ReferenceGrants(sources.ReferenceGrant);
  const known = { services, hosts, clusters, problems };
  const rollouts = new Rollouts(sources.Rollout, { ...known, slots: input.slots });
  const httpRoutes = new HttpRoutes(sources, { ...known, sources, grants, rollouts });
  const connectionRoutes = new ConnectionRoutes(sources, { ...known, sources, grants });
  const routes = new Routes(sources.VirtualService, {
    ...known,
    clients,
    httpRoutes,
    connectionRoutes,
    rollouts,
  });
  return { rules, networks, clusters, grants, rollouts, httpRoutes, connectionRoutes, routes };
}

/** The services as this host's clients see them. */
function compileOutbound(model: Model, { rules, routes, clusters }: Routing): Service[] {
  const { services, clients, problems } = model;
  const limited = services.filter(({ exportTo, others }) => others || !isPublic(exportTo));
  const overriding = new Set(
    clients.keys.filter(
      (client) =>
        client !== namespaceOf(client) ||
        rules.overridesFor(client, services) ||
        limited.some(
          (service) => visibleSource(service, client) !== visibleSource(service, COMMON_NAMESPACE),
        ),
    ),
  );
  const differing = clients.keys.filter(
    (client) => overriding.has(client) || routes.mayDifferFor(client, COMMON_NAMESPACE),
  );
  const compiledServices = compileServices(services, clients.namespaces, (service, port) =>
    portViews({ service, port, clients: differing, overriding, routes, clusters }),
  );
  warnAboutHeadlessRoutes(compiledServices, problems);
  return compiledServices;
}

/** The workloads and gateways that this host serves. */
function compileInbound(input: CompileInput, model: Model, routing: Routing) {
  const { sources, services, problems } = model;
  const serving = {
    ...model,
    sources: { ...sources, KubernetesGateway: servedGateways(sources, problems) },
  };
  const extAuthzProviders = compileExtAuthzProviders(sources, model, problems);
  const mesh = { ...input.mesh, extAuthzProviders };
  const workloads = compileWorkloads({ ...input, ...serving, mesh });
  const { clusters, networks } = routing;
  const neighbours = new AutoPassthrough({
    services,
    clusters,
    network: networks.own,
    trustDomains: sources.TrustDomain,
  });
  const deps = { ...serving, ...routing, workloads, neighbours };
  return { workloads, gateways: compileGateways(deps), udpGateways: compileUdpGateways(deps) };
}

/** Applies the Sidecar and Telemetry resources to the host and its workloads. */
function applyScopes(input: CompileInput, model: Model, workloads: readonly LocalWorkload[]) {
  const { host, sources, services, hosts, clients, peerAuthentications, problems } = model;
  const { rootNamespace } = input.mesh;
  const scopes = new SidecarScopes(services, clients);
  const hostScope = scopes.of({ namespace: COMMON_NAMESPACE, labels: {} });
  const telemetries = new Telemetries(sources, { services, hosts, rootNamespace }, problems);
  const scopedWorkloads = workloads.map((workload) => ({
    ...workload,
    ...scopes.of(workload),
    ...telemetries.of(workload),
    ...(isDrainedBy(input.drained, `${workload.namespace}/${workload.name}`)
      ? { isDrained: true as const }
      : {}),
    ...listenersOf(workload, scopes, model),
    ports: withIngress(workload, clients.sidecarOf(workload), {
      mtlsOf: (port) =>
        mtlsOf(peerAuthentications.resolve(workload.namespace, workload.labels, port)),
      appAddress: host.addresses[0] ?? "127.0.0.1",
      slots: input.slots,
      problems,
    }),
  }));
  return { hostScope, scopedWorkloads, telemetries };
}

/**
 * Egress listeners need a process selector, because the kernel must attribute the calls to the
 * workload.
 */
function listenersOf(
  workload: LocalWorkload,
  scopes: SidecarScopes,
  { clients, problems }: Model,
): Pick<LocalWorkload, "listeners"> {
  const listeners = scopes.listenersOf(workload);
  if (listeners.length === 0) return {};
  if (!hasNoProcess(workload.selector)) return { listeners };
  problems.warn(
    clients.sidecarOf(workload)?.title ?? "",
    "spec.egress",
    `has local ports that ${workload.namespace}/${workload.name} cannot use: its Workload names no user, group or slice`,
  );
  return {};
}

const canonicalHost = ({ name, addresses }: CompileInput["host"]): CompileInput["host"] => ({
  name,
  addresses: addresses.map((text) => canonicalAddress(text) ?? text),
});

const groupClients = (input: CompileInput, sources: Sources, problems: ProblemList): Clients =>
  new Clients(localWorkloads(input.host.name, sources), {
    sources,
    rootNamespace: input.mesh.rootNamespace,
    createResolver: () => new HostResolver(withUndeclared(input.services, sources)),
    problems,
  });

function warnAboutPublicNames(services: readonly ServiceSource[], problems: ProblemList): void {
  for (const { host, name, namespace, isForeign } of services)
    if (!isForeign && host === meshHost(name, namespace) && isPublicTopLevel(namespace))
      problems.warn(
        `Namespace ${namespace}`,
        "",
        `is also a public top-level domain: its services resolve only as NAME.${namespace}.mesh`,
      );
}

function compileServices(
  services: readonly ServiceSource[],
  namespaces: readonly string[],
  viewsOf: (service: number, port: PortSource) => Views,
): Service[] {
  const names = dnsNames(services, namespaces);
  const namesakes = namesakesOf(services, names, namespaces);
  return services.map((source, i) => ({
    host: source.host,
    name: source.name,
    namespace: source.namespace,
    names: names[i] ?? [source.host],
    ...(namesakes[i] && { namesakes: namesakes[i] }),
    vip4: source.vip4,
    vip6: source.vip6,
    ...(source.addresses.length === 0 ? {} : { addresses: source.addresses }),
    ...(source.blocks.length === 0 ? {} : { blocks: source.blocks }),
    ...(source.undeclaredPorts === undefined ? {} : { undeclaredPorts: source.undeclaredPorts }),
    ...(source.isHeadless === undefined ? {} : { instances: instancesOf(source) }),
    ...compileExports(source),
    isExternal: source.isExternal,
    ...(source.within === undefined ? {} : { within: source.within }),
    ports: source.ports.map((port) => compilePort(port, viewsOf(i, port))),
  }));
}

function compileExports({
  namespace,
  exportTo = [],
  others,
}: ServiceSource): Pick<Service, "exportedTo"> {
  if (isPublic(exportTo)) return {};
  const named = exportTo.map((to) => (to === "." ? namespace : to));
  return { exportedTo: [...named, ...(others?.keys() ?? [])] };
}

interface Views {
  readonly common: PortView;
  readonly own: readonly (readonly [namespace: string, view: PortView])[];
}

const compilePort = (
  { port, name, protocol, wireProtocol, takesGrpcWeb, isTls, takesAll }: PortSource,
  { common, own }: Views,
): ServicePort => ({
  port,
  name,
  protocol,
  ...(wireProtocol === undefined ? {} : { wireProtocol }),
  ...(takesGrpcWeb === undefined ? {} : { takesGrpcWeb }),
  ...(isTls === undefined ? {} : { isTls }),
  ...(takesAll === undefined ? {} : { takesAll }),
  ...common,
  ...(own.length === 0 ? {} : { inNamespace: Object.fromEntries(own) }),
});

const NO_VIEW: PortView = { httpRoutes: [], tcpRoutes: [], cluster: -1 };

/**
 * A client gets its own view only if its ServiceEntries or DestinationRules change a cluster that
 * the port's routes use, or if it sees different VirtualServices or routes.
 */
function portViews(args: {
  readonly service: number;
  readonly port: PortSource;
  readonly clients: readonly string[];
  /** The clients whose clusters may differ from the common ones. */
  readonly overriding: ReadonlySet<string>;
  readonly routes: Routes;
  readonly clusters: Clusters;
}): Views {
  const { service, port, routes, clusters } = args;
  const common = routes.compilePort(service, port, COMMON_NAMESPACE) ?? NO_VIEW;
  const own: [string, PortView][] = [];
  const ownLookups = (): number => clusters.ownViews + routes.limitedDestinations;
  for (const client of args.clients) {
    const needsView =
      routes.differFor(client, COMMON_NAMESPACE, service, port.port) ||
      // A workload without a view would get its namespace's.
      own.some(([key]) => key === namespaceOf(client));
    if (!needsView && !args.overriding.has(client)) continue;
    const before = ownLookups();
    const view = routes.compilePort(service, port, client);
    if (view !== undefined && (needsView || ownLookups() > before)) own.push([client, view]);
  }
  return { common, own };
}
