// Listeners of the Gateway API's Gateways: which hosts serve them, and whose routes they take.
import type { ListenersSpec } from "../../../api/gateway-api/gateway-api.ts";
import type { WorkloadSpec } from "../../../api/ironmesh/workload.ts";
import { GATEWAY_API_GROUP } from "../../../api/schema/route-refs.ts";
import type { LocalWorkload } from "../../local-workload.ts";
import { meshHost } from "../../match/hosts.ts";
import { labelsMatch } from "../../match/labels.ts";
import type { WholeGateway } from "../inputs/listener-sets.ts";
import { selectsNamespace } from "../inputs/namespace-selector.ts";
import type { RouteKind } from "../inputs/reference-grants.ts";
import type { ProblemList, Rule } from "../inputs/rule.ts";
import type { Sources } from "../inputs/sources.ts";

export interface Listener {
  /** By whose hosts it is served, and whose TLS settings hold. */
  readonly gateway: Rule<WholeGateway>;
  /** Who has it: that Gateway, or a ListenerSet. */
  readonly owner: Pick<Rule<unknown>, "name" | "namespace" | "title"> & {
    readonly kind: "Gateway" | "ListenerSet";
  };
  /** Which it is there. */
  readonly at: number;
  readonly spec: ListenersSpec["listeners"][number];
  /** `*` where it names none. */
  readonly host: string;
}

/** The Gateway's own, then those of its sets. */
export function listenersOf(gateway: Rule<WholeGateway>, problems?: ProblemList): Listener[] {
  const { listeners, sets = [] } = gateway.spec;
  const all = [
    ownListeners(gateway, { ...gateway, kind: "Gateway" }, listeners),
    ...sets.map((set) =>
      ownListeners(gateway, { ...set, kind: "ListenerSet" }, set.spec.listeners),
    ),
  ].flatMap((own) => distinct(own, problems));
  const first = new Map<string, Listener>();
  return all.filter((one) => {
    const key = `${one.spec.port} ${one.spec.protocol} ${one.host}`;
    const known = first.get(key) ?? one;
    first.set(key, known);
    if (known !== one)
      problems?.warn(
        one.owner.title,
        `spec.listeners[${one.at}]`,
        `is not served: listener ${known.spec.name} of ${known.owner.title} has the same port, protocol and hostname`,
      );
    return known === one;
  });
}

/** Without listeners of one resource that share clients: the Gateway API has the first of them win no more than the others. */
const distinct = (own: readonly Listener[], problems?: ProblemList): Listener[] =>
  own.filter((one) => {
    const other = own.find((it) => sharesClients(one, it));
    if (other !== undefined)
      problems?.warn(
        one.owner.title,
        `spec.listeners[${one.at}]`,
        `is not served, nor is listener ${other.spec.name}: clients of port ${one.spec.port} could mean either`,
      );
    return other === undefined;
  });

function sharesClients(one: Listener, other: Listener): boolean {
  const protocols = [one.spec.protocol, other.spec.protocol];
  if (one.spec.port !== other.spec.port || protocols[0] === protocols[1]) return false;
  if (protocols.includes("UDP")) return false;
  // The name in a ClientHello tells HTTPS and TLS apart, and nothing tells what TCP carries.
  return protocols.includes("TCP") || (!protocols.includes("HTTP") && one.host === other.host);
}

const ownListeners = (
  gateway: Rule<WholeGateway>,
  owner: Listener["owner"],
  listeners: ListenersSpec["listeners"],
): Listener[] =>
  listeners.map((spec, at) => ({
    ...{ gateway, owner, at, spec },
    host: spec.hostname?.toLowerCase() ?? "*",
  }));

/** Istio's own is ours, too: so a class that was made for Istio works as it is. */
const CONTROLLERS = ["ironmesh.dev/gateway-controller", "istio.io/gateway-controller"];
/** Kubernetes' labels on what serves a Gateway. */
const NAME_LABEL = `${GATEWAY_API_GROUP}/gateway-name`;
const CLASS_LABEL = `${GATEWAY_API_GROUP}/gateway-class-name`;

/** Gateways without those of somebody else, which are told. */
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
    if (controllerName === undefined || CONTROLLERS.includes(controllerName)) return true;
    const reason = `is ${gatewayClassName}, whose GatewayClass has the controllerName ${controllerName}, so no host here serves it: write ${CONTROLLERS[0]} there`;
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

/** The Gateway's spec with the Workloads that its `addresses` mean. */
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

/** Of a service as Kubernetes writes it. */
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

/** By protocol. TLS that goes on unread takes TLSRoutes alone. */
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

export const acceptsNamespace = ({ owner, spec }: Listener, namespace: string): boolean =>
  selectsNamespace(spec.allowedRoutes?.namespaces ?? {}, owner.namespace, namespace);
