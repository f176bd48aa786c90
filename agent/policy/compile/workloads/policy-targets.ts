// Resolves a policy's selector or `targetRefs` for one workload: the ports of services that it
// backs, and the clients of Gateways that its agent serves.

import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import type { TargetRef } from "#agent/api/schema/target-refs.ts";
import { readServerHost } from "#agent/policy/compile/gateways/gateway-servers.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { listenersOf, serves } from "#agent/policy/compile/routes/listeners.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { ListenerClients, PolicyScope } from "#agent/policy/policy-scope.ts";

/** A service that the workload backs, with the ports its app listens on. */
export interface ServicePorts {
  readonly kind: "Service" | "ServiceEntry";
  readonly name: string;
  readonly ports: readonly number[];
  /** The service's canonical hosts. */
  readonly hosts: readonly string[];
}

export interface ServedListener {
  readonly port: number;
  readonly isUdp?: true;
  readonly hosts: readonly string[];
  /** Absent for a listener of Istio's Gateway, which no policy can target. */
  readonly gateway?: {
    readonly namespace: string;
    readonly name: string;
    readonly className: string;
  };
}

export function listenersServed(
  { spec: { process }, labels, namespace, name }: Rule<WorkloadSpec>,
  { Gateway, KubernetesGateway }: Pick<Sources, "Gateway" | "KubernetesGateway">,
): ServedListener[] {
  if (process?.agent !== true) return [];
  return [
    ...Gateway.filter(({ spec }) => labelsMatch(spec.selector ?? {}, labels)).flatMap(({ spec }) =>
      spec.servers.map(({ port, hosts }) => ({
        port: port.number,
        hosts: hosts.map((host) => readServerHost(host).host),
      })),
    ),
    ...KubernetesGateway.filter((gateway) => serves({ labels, namespace, name }, gateway))
      .flatMap((gateway) => listenersOf(gateway))
      .map(({ gateway, spec, host }) => ({
        port: spec.port,
        ...(spec.protocol === "UDP" ? { isUdp: true } : {}),
        hosts: [host],
        gateway: {
          namespace: gateway.namespace,
          name: gateway.name,
          className: gateway.spec.gatewayClassName,
        },
      })),
  ];
}

/** A workload with the attributes that policies can target. */
export interface PolicyTarget {
  readonly namespace: string;
  readonly labels: Labels;
  /** Services of its namespace that it backs. */
  readonly backs?: readonly ServicePorts[];
  /** The listeners that its agent serves as a gateway. */
  readonly serves?: readonly ServedListener[];
}

export interface Policy {
  readonly namespace: string;
  readonly spec: {
    readonly selector?: { readonly matchLabels?: Labels | undefined } | undefined;
    /** `{}` stands for a target that this build does not support (closed-authorization.ts). */
    readonly targetRefs?: readonly Partial<TargetRef>[] | undefined;
  };
}

/** Returns the policy's scope at the workload, or undefined if the policy does not apply to it. */
export function policyScopeOf(
  { namespace, spec: { selector, targetRefs } }: Policy,
  workload: PolicyTarget,
  rootNamespace: string,
): PolicyScope | undefined {
  const isOwn = namespace === workload.namespace;
  const isRoot = namespace === rootNamespace;
  if (targetRefs === undefined) {
    const isTargeted =
      (isOwn || isRoot) && labelsMatch(selector?.matchLabels ?? {}, workload.labels);
    return isTargeted ? {} : undefined;
  }
  const { backs = [], serves: served = [] } = workload;
  if (targetRefs.some(({ kind, name }) => kind === undefined || name === undefined))
    return isOwn || isRoot || served.length > 0 ? {} : undefined;
  const targeted = backs.filter(
    (one) => isOwn && targetRefs.some(({ kind, name }) => kind === one.kind && name === one.name),
  );
  const ports = targeted.flatMap((one) => one.ports);
  const services = targeted.flatMap(({ hosts }) => hosts);
  const clients = clientsOf(targetRefs, served, { namespace, isRoot });
  if (clients.length > 0) return { ports, services, clients };
  return ports.length > 0 ? { ports, services } : undefined;
}

interface PolicyContext {
  readonly namespace: string;
  readonly isRoot: boolean;
}

function clientsOf(
  targets: readonly Partial<TargetRef>[],
  served: readonly ServedListener[],
  { namespace, isRoot }: PolicyContext,
): readonly ListenerClients[] {
  const isTargeted = ({ gateway }: ServedListener): boolean =>
    gateway !== undefined &&
    targets.some(
      ({ kind, name }) =>
        (kind === "Gateway" && name === gateway.name && namespace === gateway.namespace) ||
        (kind === "GatewayClass" && name === gateway.className && isRoot),
    );
  const targeted = served.filter(isTargeted);
  const distinctPorts = targeted.filter(
    (one, i) => targeted.findIndex((it) => isAtPort(it, one)) === i,
  );
  return distinctPorts.map((listener) => {
    const there = served.filter((one) => isAtPort(one, listener));
    const hostsOf = (isOwn: boolean): string[] => [
      ...new Set(there.filter((one) => isTargeted(one) === isOwn).flatMap(({ hosts }) => hosts)),
    ];
    const { port, isUdp } = listener;
    const names = there
      .filter(isTargeted)
      .map(({ gateway }) => `${gateway?.namespace}/${gateway?.name}`);
    const gateways = [...new Set(names)];
    return {
      port,
      ...(isUdp && { isUdp }),
      gateways,
      hosts: hostsOf(true),
      others: hostsOf(false),
    };
  });
}

const isAtPort = (one: ServedListener, other: ServedListener): boolean =>
  one.port === other.port && one.isUdp === other.isUdp;
