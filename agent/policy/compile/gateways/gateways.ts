// Compiles the gateway ports that this host's agent serves, from the Gateways that select its
// Workloads and the VirtualServices bound to them.

import type { GatewayServerSpec } from "#agent/api/networking/gateway.ts";
import { isHttpProtocol, isTlsProtocol } from "#agent/api/schema/port-protocol.ts";
import { addTo } from "#agent/base/add-to.ts";
import type { ProblemList, Rejection } from "#agent/policy/compile/inputs/rule.ts";
import { serverOf } from "#agent/policy/compile/routes/listener-tls.ts";
import { listenersOf, serves } from "#agent/policy/compile/routes/listeners.ts";
import { type GatewayPort, gatewayPort } from "#agent/policy/gateway-ports.ts";
import type { GatewaySettings, InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { declaredListeners } from "./declared-listeners.ts";
import {
  type GatewaysDeps,
  httpOf,
  meshServersOf,
  readServerHost,
  routeSourcesAt,
  type Server,
  tcpOf,
  tlsOf,
} from "./gateway-servers.ts";

export function compileGateways(deps: GatewaysDeps): GatewayPort[] {
  const agents = deps.workloads.flatMap((workload, index) =>
    workload.selector.is === "agent" ? { ...workload, index, settings: workload.selector } : [],
  );
  return socketsOf(agents, deps).map(({ workload, servers }) =>
    compilePort(workload.index, workload, workload.settings, servers, deps),
  );
}

type GatewayWorkload = Pick<LocalWorkload, "name" | "namespace" | "labels">;
type SocketDeps = Pick<GatewaysDeps, "sources" | "grants" | "problems"> & {
  readonly host: { readonly name: string };
};
type Servers = readonly [Server, ...Server[]];

/**
 * Assigns each address and port of a host to the first of its gateway Workloads that wants it.
 * Warns about the servers that are left out.
 */
export function socketsOf<W extends GatewayWorkload>(
  workloads: readonly W[],
  deps: SocketDeps,
): { readonly workload: W; readonly servers: Servers }[] {
  const sockets = new Map<string, { readonly workload: W; readonly servers: Servers }>();
  for (const workload of workloads)
    for (const [socket, [first, ...others]] of serversBySocket(workload, deps)) {
      const owner = sockets.get(socket)?.workload;
      if (first === undefined) continue;
      if (owner === undefined)
        sockets.set(socket, { workload, servers: withSameProtocol(first, others, deps.problems) });
      else
        for (const server of [first, ...others])
          deps.problems.warn(
            server.gateway.title,
            pathOf(server, "number"),
            `is already served by Workload ${owner.namespace}/${owner.name} on ${deps.host.name}, so ${workload.namespace}/${workload.name} does not serve it`,
            rejectionOf(server, "PortUnavailable"),
          );
    }
  return [...sockets.values()];
}

const rejectionOf = ({ listener }: Server, reason: Rejection["reason"]): Rejection | undefined =>
  listener && { part: listener.spec, reason };

function serversBySocket(workload: GatewayWorkload, deps: SocketDeps): Map<string, Server[]> {
  const bySocket = new Map<string, Server[]>();
  const istio = deps.sources.Gateway.filter(({ spec }) =>
    labelsMatch(spec.selector ?? {}, workload.labels),
  );
  const servers = [
    ...istio.flatMap((gateway) => gateway.spec.servers.map((spec, at) => ({ gateway, spec, at }))),
    ...listeningServers(workload, deps),
  ];
  for (const server of servers) {
    const socket = `${addressOf(server) ?? "*"} ${server.spec.port.number}`;
    addTo(bySocket, socket, server);
  }
  return bySocket;
}

/**
 * Returns undefined for every wildcard address, because a second wildcard listener would steal
 * clients from the first.
 */
function addressOf({ spec: { bind } }: Server): string | undefined {
  const address = bind === undefined ? undefined : canonicalAddress(bind);
  return address === "0.0.0.0" || address === "::" ? undefined : address;
}

/** The listeners of Gateway API Gateways, as servers. */
const listeningServers = (workload: GatewayWorkload, deps: SocketDeps): Server[] =>
  deps.sources.KubernetesGateway.filter((gateway) => serves(workload, gateway))
    .flatMap((gateway) => listenersOf(gateway, deps.problems))
    .filter(({ spec }) => spec.protocol !== "UDP") // Compiled in udp-gateways.ts.
    .flatMap((listener) => {
      const { owner, at } = listener;
      const spec = serverOf(listener, deps.grants, deps.problems);
      return spec === undefined ? [] : { gateway: owner, spec, at, listener };
    });

const serverPath = ({ at, listener }: Server): string =>
  `spec.${listener === undefined ? "servers" : "listeners"}[${at}]`;
const pathOf = (server: Server, field: "number" | "protocol"): string => {
  if (server.listener === undefined) return `${serverPath(server)}.port.${field}`;
  return `${serverPath(server)}.${field === "number" ? "port" : field}`;
};

const SERVES = { http: httpOf, tls: tlsOf, tcp: tcpOf };
function kindOf({ port }: GatewayServerSpec): keyof typeof SERVES {
  if (isTlsProtocol(port.protocol)) return "tls";
  return isHttpProtocol(port.protocol) ? "http" : "tcp";
}

/** Warns about duplicate hosts, because an SNI selects only the first server that has it. */
function warnAboutDuplicateHosts(servers: readonly Server[], problems: ProblemList): void {
  const owners = new Map<string, Server>();
  for (const server of servers) {
    // These modes are not selected by the server names that ordinary clients send.
    if (["ISTIO_MUTUAL", "AUTO_PASSTHROUGH"].includes(server.spec.tls?.mode ?? "")) continue;
    for (const { host } of server.spec.hosts.map(readServerHost)) {
      const first = owners.getOrInsert(host, server);
      if (first === server) continue;
      const reason = `has ${host}, which port ${server.spec.port.number} already serves by ${serverPath(first)} of ${first.gateway.title}`;
      problems.warn(
        server.gateway.title,
        serverPath(server),
        reason,
        rejectionOf(server, "HostnameConflict"),
      );
    }
  }
}

/** Servers on one port share it, even across Gateways. The first server determines the protocol. */
function withSameProtocol(
  first: Server,
  others: readonly Server[],
  problems: ProblemList,
): Servers {
  const { spec, gateway } = first;
  const alike = others.filter((server) => {
    const isAlike = kindOf(server.spec) === kindOf(spec);
    if (!isAlike)
      problems.warn(
        server.gateway.title,
        pathOf(server, "protocol"),
        `is not served: port ${spec.port.number} already has protocol ${spec.port.protocol} in ${gateway.title}`,
        rejectionOf(server, "ProtocolConflict"),
      );
    return isAlike;
  });
  if (kindOf(spec) === "tls") warnAboutDuplicateHosts([first, ...alike], problems);
  return [first, ...alike];
}

function compilePort(
  index: number,
  workload: LocalWorkload,
  settings: GatewaySettings,
  servers: Servers,
  deps: GatewaysDeps,
): GatewayPort {
  const [{ spec }] = servers;
  const kind = kindOf(spec);
  const address = addressOf(servers[0]);
  const at: InboundPort = {
    ...gatewayPort(spec.port.number, settings),
    appAddress: address ?? deps.host.addresses[0] ?? "0.0.0.0",
    protocol: kind === "http" ? "http" : "tcp",
  };
  const compiled = {
    serves: SERVES[kind](servers, workload, deps),
    ...meshServersOf(servers, workload, deps),
  };
  return {
    workload: index,
    ...(address === undefined ? {} : { address }),
    at,
    ...(settings.hasProxyHeader === true ? { hasProxyHeader: true } : {}),
    ...compiled,
    listeners: declaredListeners(servers, compiled, (one) => routeSourcesAt(one, workload, deps)),
  };
}
