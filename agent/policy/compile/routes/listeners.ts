// Resolves the listeners of Gateway API Gateways: which hosts serve them, and which routes they
// accept.

import type { ListenersSpec } from "#agent/api/gateway-api/gateway-api.ts";
import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import { GATEWAY_API_GROUP } from "#agent/api/schema/constants.ts";
import type { WholeGateway } from "#agent/policy/compile/inputs/listener-sets.ts";
import {
  type NamespaceLabels,
  selectsNamespace,
} from "#agent/policy/compile/inputs/namespace-selector.ts";
import type { RouteKind } from "#agent/policy/compile/inputs/reference-grants.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { meshHost } from "#agent/policy/match/hosts.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";

export interface Listener {
  /** The Gateway whose hosts serve the listener and whose TLS settings apply. */
  readonly gateway: Rule<WholeGateway>;
  /** The resource that declares the listener: that Gateway, or a ListenerSet. */
  readonly owner: Pick<Rule<unknown>, "name" | "namespace" | "title"> & {
    readonly kind: "Gateway" | "ListenerSet";
  };
  /** The listener's index in its owner. */
  readonly at: number;
  readonly spec: ListenersSpec["listeners"][number];
  /** `*` if the listener has no hostname. */
  readonly host: string;
}

/**
 * Returns the Gateway's own listeners, then those of its sets. Conflicting listeners are dropped.
 */
export function listenersOf(gateway: Rule<WholeGateway>, problems?: ProblemList): Listener[] {
  const served: Listener[] = [];
  for (const own of declaredListeners(gateway)) {
    // A listener that loses to an earlier resource displaces no other listener of its own.
    const left = own.filter((one) => !isDisplaced(one, served, problems));
    served.push(...distinct(left, problems));
  }
  return served;
}

function isDisplaced(one: Listener, earlier: readonly Listener[], problems?: ProblemList): boolean {
  const isTwin = ({ spec, host }: Listener): boolean =>
    spec.port === one.spec.port && spec.protocol === one.spec.protocol && host === one.host;
  const other = earlier.find((it) => isTwin(it) || sharesClients(one, it));
  if (other === undefined) return false;
  const [reason, text] = isTwin(other)
    ? (["HostnameConflict", "has the same port, protocol and hostname"] as const)
    : (["ProtocolConflict", `has protocol ${other.spec.protocol} on that port`] as const);
  problems?.warn(
    one.owner.title,
    `spec.listeners[${one.at}]`,
    `is not served: listener ${other.spec.name} of ${other.owner.title} ${text}`,
    { part: one.spec, reason },
  );
  return true;
}

/** All listeners as written: one list for the Gateway, then one for each of its sets. */
export function declaredListeners(gateway: Rule<WholeGateway>): Listener[][] {
  const { listeners, sets = [] } = gateway.spec;
  return [
    ownListeners(gateway, { ...gateway, kind: "Gateway" }, listeners),
    ...sets.map((set) =>
      ownListeners(gateway, { ...set, kind: "ListenerSet" }, set.spec.listeners),
    ),
  ];
}

/**
 * Drops all conflicting listeners of one resource, because the Gateway API lets none of them win.
 */
const distinct = (own: readonly Listener[], problems?: ProblemList): Listener[] =>
  own.filter((one) => {
    const other = own.find((it) => sharesClients(one, it));
    if (other !== undefined)
      problems?.warn(
        one.owner.title,
        `spec.listeners[${one.at}]`,
        `is not served, nor is listener ${other.spec.name}: they conflict on port ${one.spec.port}`,
        { part: one.spec, reason: "ProtocolConflict" },
      );
    return other === undefined;
  });

function sharesClients(one: Listener, other: Listener): boolean {
  const protocols = [one.spec.protocol, other.spec.protocol];
  if (one.spec.port !== other.spec.port || protocols[0] === protocols[1]) return false;
  if (protocols.includes("UDP")) return false;
  // HTTPS and TLS can be distinguished by SNI. TCP cannot be distinguished from anything.
  return protocols.includes("TCP") || (!protocols.includes("HTTP") && one.host === other.host);
}

const ownListeners = (
  gateway: Rule<WholeGateway>,
  owner: Listener["owner"],
  listeners: ListenersSpec["listeners"],
): Listener[] =>
  listeners.map((spec, at) => ({
    gateway,
    owner,
    at,
    spec,
    host: spec.hostname?.toLowerCase() ?? "*",
  }));

