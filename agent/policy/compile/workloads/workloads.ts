// Compiles this host's workloads: their process selectors, inbound ports and access policies.

import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { namedProbesOf } from "#agent/api/ironmesh/workload-probes.ts";
import type { ServiceEntrySpec } from "#agent/api/networking/service-entry.ts";
import { WORKLOADS_PER_HOST_MAX } from "#agent/api/schema/constants.ts";
import { isUdpPort } from "#agent/api/schema/port-protocol.ts";
import { spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import { CLOSED_ANNOTATION, readTaskLocations } from "#agent/contracts/hosts/task-mark.ts";
import type { PortDraft, SlotDraft } from "#agent/policy/compile/inputs/allocators.ts";
import { pathNormalizationOf } from "#agent/policy/compile/inputs/mesh-config.ts";
import { type PortProtocol, portProtocol } from "#agent/policy/compile/inputs/port-protocol.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { compileExports } from "#agent/policy/compile/services/partners.ts";
import type { PeerAuthentications } from "#agent/policy/compile/services/peer-authentication.ts";
import type { ServiceSource } from "#agent/policy/compile/services/services.ts";
import {
  areContainers,
  type FilterConfigs,
  type InboundPort,
  type LocalWorkload,
  type ProcessSelector,
  type Protocol,
} from "#agent/policy/local-workload.ts";
import { type HostResolver, meshHost } from "#agent/policy/match/hosts.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { compileAuthorization } from "./authorization.ts";
import { compileBodyLimits } from "./body-limits.ts";
import { compileCompression } from "./compression.ts";
import { compileConcurrencyLimit } from "./concurrency-limits.ts";
import { compileOtherPorts } from "./dynamic-ports.ts";
import { compileErrorPages } from "./error-pages.ts";
import { type ExtAuthzProviders, withoutLoops } from "./ext-authz.ts";
import { compileExternalRateLimits } from "./external-rate-limits.ts";
import type { FilterInputs } from "./filter-inputs.ts";
import { compileListenerPolicies } from "./listener-policies.ts";
import { declaredPortMtls } from "./loopback.ts";
import { compileOidc } from "./oidc.ts";
import { compilePlugins } from "./plugins.ts";
import {
  listenersServed,
  type PolicyTarget,
  policyScopeOf,
  type ServicePorts,
} from "./policy-targets.ts";
import { compileRateLimits } from "./rate-limits.ts";
import { compileTokenRules } from "./request-authentication.ts";
import { warnAboutSharedPorts } from "./shared-ports.ts";

type Workload = Rule<WorkloadSpec>;

/** One row per member of FilterConfigs. A compiler returns undefined if no policy applies. */
const FILTER_COMPILERS: {
  readonly [Name in keyof Required<FilterConfigs>]: (inputs: FilterInputs) => FilterConfigs[Name];
} = {
  oidc: compileOidc,
  rateLimits: compileRateLimits,
  bodyLimits: compileBodyLimits,
  listenerPolicies: compileListenerPolicies,
  errorPages: compileErrorPages,
  externalRateLimits: compileExternalRateLimits,
  concurrencyLimit: compileConcurrencyLimit,
  plugins: compilePlugins,
  compression: compileCompression,
};

interface WorkloadsDeps {
  readonly host: { readonly name: string; readonly addresses: readonly string[] };
  readonly sources: Sources;
  readonly hosts: HostResolver;
  readonly services: readonly ServiceSource[];
  readonly peerAuthentications: PeerAuthentications;
  readonly mesh: {
    readonly rootNamespace: string;
    readonly trustDomain: string;
    readonly extAuthzProviders: ExtAuthzProviders;
  };
  readonly ports: PortDraft;
  readonly slots: SlotDraft;
  readonly problems: ProblemList;
}

export const localWorkloads = (host: string, sources: Sources): readonly Workload[] =>
  sources.Workload.filter(({ spec }) => spec.hosts.includes(host));

/** Adds the services and listeners through which policies can target the workload. */
export const policyTargetOf = (workload: Workload, sources: Sources, hosts: HostResolver) => ({
  ...workload,
  backs: backedBy(workload, sources.ServiceEntry, hosts),
  serves: listenersServed(workload, sources),
});

export function compileWorkloads(deps: WorkloadsDeps): LocalWorkload[] {
  const compiled: LocalWorkload[] = [];
  const seen = new Map<string, string>();
  const local = localWorkloads(deps.host.name, deps.sources);
  deps.ports.keepOnly(new Set(local.map(({ namespace, name }) => `${namespace}/${name}`)));
  for (const workload of local) {
    const { name, namespace, labels, title, spec } = workload;
    const selector = selectorOf(spec);
    const processes = JSON.stringify(selector);
    const other = seen.get(processes);
    if (other !== undefined && !isEmpty(selector))
      deps.problems.error(
        title,
        "spec.process",
        `selects the same processes as ${other} on host ${deps.host.name}: give one of them a ${areContainers(selector) ? selector.is : "user"} of its own`,
      );
    seen.set(processes, title);
    const outboundPort = deps.ports.take(`${namespace}/${name}`);
    if (outboundPort === undefined) {
      deps.problems.error(
        title,
        "spec.hosts",
        `is one workload too many for ${deps.host.name}: the limit is ${WORKLOADS_PER_HOST_MAX} per host`,
      );
      continue;
    }
    const ports = inboundPorts(workload, deps);
    const target = policyTargetOf(workload, deps.sources, deps.hosts);
    meterPolicies(target, deps);
    warnAboutSharedPorts(target, deps.sources, deps.problems);
    const policies = compileAuthorization(deps.sources.AuthorizationPolicy, target, {
      ...deps.mesh,
      ignoresTrailingSlash: ignoresSlashIn(deps.sources),
    });
    const { hosts, mesh } = deps;
    const authorization = withoutLoops(policies, ports, {
      hosts,
      extAuthzProviders: mesh.extAuthzProviders,
    });
    const tokenRules = compileTokenRules(
      deps.sources.RequestAuthentication,
      target,
      deps.mesh.rootNamespace,
    );
    const undeclared = ports.filter(({ protocol }) => protocol === "auto");
    warnIfNoProtocol(title, undeclared, deps.problems);
    const filters = filterConfigsOf({
      ...deps,
      workload,
      target,
      inboundPorts: ports,
      ignoresTrailingSlash: ignoresSlashIn(deps.sources),
    });
    compiled.push({
      name,
      namespace,
      identity: spiffeIdOf({
        trustDomain: deps.mesh.trustDomain,
        namespace,
        serviceAccount: spec.serviceAccount,
      }),
      serviceAccount: spec.serviceAccount,
      labels,
      selector,
      ...taskOf(workload),
      outboundPort,
      ports,
      authorization,
      ...closureOf(workload, deps.host.name),
      ...(tokenRules.length === 0 ? {} : { tokenRules }),
      ...filters,
      ...probesOf(`${namespace}/${name}`, spec),
      ...workloadApiOf(spec),
      ...compileOtherPorts(workload, deps.peerAuthentications),
    });
  }
  return compiled;
}

/** Each workload compiles its own copy of every AuthorizationPolicy that applies to it. */
function meterPolicies(target: PolicyTarget, { sources, mesh, problems }: WorkloadsDeps): void {
  if (problems.work === undefined) return;
  for (const policy of sources.AuthorizationPolicy)
    if (policyScopeOf(policy, target, mesh.rootNamespace)) problems.work.spendOn(policy.spec);
}

/**
 * True for selectors without processes, which several workloads may share: gateways, and tasks that
 * have not started.
 */
const isEmpty = (selector: ProcessSelector): boolean =>
  selector.is === "agent" || (selector.is === "cgroups" && selector.cgroups.length === 0);

function closureOf({ namespace, annotations }: Workload, host: string): Partial<LocalWorkload> {
  if (!annotations?.[CLOSED_ANNOTATION]?.split(",").includes(host)) return {};
  const denial = {
    policy: `${namespace}/ironmesh.closed`,
    rules: [{ from: [], to: [], when: [] }],
  };
  return { isClosed: true, authorization: { deny: [denial], allow: [] } };
}

function taskOf(workload: Workload): Pick<LocalWorkload, "task"> {
  const task = readTaskLocations(workload);
  return task === undefined ? {} : { task };
}

const workloadApiOf = ({ workloadApi }: WorkloadSpec): Pick<LocalWorkload, "workloadApi"> =>
  workloadApi === undefined ? {} : { workloadApi };

function probesOf(workload: string, spec: WorkloadSpec): Pick<LocalWorkload, "probes"> {
  const probes = namedProbesOf(workload, spec);
  return probes.length === 0 ? {} : { probes };
}

/** True if a trailing slash in a path is not significant. */
const ignoresSlashIn = ({ MeshConfig }: Sources): boolean =>
  pathNormalizationOf(MeshConfig) === "strict";

function filterConfigsOf(inputs: FilterInputs): FilterConfigs {
  const configs = Object.entries(FILTER_COMPILERS).map(([name, compile]) => [
    name,
    compile(inputs),
  ]);
  return Object.fromEntries(configs.filter(([, config]) => config !== undefined));
}

/** Formats the ports for a message. Empty if there are none. */
const portsIn = (ports: readonly InboundPort[]): string =>
  ports.length === 0
    ? ""
    : `${ports.length === 1 ? "port" : "ports"} ${ports.map(({ appPort }) => appPort).join(", ")}`;

/**
 * Warns about ports without a protocol. The agent passes the client's identity to the app only if
 * it parses all traffic on the port (ADR 42).
 */
function warnIfNoProtocol(
  title: string,
  undeclared: readonly InboundPort[],
  problems: ProblemList,
): void {
  if (undeclared.length === 0) return;
  problems.warn(
    title,
    "spec.services",
    `declare no protocol for ${portsIn(undeclared)}, so the app does not get the client's identity (x-forwarded-client-cert): if it speaks HTTP, write \`protocol: HTTP\``,
  );
}

export function selectorOf({
  process: processes,
  numTrustedProxies: trustedProxies,
  proxyProtocol,
}: Pick<WorkloadSpec, "process" | "numTrustedProxies" | "proxyProtocol">): ProcessSelector {
  if (processes.agent === true)
    return {
      is: "agent",
      ...(trustedProxies === undefined ? {} : { trustedProxies }),
      ...(proxyProtocol === true ? { hasProxyHeader: true } : {}),
    };
  if (processes.others === true) return { is: "others" };
  if (processes.user !== undefined) return { is: "user", user: processes.user };
  if (processes.uid !== undefined) return { is: "uid", uid: processes.uid };
  if (processes.gid !== undefined) return { is: "gid", gid: processes.gid };
  if (processes.cgroups !== undefined) return { is: "cgroups", cgroups: processes.cgroups };
  if (processes.container !== undefined) return { is: "container", container: processes.container };
  if (processes.network !== undefined) return { is: "network", network: processes.network };
  return { is: "slice", slice: processes.slice ?? "" };
}

interface Declared {
  readonly host: string;
  readonly port: number;
  readonly targetPort: number;
  readonly spoken: PortProtocol;
}

/** Groups by the port that the app listens on, which several services may share. */
function inboundPorts(workload: Workload, deps: WorkloadsDeps): InboundPort[] {
  const { namespace, title, spec } = workload;
  const byTarget = new Map<
    string,
    { appPort: number; spoken: PortProtocol; services: InboundPort["services"][number][] }
  >();
  const all = declaredPorts(workload, deps.sources.ServiceEntry);
  // A partner reaches no UDP port, and no gateway, whose routes lead to other services.
  const { agent: isGateway } = spec.process;
  const exportable = (appPort: number): string[] =>
    all.flatMap(({ host, targetPort, spoken }) =>
      targetPort === appPort && spoken.protocol !== "udp" && !isGateway ? host : [],
    );
  for (const declared of all) {
    const service = deps.hosts.find(declared.host, namespace);
    if (service === undefined) continue;
    // A TCP and a UDP port with the same number are distinct.
    const target = `${declared.targetPort}${declared.spoken.protocol === "udp" ? "/udp" : ""}`;
    const known = byTarget.get(target);
    if (known === undefined)
      byTarget.set(target, {
        appPort: declared.targetPort,
        spoken: declared.spoken,
        services: [{ service, port: declared.port }],
      });
    else {
      const differ = mergeProtocol(known, declared.spoken);
      if (differ !== undefined)
        deps.problems.warn(
          title,
          "spec.services",
          `declare both ${differ.holds} and ${differ.other} for port ${declared.targetPort}; ${differ.holds} is used`,
        );
      known.services.push({ service, port: declared.port });
    }
  }
  const appAddress =
    spec.address === "loopback" ? "127.0.0.1" : (deps.host.addresses[0] ?? "127.0.0.1");
  return [...byTarget.values()].map(({ appPort, spoken, services }) => ({
    appAddress,
    appPort,
    ...spoken,
    ...(spec.numTrustedProxies === undefined ? {} : { trustedProxies: spec.numTrustedProxies }),
    ...(mayBePublished(spec) ? { isPublished: true } : {}),
    ...(isOpenWhileDown(spec, appPort, spoken.protocol) ? { isOpenWhileDown: true } : {}),
    ...(spoken.protocol !== "udp" && isExported(spec, appPort) ? { isExported: true } : {}),
    ...(spoken.protocol !== "udp" && compileExports(deps.sources.TrustDomain, exportable(appPort))),
    ...declaredPortMtls(workload, appPort, deps),
    services,
  }));
}

/**
 * Container runtimes publish ports as root, and use their own proxy process on loopback. A task in
 * a cgroup may have its own network.
 */
function mayBePublished(spec: WorkloadSpec): boolean {
  const { process: processes, address } = spec;
  const isRoot = processes.uid === 0 || processes.user === "root";
  const mayBe = areContainers(selectorOf(spec)) || isRoot || processes.cgroups !== undefined;
  return address !== "loopback" && mayBe;
}

const isExported = ({ services = [] }: WorkloadSpec, appPort: number): boolean =>
  services
    .flatMap((service) => (service.export === true ? service.ports : []))
    .some((port) => (port.targetPort ?? port.port) === appPort && !isUdpPort(port));

/** All services that share the app's port must set OPEN. */
export function isOpenWhileDown(
  { services = [] }: WorkloadSpec,
  appPort: number,
  protocol: Protocol,
) {
  const ports = services
    .flatMap((service) => service.ports)
    .filter((port) => (port.targetPort ?? port.port) === appPort && !isUdpPort(port));
  const isOpen = ports.every((one) => one.whileAgentIsDown === "OPEN");
  return protocol !== "udp" && ports.length > 0 && isOpen;
}

/**
 * Merges two protocol declarations for one app port. A declared protocol beats detection, and of
 * two declared ones the first wins.
 */
function mergeProtocol(
  known: { spoken: PortProtocol },
  declared: PortProtocol,
): { readonly holds: string; readonly other: string } | undefined {
  const [first, second] = [protocolName(known.spoken), protocolName(declared)];
  if (first === second) return undefined;
  if (known.spoken.protocol !== "auto") return { holds: first, other: second };
  known.spoken = declared;
  return { holds: second, other: first };
}

const protocolName = ({ protocol, wireProtocol, isTls, takesGrpcWeb }: PortProtocol): string => {
  if (takesGrpcWeb === true) return "grpc-web";
  return isTls === true ? "tls" : (wireProtocol ?? protocol);
};

/** The ports of the workload's own services, then those of the ServiceEntries that select it. */
export const declaredPorts = (
  workload: Workload,
  entries: readonly Rule<ServiceEntrySpec>[],
): Declared[] => [...ownPorts(workload), ...entryPorts(workload, entries)];

const ownPorts = ({ namespace, spec }: Workload): Declared[] =>
  (spec.services ?? []).flatMap((service) =>
    service.ports.map(({ port, targetPort = port, name, protocol }) => ({
      host: meshHost(service.name, namespace),
      port,
      targetPort,
      spoken: portProtocol(protocol, name, port),
    })),
  );

/** The ServiceEntries that select this workload by label, and so declare ports for it. */
const entriesOf = (
  { namespace, labels }: Workload,
  entries: readonly Rule<ServiceEntrySpec>[],
): readonly Rule<ServiceEntrySpec>[] =>
  entries.filter(({ namespace: of, spec }) => {
    const wanted = spec.workloadSelector?.labels;
    return of === namespace && wanted !== undefined && labelsMatch(wanted, labels);
  });

const entryPorts = (workload: Workload, entries: readonly Rule<ServiceEntrySpec>[]): Declared[] =>
  entriesOf(workload, entries).flatMap(({ spec }) =>
    spec.hosts.flatMap((host) =>
      spec.ports.map(({ number, targetPort, name, protocol }) => ({
        host,
        port: number,
        targetPort: ownPortFor(workload, { number, targetPort, name }),
        spoken: portProtocol(protocol, name, number),
      })),
    ),
  );

/** The services that `targetRefs` can name. */
const backedBy = (
  workload: Workload,
  entries: readonly Rule<ServiceEntrySpec>[],
  hosts: HostResolver,
): readonly ServicePorts[] => [
  ...(workload.spec.services ?? []).map(({ name, ports }) => ({
    kind: "Service" as const,
    name,
    ports: ports.map(({ port, targetPort = port }) => targetPort),
    hosts: [meshHost(name, workload.namespace)],
  })),
  ...entriesOf(workload, entries).map(({ name, spec }) => ({
    kind: "ServiceEntry" as const,
    name,
    ports: spec.ports.map((port) => ownPortFor(workload, port)),
    hosts: spec.hosts.map((host) => hosts.resolve(host, workload.namespace)),
  })),
];

/** The port on which the workload listens for a port of a ServiceEntry that selects it. */
const ownPortFor = (
  { spec: { ports = {} } }: Workload,
  port: Pick<ServiceEntrySpec["ports"][number], "name" | "number" | "targetPort">,
): number => new Map(Object.entries(ports)).get(port.name) ?? port.targetPort ?? port.number;
