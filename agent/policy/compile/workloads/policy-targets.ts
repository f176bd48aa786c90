// The targets that a policy's `targetRefs` name at one workload: ports of services that it backs, and clients of Gateways that its agent serves.

import type { WorkloadSpec } from "../../../api/ironmesh/workload.ts";
import type { TargetRef } from "../../../api/schema/target-refs.ts";
import type { ListenerClients, PolicyReach } from "../../listener-clients.ts";
import type { Labels } from "../../match/labels.ts";
import { labelsHold } from "../../match/labels.ts";
import { readServerHost } from "../gateways/gateway-servers.ts";
import type { Rule } from "../inputs/rule.ts";
import type { Sources } from "../inputs/sources.ts";
import { listenersOf, serves } from "../routes/listeners.ts";

/** A service that the workload backs, with the ports its app listens on. */
export interface ServicePorts {
  readonly kind: "Service" | "ServiceEntry";
  readonly name: string;
  readonly ports: readonly number[];
  /** As services of the mesh have them. */
  readonly hosts: readonly string[];
}

export interface ServedListener {
  readonly port: number;
  readonly isUdp?: true;
  readonly hosts: readonly string[];
  /** Absent: of Istio's Gateway, which no policy can name. */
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
    ...Gateway.filter(({ spec }) => labelsHold(spec.selector ?? {}, labels)).flatMap(({ spec }) =>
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

/** The workload that policies are for. */
export interface Governed {
  readonly namespace: string;
  readonly labels: Labels;
  /** Services of its namespace that it backs. */
  readonly backs?: readonly ServicePorts[];
  /** By its agent, as a gateway. */
  readonly serves?: readonly ServedListener[];
}

interface Policy {
  readonly namespace: string;
  readonly spec: {
    readonly selector?: { readonly matchLabels?: Labels | undefined } | undefined;
    /** `{}`: one that this version does not know (closed-authorization.ts). */
    readonly targetRefs?: readonly Partial<TargetRef>[] | undefined;
  };
}

/** Undefined: the policy is not for the workload. */
export function reachOf(
  { namespace, spec: { selector, targetRefs } }: Policy,
  workload: Governed,
  rootNamespace: string,
): PolicyReach | undefined {
  const isOwn = namespace === workload.namespace;
  const isRoot = namespace === rootNamespace;
  if (targetRefs === undefined) {
    const isMeant = (isOwn || isRoot) && labelsHold(selector?.matchLabels ?? {}, workload.labels);
    return isMeant ? {} : undefined;
  }
  const { backs = [], serves: served = [] } = workload;
  if (targetRefs.some(({ kind, name }) => kind === undefined || name === undefined))
    return isOwn || isRoot || served.length > 0 ? {} : undefined;
  const meant = backs.filter(
    (one) => isOwn && targetRefs.some(({ kind, name }) => kind === one.kind && name === one.name),
  );
  const ports = meant.flatMap((one) => one.ports);
  const services = meant.flatMap(({ hosts }) => hosts);
  const clients = clientsOf(targetRefs, served, { namespace, isRoot });
  if (clients.length > 0) return { ports, services, clients };
  return ports.length > 0 ? { ports, services } : undefined;
}

interface PolicyPlace {
  readonly namespace: string;
  readonly isRoot: boolean;
}

function clientsOf(
  targets: readonly Partial<TargetRef>[],
  served: readonly ServedListener[],
  { namespace, isRoot }: PolicyPlace,
): readonly ListenerClients[] {
  const isMeant = ({ gateway }: ServedListener): boolean =>
    gateway !== undefined &&
    targets.some(
      ({ kind, name }) =>
        (kind === "Gateway" && name === gateway.name && namespace === gateway.namespace) ||
        (kind === "GatewayClass" && name === gateway.className && isRoot),
    );
  const meant = served.filter(isMeant);
  const places = meant.filter((one, i) => meant.findIndex((it) => isAtPort(it, one)) === i);
  return places.map((place) => {
    const there = served.filter((one) => isAtPort(one, place));
    const hostsOf = (isOwn: boolean): string[] => [
      ...new Set(there.filter((one) => isMeant(one) === isOwn).flatMap(({ hosts }) => hosts)),
    ];
    const { port, isUdp } = place;
    return { port, ...(isUdp && { isUdp }), hosts: hostsOf(true), others: hostsOf(false) };
  });
}

const isAtPort = (one: ServedListener, other: ServedListener): boolean =>
  one.port === other.port && one.isUdp === other.isUdp;
