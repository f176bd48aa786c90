// Lists the places at which policies see traffic: an app's ports, and the hosts of
// a gateway's listeners. Pure.

import { dynamicRangesOf } from "#agent/api/ironmesh/dynamic-ports.ts";
import { type GatewayServerSpec, isHttpProtocol, isHttps } from "#agent/api/networking/gateway.ts";
import { readServerHost, type Server } from "#agent/policy/compile/gateways/gateway-servers.ts";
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

export interface EntryPoint {
  readonly workload: DeclaredWorkload;
  /** The port of the app, or of the listener. */
  readonly port: number;
  /** A host of the listener, which may be a wildcard. `*` at an app, which accepts any Host. */
  readonly host: string;
  readonly protocol: Protocol;
  /** The workload with only the services or the listener of this port. */
  readonly target: PolicyTarget;
  /** Absent at an app's port. */
  readonly server?: Server;
}

export function entryPointsOf(workload: DeclaredWorkload, sources: Sources): EntryPoint[] {
  const dynamic = {
    workload,
    port: DYNAMIC,
    host: "*",
    protocol: "tcp",
    target: workload,
  } as const;
  return [
    ...appEntryPoints(workload, sources),
    ...(workload.spec.dynamicPorts === undefined ? [] : [dynamic]),
    ...listenerEntryPoints(workload, sources),
  ];
}

function appEntryPoints(workload: DeclaredWorkload, { ServiceEntry }: Sources): EntryPoint[] {
  const { namespace, labels, backs } = workload;
  const declared = Map.groupBy(declaredPorts(workload, ServiceEntry), (port) => port.targetPort);
  const services = backs.flatMap((service) =>
    [...new Set(service.ports)].map((port) => ({ ...service, ports: [port] as const })),
  );
  return [...Map.groupBy(services, ({ ports }) => ports[0])].map(([port, sharing]) => {
    const protocols = (declared.get(port) ?? []).map(({ spoken }) => spoken.protocol);
    // As in the compiler, the first declared protocol wins.
    const protocol =
      protocols.find((name) => name === "http" || name === "tcp") ??
      (protocols.includes("auto") ? "auto" : "udp");
    return { workload, port, host: "*", protocol, target: { namespace, labels, backs: sharing } };
  });
}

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
      return { workload, port, host, protocol: protocolOf(server.spec), target, server };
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
