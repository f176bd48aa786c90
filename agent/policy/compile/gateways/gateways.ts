// Compiles the gateway ports that this host's agent serves, from the Gateways that select its
// Workloads and the VirtualServices bound to them.
import {
  type GatewayServerSpec,
  isHttpProtocol,
  isTlsProtocol,
} from "../../../api/networking/gateway.ts";
import { type GatewayPort, gatewayPort } from "../../gateway-ports.ts";
import type { GatewaySettings, InboundPort, LocalWorkload } from "../../local-workload.ts";
import { canonicalAddress } from "../../match/address-block.ts";
import { labelsMatch } from "../../match/labels.ts";
import type { ProblemList } from "../inputs/rule.ts";
import { serverOf } from "../routes/listener-tls.ts";
import { listenersOf, serves } from "../routes/listeners.ts";
import {
  type GatewaysDeps,
  httpOf,
  meshServersOf,
  readServerHost,
  type Server,
  tcpOf,
  tlsOf,
} from "./gateway-servers.ts";

export function compileGateways(deps: GatewaysDeps): GatewayPort[] {
  const ports: GatewayPort[] = [];
  /** The Workload that serves each address and port. */
  const owners = new Map<string, string>();
  deps.workloads.forEach((workload, index) => {
    const { selector } = workload;
    if (selector.is !== "agent") return;
    for (const [socket, servers] of serversBySocket(workload, deps)) {
      const other = owners.get(socket);
      const [first] = servers;
      if (first === undefined) continue;
      if (other === undefined) {
        owners.set(socket, `${workload.namespace}/${workload.name}`);
        ports.push(compilePort(index, workload, selector, [first, ...servers.slice(1)], deps));
      } else
        deps.problems.warn(
          first.gateway.title,
          pathOf(first, "number"),
          `is already served by Workload ${other} on ${deps.host.name}, so ${workload.namespace}/${workload.name} does not serve it`,
        );
    }
  });
  return ports;
}

function serversBySocket(workload: LocalWorkload, deps: GatewaysDeps): Map<string, Server[]> {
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
    const there = bySocket.get(socket);
    if (there === undefined) bySocket.set(socket, [server]);
    else there.push(server);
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
const listeningServers = (workload: LocalWorkload, deps: GatewaysDeps): Server[] =>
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
      const first = owners.get(host) ?? server;
      owners.set(host, first);
      if (first === server) continue;
      const reason = `has ${host}, which port ${server.spec.port.number} already serves by ${serverPath(first)} of ${first.gateway.title}`;
      problems.warn(server.gateway.title, serverPath(server), reason);
    }
  }
}

/** Servers on one port share it, even across Gateways. The first server determines the protocol. */
function compilePort(
  index: number,
  workload: LocalWorkload,
  settings: GatewaySettings,
  servers: readonly [Server, ...Server[]],
  deps: GatewaysDeps,
): GatewayPort {
  const [{ spec }] = servers;
  const kind = kindOf(spec);
  const alike = servers.filter((server) => {
    const isAlike = kindOf(server.spec) === kind;
    if (!isAlike)
      deps.problems.warn(
        server.gateway.title,
        pathOf(server, "protocol"),
        `is not served: port ${spec.port.number} already has protocol ${spec.port.protocol} in ${servers[0].gateway.title}`,
      );
    return isAlike;
  });
  if (kind === "tls") warnAboutDuplicateHosts(alike, deps.problems);
  const address = addressOf(servers[0]);
  const at: InboundPort = {
    ...gatewayPort(spec.port.number, settings),
    appAddress: address ?? deps.host.addresses[0] ?? "0.0.0.0",
    protocol: kind === "http" ? "http" : "tcp",
  };
  return {
    workload: index,
    ...(address === undefined ? {} : { address }),
    at,
    ...(settings.hasProxyHeader === true ? { hasProxyHeader: true } : {}),
    serves: SERVES[kind](alike, workload, deps),
    ...meshServersOf(alike, workload, deps),
  };
}
