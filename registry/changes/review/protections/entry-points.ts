// Lists the places at which policies see traffic: an app's ports, and the hosts of
// a gateway's listeners. Pure.

import { dynamicRangesOf } from "#agent/api/ironmesh/dynamic-ports.ts";
import type { GatewayServerSpec } from "#agent/api/networking/gateway.ts";
import type { SidecarSpec } from "#agent/api/networking/sidecar.ts";
import { isHttpProtocol, isHttps } from "#agent/api/schema/port-protocol.ts";
import { taskWorkloadOf } from "#agent/contracts/hosts/task-mark.ts";
import { readServerHost, type Server } from "#agent/policy/compile/gateways/gateway-servers.ts";
import { portProtocol } from "#agent/policy/compile/inputs/port-protocol.ts";
import { ReferenceGrants } from "#agent/policy/compile/inputs/reference-grants.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import { serverOf } from "#agent/policy/compile/routes/listener-tls.ts";
import { listenersOf, servedGateways, serves } from "#agent/policy/compile/routes/listeners.ts";
import type { PolicyTarget } from "#agent/policy/compile/workloads/policy-targets.ts";
import { declaredPorts, isOpenWhileDown } from "#agent/policy/compile/workloads/workloads.ts";
import type { Protocol } from "#agent/policy/local-workload.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { DeclaredWorkload } from "#registry/changes/review/declared-mesh.ts";

/** The `port` that stands for all of a workload's `dynamicPorts`. */
export const DYNAMIC = 0;

export const rangesOf = ({ workload }: EntryPoint) => dynamicRangesOf(workload.spec.dynamicPorts);

/** Whether the port bypasses mTLS and all policies while its agent is down. */
export const failsOpen = ({ workload, port, protocol, server }: EntryPoint): boolean =>
  server === undefined && isOpenWhileDown(workload.spec, port, protocol);

export const isTask = ({ name, labels }: DeclaredWorkload): boolean =>
  taskWorkloadOf(name, labels) !== undefined;

export const isOpaque = ({ protocol }: EntryPoint): boolean =>
  protocol === "tcp" || protocol === "udp";

export interface EntryPoint {
  readonly workload: DeclaredWorkload;
  /** The port of the app, or of the listener. */
  readonly port: number;
  /** A host of the listener, which may be a wildcard. `*` at an app, which accepts any Host. */
  readonly host: string;
  readonly protocol: Protocol;
  /** The workload with only the services or the listener of this port. */
  readonly target: PolicyTarget;
  /** Policies see a server name. */
  readonly isTls?: boolean;
  /** The loopback address or Unix socket of an app that only the agent makes reachable. */
  readonly localEndpoint?: string | undefined;
  /** Absent at an app's port. */
  readonly server?: Server;
}

type Ingress = NonNullable<SidecarSpec["ingress"]>;

export function entryPointsOf(
  workload: DeclaredWorkload,
  sources: Sources,
  ingress: Ingress = [],
): EntryPoint[] {
  const dynamic = {
    workload,
    port: DYNAMIC,
    host: "*",
    protocol: "tcp",
    target: workload,
  } as const;
  return [
    ...appEntryPoints(workload, sources, ingress),
    ...(workload.spec.dynamicPorts === undefined ? [] : [dynamic]),
    ...listenerEntryPoints(workload, sources),
  ];
}

function appEntryPoints(workload: DeclaredWorkload, sources: Sources, ingress: Ingress) {
  const { namespace, labels, backs, spec } = workload;
  // As in the compiler, a Sidecar's protocol wins, and then the first declared one.
  const listeners = ingress.map(({ port: { number, name, protocol } }) => ({
    targetPort: number,
    spoken: portProtocol(protocol, name, number),
    isFirst: protocol !== undefined,
  }));
  const declared = [
    ...listeners.filter(({ isFirst }) => isFirst),
    ...declaredPorts(workload, sources.ServiceEntry),
  ];
  const numbers = new Set(declared.map(({ targetPort }) => targetPort));
  const byPort = Map.groupBy(
    [...declared, ...listeners.filter(({ targetPort }) => !numbers.has(targetPort))],
    ({ targetPort, spoken }) => `${targetPort} ${spoken.protocol === "udp"}`,
  );
  const sharing = Map.groupBy(
    backs.flatMap((one) => [...new Set(one.ports)].map((port) => ({ ...one, ports: [port] }))),
    ({ ports }) => ports[0],
  );
  return [...byPort.values()].map((all): EntryPoint => {
    const first = all.find(({ spoken }) => spoken.protocol !== "auto") ?? all[0];
    const { targetPort: port, spoken } = first as (typeof all)[number];
    const { defaultEndpoint = "" } = ingress.find((one) => one.port.number === port) ?? {};
    const onLoopback = spec.address === "loopback" ? `127.0.0.1:${port}` : undefined;
    const localEndpoint = LOCAL.test(defaultEndpoint) ? defaultEndpoint : onLoopback;
    const target = { namespace, labels, backs: sharing.get(port) ?? [] };
    return { ...spoken, workload, port, host: "*", target, localEndpoint };
  });
}

const LOCAL = /^(?:unix:|127\.|\[::1\])/;

function listenerEntryPoints(workload: DeclaredWorkload, sources: Sources): EntryPoint[] {
  const { namespace, labels } = workload;
  return serversOf(workload, sources).flatMap((server) => {
    const port = server.spec.port.number;
    const backs = workload.backs.filter(({ ports }) => ports.includes(port));
    const parent = server.listener?.gateway;
    const gateway = parent && {
      namespace: parent.namespace,
      name: parent.name,
      className: parent.spec.gatewayClassName,
    };
    return server.spec.hosts.map(readServerHost).map(({ host }) => {
      const listener = { port, hosts: [host], ...(gateway && { gateway }) };
      const target = { namespace, labels, backs, serves: [listener] };
      const isTls = server.spec.tls?.mode !== undefined;
      return { workload, port, host, protocol: protocolOf(server.spec), isTls, target, server };
    });
  });
}

function serversOf(workload: DeclaredWorkload, sources: Sources): Server[] {
  if (workload.spec.process.agent !== true) return [];
  const problems = new ProblemList();
  const grants = new ReferenceGrants(sources.ReferenceGrant);
  return [
    ...sources.Gateway.filter(({ spec }) =>
      labelsMatch(spec.selector ?? {}, workload.labels),
    ).flatMap((gateway) => gateway.spec.servers.map((spec, at) => ({ gateway, spec, at }))),
    ...servedGateways(sources, problems)
      .filter((gateway) => serves(workload, gateway))
      .flatMap((gateway) => listenersOf(gateway))
      .flatMap((listener) => {
        const spec = serverOf(listener, grants, problems);
        return spec ? { gateway: listener.gateway, spec, at: listener.at, listener } : [];
      }),
  ];
}

function protocolOf({ port: { protocol }, tls }: GatewayServerSpec): Protocol {
  const isTerminated = tls?.mode?.endsWith("PASSTHROUGH") === false;
  if (isHttps(protocol) ? isTerminated : isHttpProtocol(protocol)) return "http";
  return protocol.toUpperCase() === "UDP" ? "udp" : "tcp";
}

/** Differs between two entry points of a workload if their policies can differ. */
export const keyOf = ({ port, host, protocol, target }: EntryPoint): string =>
  JSON.stringify([port, host, protocol, target.serves, target.backs?.map(({ name }) => name)]);