export const CONTROLLER = "ironmesh.dev/gateway-controller";
/** Istio's controller name is also accepted, so that a class written for Istio works unchanged. */
export const isOwnController = (name: string): boolean =>
  name === CONTROLLER || name === "istio.io/gateway-controller";
/** The labels that Kubernetes puts on the workloads that serve a Gateway. */
const NAME_LABEL = `${GATEWAY_API_GROUP}/gateway-name`;
const CLASS_LABEL = `${GATEWAY_API_GROUP}/gateway-class-name`;

/** Returns the Gateways that this mesh serves, and warns about those of other controllers. */
export function servedGateways(
  {
    KubernetesGateway,
    GatewayClass,
    Workload,
  }: Pick<Sources, "KubernetesGateway" | "GatewayClass" | "Workload">,
  problems: ProblemList,
): Rule<WholeGateway>[] {
  const own = KubernetesGateway.filter(({ title, spec: { gatewayClassName } }) => {
    const { controllerName } =
      GatewayClass.find((one) => one.name === gatewayClassName)?.spec ?? {};
    if (controllerName === undefined || isOwnController(controllerName)) return true;
    const reason = `is ${gatewayClassName}, whose GatewayClass has the controllerName ${controllerName}, so no host here serves it: write ${CONTROLLER} there`;
    problems.warn(title, "spec.gatewayClassName", reason);
    return false;
  });
  return own.map((gateway) => ({ ...gateway, spec: withServers(gateway, Workload) }));
}

interface Backing {
  readonly name: string;
  readonly namespace: string;
  readonly spec: Pick<WorkloadSpec, "services">;
}

/** Returns the Gateway's spec with the Workloads that its `addresses` select. */
export function withServers(
  { namespace: own, spec }: Pick<Rule<WholeGateway>, "namespace" | "spec">,
  workloads: readonly Backing[],
): WholeGateway {
  const { addresses = [] } = spec;
  if (addresses.length === 0) return spec;
  const hosts = addresses.map(({ value }) => addressedHost(value, own));
  const servers = workloads.flatMap(({ name, namespace, spec: { services = [] } }) =>
    services.some((one) => hosts.includes(meshHost(one.name, namespace)))
      ? `${namespace}/${name}`
      : [],
  );
  return { ...spec, servers };
}

/** Converts a Kubernetes-style service name to its mesh host. */
function addressedHost(written: string, own: string): string {
  const [name = "", namespace = own] = written.toLowerCase().split(".");
  return meshHost(name, namespace);
}

export function serves(
  { labels, namespace, name: self }: Pick<LocalWorkload, "labels" | "namespace" | "name">,
  gateway: Pick<Rule<WholeGateway>, "name" | "namespace" | "spec">,
): boolean {
  const { gatewayClassName, infrastructure, servers } = gateway.spec;
  if (servers?.includes(`${namespace}/${self}`) === false) return false;
  const { [NAME_LABEL]: name, [CLASS_LABEL]: className = gatewayClassName } = labels;
  return (
    (name === undefined || (name === gateway.name && namespace === gateway.namespace)) &&
    className === gatewayClassName &&
    labelsMatch(infrastructure?.labels ?? {}, labels)
  );
}

/** Route kinds by listener protocol. TLS passthrough accepts only TLSRoutes. */
const KINDS_OF: Readonly<Record<Listener["spec"]["protocol"], readonly RouteKind[]>> = {
  HTTP: ["HTTPRoute", "GRPCRoute"],
  HTTPS: ["HTTPRoute", "GRPCRoute"],
  TLS: ["TLSRoute", "TCPRoute"],
  TCP: ["TCPRoute"],
  UDP: ["UDPRoute"],
};

export function acceptsKind({ spec }: Listener, kind: RouteKind): boolean {
  const { kinds = [] } = spec.allowedRoutes ?? {};
  const suiting = spec.tls?.mode === "Passthrough" ? ["TLSRoute"] : KINDS_OF[spec.protocol];
  const isNamed = kinds.some(
    (one) => one.kind === kind && (one.group ?? GATEWAY_API_GROUP) === GATEWAY_API_GROUP,
  );
  return suiting.includes(kind) && (kinds.length === 0 || isNamed);
}

export const acceptsNamespace = (
  { owner, spec }: Listener,
  namespace: string,
  labelsOf: NamespaceLabels,
): boolean =>
  selectsNamespace(spec.allowedRoutes?.namespaces ?? {}, owner.namespace, namespace, labelsOf);

/** `NAMESPACE/NAME` of the Gateway that policies target, also for the listener of a ListenerSet. */
export const gatewayName = ({ gateway }: Listener): string =>
  `${gateway.namespace}/${gateway.name}`;
