// Replays recorded calls against one host's snapshot: finds the port, gateway server or service of
// each call as the data path does, and evaluates its policies and routes.
import type { RequestAttributes } from "#agent/api/messages/call-record.ts";
import { isMeshOrImported } from "#agent/api/security/federation.ts";
import { toleratesBypass } from "#agent/policy/authz/bypass.ts";
import { allEndpointsOf } from "#agent/policy/clusters.ts";
import {
  type GatewayHttp,
  type GatewayPort,
  type GatewayTlsServer,
  tlsServerFor,
} from "#agent/policy/gateway-ports.ts";
import { dynamicPortOf } from "#agent/policy/local-workload.ts";
import { gatewayRoutes, virtualHostsOf } from "#agent/policy/lookup/gateway-hosts.ts";
import { portOf, type ServiceAt, type ServiceScope } from "#agent/policy/lookup/service-names.ts";
import { Tables } from "#agent/policy/lookup/tables.ts";
import { bareHost } from "#agent/policy/match/hosts.ts";
import { hiddenKey, type ServicePort } from "#agent/policy/snapshot.ts";
import { ForwardedRequest, type KnownConnection, KnownRequest } from "./known-call.ts";
import { alwaysFails, certain, dependsOn, type Outcome } from "./outcome.ts";
import { afterExtAuthz, afterPlugins, type CalledPort, replayAccess } from "./replay-access.ts";
import {
  clusterOutcome,
  NO_ROUTE,
  type ReplaySnapshot,
  replayHttpRoutes,
  replayTcpRoutes,
} from "./replay-routes.ts";

const PASSES = certain("passes");
const UNDECLARED: Outcome = {
  is: "unknown",
  reason: "the workload or its port leaves a host",
  basis: undefined,
};
const NO_SERVER = certain("unroutable", "the gateway has no such port or server");
const NO_SERVICE = certain("unroutable", "the service or its port does not exist");
const BLOCKED = certain("refused", "the outbound policy is REGISTRY_ONLY");
const PASSTHROUGH: Outcome = {
  is: "known",
  parts: [{ kind: "passes", share: 1, to: { service: "PassthroughCluster" }, reason: "" }],
};

export class HostReplay {
  readonly snapshot: ReplaySnapshot;
  readonly #tables: Tables;
  readonly #workloads: ReadonlyMap<string, number>;
  readonly #services: ReadonlyMap<string, number>;

  constructor(snapshot: Omit<ReplaySnapshot, "used">) {
    this.snapshot = { ...snapshot, used: [] };
    this.#tables = new Tables(snapshot);
    this.#workloads = new Map(
      snapshot.workloads.map((one, i) => [`${one.namespace}/${one.name}`, i]),
    );
    this.#services = new Map(snapshot.services.map(({ host }, i) => [host, i]));
  }

  /** False if the host could not make or receive the call. Its entry is then outdated or forged. */
  has(connection: KnownConnection): boolean {
    const { side, caller = "", service } = connection;
    if (side === "outbound") return this.#client(connection)?.identity === caller;
    const backed = this.calledPort(connection)?.port.services;
    if (service === undefined) return backed !== undefined;
    return backed?.some((one) => one.service === this.#services.get(service)) === true;
  }

  /** Undefined for an outbound call, and for a port that the host does not serve. */
  calledPort(connection: KnownConnection): CalledPort | undefined {
    const workload = this.workload(connection);
    if (workload === undefined || connection.side === "outbound") return undefined;
    const isUdp = connection.protocol === "udp";
    if (connection.side === "gateway") {
      const gateway = this.#gateway(connection);
      const routes =
        gateway && gatewayRoutes(gateway, Boolean(connection.caller), connection.serverName);
      return gateway && { workload, port: gateway.at, routes };
    }
    const port =
      workload.ports.find(
        (one) => one.appPort === connection.port && (one.protocol === "udp") === isUdp,
      ) ?? (isUdp ? undefined : dynamicPortOf(workload, connection.port));
    return port && { workload, port };
  }

  /** Undefined unless the call arrives at a TCP port of a gateway. */
  listener(connection: KnownConnection): GatewayPort | undefined {
    const gateway = connection.side === "gateway" ? this.#gateway(connection) : undefined;
    return gateway && "serves" in gateway ? gateway : undefined;
  }

  /** The decision of the called workload's or gateway's policies. */
  access(connection: KnownConnection, request: RequestAttributes): Outcome {
    const called = this.calledPort(connection);
    if (called !== undefined) return replayAccess(called, connection, request);
    return connection.side === "inbound" ? UNDECLARED : PASSES;
  }

  /** The decision of the client's or the gateway's routes. `snapshot.used` then lists its configuration. */
  route(connection: KnownConnection, recorded: RequestAttributes): Outcome {
    this.snapshot.used.length = 0;
    if (connection.side === "inbound") return PASSES;
    const workload = this.workload(connection);
    const Request = connection.side === "gateway" ? ForwardedRequest : KnownRequest;
    const request = new Request(this.afterFilters(connection, recorded), [
      ...(workload?.tokenRules ?? []),
      ...(workload?.oidc ?? []),
    ]);
    if (connection.side === "outbound") return this.#outbound(connection, request);
    const gateway = this.#gateway(connection);
    if (gateway === undefined) return NO_SERVER;
    if ("routes" in gateway) return replayTcpRoutes(this.snapshot, gateway.routes, connection);
    return this.#served(
      (connection.caller && gateway.members) || gateway.serves,
      connection,
      request,
    );
  }

  /** Whether a connection that bypasses the agent stays open, and its client could open the next one. */
  bypass(connection: KnownConnection): Outcome {
    const { side, source, destination = "", port } = connection;
    if (side !== "outbound") {
      const called = this.calledPort(connection);
      if (called === undefined || toleratesBypass(called.workload, called.port)) return PASSES;
      const from = source === undefined ? "" : ` from ${source}`;
      return certain(
        "refused",
        `resets an open connection${from} that is older than the port's declaration`,
      );
    }
    const policy = this.#client(connection)?.outboundPolicy ?? this.snapshot.outboundPolicy;
    const isEndpoint = this.#tables.endpointAt(destination, port) !== undefined;
    if (policy === "allow_any" || isEndpoint) return PASSES;
    const outcome = this.route(connection, {});
    if (outcome.is === "unknown") return dependsOn("the name that an older connection has dialled");
    return outcome === BLOCKED ? outcome : PASSES;
  }

  /** The attributes that are still known after the filters that may edit a request. */
  afterFilters(connection: KnownConnection, recorded: RequestAttributes): RequestAttributes {
    const workload = this.workload(connection);
    const seen = afterPlugins(workload, recorded);
    const isChecked =
      connection.side === "gateway" && workload?.authorization.extAuthz !== undefined;
    return isChecked ? afterExtAuthz(seen) : seen;
  }

  /** The local workload that makes or receives the call. */
  workload({ workload }: KnownConnection) {
    return this.snapshot.workloads[this.#workloads.get(workload) ?? -1];
  }

  #client(connection: KnownConnection) {
    return connection.workload === "" ? this.snapshot.host : this.workload(connection);
  }

  #gateway({ workload, port, protocol, destination }: KnownConnection) {
    const { gateways = [], udpGateways = [] } = this.snapshot;
    const found = [...(protocol === "udp" ? udpGateways : gateways)].filter(
      (one) => one.workload === this.#workloads.get(workload) && one.at.appPort === port,
    );
    return found.find(({ at }) => at.appAddress === destination) ?? found[0];
  }

  #served(
    serves: GatewayPort["serves"],
    connection: KnownConnection,
    request: KnownRequest,
  ): Outcome {
    if (serves.is !== "tls")
      return connection.isTls
        ? dependsOn("the client's protocol")
        : this.#routed(serves, connection, request);
    if (!connection.isTls) return dependsOn("the client's protocol");
    const outcomeAt = (server: GatewayTlsServer): Outcome => {
      this.snapshot.used.push({ terms: server.terms });
      return this.#routed(server.serves, connection, request);
    };
    const { serverName } = connection;
    if (serverName === undefined) {
      const basis = serves.servers.map((server) => [server.serverNames, outcomeAt(server)]);
      return dependsOn("the SNI", basis);
    }
    const server = tlsServerFor(serves, serverName || undefined);
    if (server === undefined) return NO_SERVER;
    const outcome = outcomeAt(server);
    const named = request.authority && tlsServerFor(serves, bareHost(request.authority));
    return named && named !== server
      ? dependsOn("the client's reuse of connections", outcome)
      : outcome;
  }

  #routed(
    serves: NonNullable<GatewayPort["members"]>,
    connection: KnownConnection,
    request: KnownRequest,
  ): Outcome {
    if (serves.is === "tcp") return replayTcpRoutes(this.snapshot, serves.routes, connection);
    if (connection.protocol !== "http") return dependsOn("the client's protocol");
    const outcomeOf = (virtualHost: GatewayHttp["hosts"][number]): Outcome => {
      const { routes, wantsHttps } = virtualHost;
      this.snapshot.used.push({ virtualHost });
      if (wantsHttps && request.scheme === "http")
        return certain("passes", "the gateway redirects to HTTPS");
      const outcome = replayHttpRoutes(this.snapshot, routes, request);
      return wantsHttps && request.scheme !== "https" ? dependsOn("the scheme", outcome) : outcome;
    };
    const readsHost = serves.hosts.some(({ names }) => names.some((name) => name !== "*"));
    if (readsHost && request.recorded.authority === undefined)
      return dependsOn(
        "the host",
        serves.hosts.map((one) => [one.names, outcomeOf(one)]),
      );
    const host = virtualHostsOf(serves).find(request.authority);
    return host === undefined ? NO_ROUTE : outcomeOf(host);
  }

  #outbound(connection: KnownConnection, request: KnownRequest): Outcome {
    const { snapshot } = this;
    const client = this.#client(connection);
    if (client === undefined) return UNDECLARED;
    const isOpen = (client.outboundPolicy ?? snapshot.outboundPolicy) === "allow_any";
    const isHidden = ({ service, port }: ServiceAt): boolean =>
      client.hides?.includes(hiddenKey(service, port)) === true;
    if (connection.direct) return this.#toEndpoint(connection, (at) => !isOpen && isHidden(at));
    const at = this.#serviceAt(connection, request, { isHidden });
    const port = at && snapshot.services[at.service]?.ports[at.portIndex];
    if (at === undefined || port === undefined)
      return this.#withoutService(connection, request, isOpen);
    if (!isHidden(at)) return this.#toService(port, connection, request);
    if (isOpen && snapshot.services[at.service]?.isUnseen)
      return dependsOn("the name's address outside the mesh");
    return isOpen ? clusterOutcome(snapshot, port.bare ?? port.cluster) : BLOCKED;
  }

  #toEndpoint(connection: KnownConnection, isBlocked: (at: ServiceAt) => boolean): Outcome {
    const { port, destination, direct } = connection;
    const { services, clusters, endpoints } = this.snapshot;
    const isUdp = connection.protocol === "udp";
    const service = this.#services.get(connection.service ?? "") ?? -1;
    const ports = services[service]?.ports ?? [];
    const portIndex = ports.findIndex(({ protocol, cluster: index = -1 }) => {
      const cluster = clusters[index];
      if (cluster === undefined || (protocol === "udp") !== isUdp) return false;
      return allEndpointsOf(cluster).some((at) => endpoints[at]?.port === port);
    });
    const found = ports[portIndex];
    if (found === undefined || isBlocked({ service, portIndex, port: found.port })) {
      if (direct === "address")
        return dependsOn("whether the address is reachable without its service");
      return found ? BLOCKED : NO_SERVICE;
    }
    const outcome = clusterOutcome(
      this.snapshot,
      this.#tables.clusterFor(this.#workloads.get(connection.workload), found),
    );
    const isGone =
      destination !== undefined &&
      this.#tables[isUdp ? "udpEndpointAt" : "endpointAt"](destination, port) === undefined;
    return isGone && !alwaysFails(outcome)
      ? dependsOn("whether the client dials another endpoint", outcome)
      : outcome;
  }

  #serviceAt(
    connection: KnownConnection,
    { authority }: KnownRequest,
    scope: ServiceScope,
  ): ServiceAt | undefined {
    const { service = "", port, protocol, destination, serverName } = connection;
    const tables = this.#tables;
    const index = this.#services.get(service);
    const own =
      index === undefined ? undefined : portOf(this.snapshot, index, port, protocol === "udp");
    if (protocol === "udp" || isMeshOrImported(service)) return own;
    if (own !== undefined && !service.startsWith("*") && !scope.isHidden(own)) return own;
    const named =
      protocol === "http"
        ? tables.serviceByHost(authority || service, port, scope)
        : tables.serviceByServerName(serverName || service, port, scope);
    if (own !== undefined || destination === undefined) return named ?? own;
    return (
      tables.serviceAt(destination, port) ??
      named ??
      tables.fallbackService(destination, port, scope)
    );
  }

  #withoutService(connection: KnownConnection, request: KnownRequest, isOpen: boolean): Outcome {
    const { service, port, protocol, destination, serverName } = connection;
    if (service !== undefined && isMeshOrImported(service)) return NO_SERVICE;
    if (service !== undefined && isOpen) return dependsOn("the name's address outside the mesh");
    // The agent reads a host or an SNI only on the ports of services.
    const name = protocol === "http" ? request.recorded.authority : serverName;
    const rivals = this.snapshot.services
      .filter(
        ({ host, ports }) => !host.endsWith(".mesh") && ports.some((one) => one.port === port),
      )
      .map(({ host }) => host);
    const isEndpoint = destination && this.#tables.endpointAt(destination, port) !== undefined;
    if (isEndpoint || (rivals.length > 0 && !(name && destination)))
      return dependsOn("the destination's name or address", [rivals, isOpen]);
    return isOpen ? PASSTHROUGH : BLOCKED;
  }

  #toService(port: ServicePort, connection: KnownConnection, request: KnownRequest): Outcome {
    const [snapshot, tables] = [this.snapshot, this.#tables];
    const workload = this.#workloads.get(connection.workload);
    snapshot.used.push({ servicePort: port });
    if (connection.protocol === "http" && port.protocol !== "tcp")
      return replayHttpRoutes(snapshot, tables.httpRoutesFor(workload, port), request);
    const whole = () => clusterOutcome(snapshot, tables.clusterFor(workload, port));
    if (connection.protocol === "udp") return whole();
    const isGrpc =
      port.protocol === "auto" && tables.httpRoutesFor(workload, port).some((one) => one.isGrpc);
    if (port.protocol === "http" || isGrpc) {
      const failsEitherWay =
        alwaysFails(whole()) &&
        alwaysFails(replayHttpRoutes(snapshot, tables.httpRoutesFor(workload, port), request));
      return failsEitherWay ? whole() : dependsOn("the client's protocol");
    }
    const named = tables.tlsRoutesFor(workload, port);
    if (named.length === 0)
      return replayTcpRoutes(snapshot, tables.tcpRoutesFor(workload, port), connection, whole);
    return replayTcpRoutes(snapshot, named, {
      ...connection,
      serverName: connection.serverName || undefined,
    });
  }
}
