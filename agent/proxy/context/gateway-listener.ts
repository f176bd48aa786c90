// Resolves which gateway server handles a client on one of the agent's ports, in a given snapshot.
import type { ClientCertSettings, TlsParameters } from "#agent/base/net/tls-settings.ts";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import {
  type GatewayDatagrams,
  type GatewayHttp,
  type GatewayPort,
  type GatewayTcp,
  type GatewayTls,
  tlsServerFor,
} from "#agent/policy/gateway-ports.ts";
import { gatewayRoutes } from "#agent/policy/lookup/gateway-hosts.ts";
import type { Inbound } from "./arrival.ts";
import type { ClientView, MeshView } from "./mesh-view.ts";

/** The address and port that the agent listens on. */
export interface GatewayAddress {
  /** Undefined: all addresses of the host. */
  readonly address: string | undefined;
  readonly port: number;
}

/** How a client connected. */
export interface ClientInfo {
  readonly listenAddress: GatewayAddress;
  /** The client's identity, if it is an authenticated member of the mesh. */
  readonly member?: string | undefined;
  /** Absent if the client uses no TLS, or if its ClientHello is not read yet. */
  readonly tls?: {
    readonly serverName: string | undefined;
    /** See ClientHello. */
    readonly offersOnlyHttp2?: true;
    /** An element of x-forwarded-client-cert. Absent if the client presented no certificate. */
    readonly certificate?: string | undefined;
    /** Absent until the gateway has completed the handshake. */
    readonly parameters?: TlsParameters | undefined;
  };
}

export interface GatewayListener {
  readonly view: MeshView;
  readonly clientInfo: ClientInfo;
  readonly gateway: GatewayPort;
  /** The identity and view with which the agent forwards the traffic. */
  readonly client: ClientView;
  readonly serves: GatewayHttp | GatewayTcp | GatewayTls;
  /** Requirements on client certificates. */
  readonly clientRequirements: ClientCertSettings | undefined;
}

/** Returns undefined if there is no gateway on the port, or no server for the client's SNI. */
export function gatewayListenerFor(
  view: MeshView,
  clientInfo: ClientInfo,
): GatewayListener | undefined {
  const gateway = view.snapshot.gateways?.find(
    ({ address, at }) =>
      at.appPort === clientInfo.listenAddress.port &&
      (clientInfo.member !== undefined || address === clientInfo.listenAddress.address),
  );
  if (gateway === undefined) return undefined;
  const serves = (clientInfo.member && gateway.members) || gateway.serves;
  const found = { view, clientInfo, gateway, client: view.client(gateway.workload) };
  if (clientInfo.tls === undefined) return { ...found, serves, clientRequirements: undefined };
  const server = serves.is === "tls" ? tlsServerFor(serves, clientInfo.tls.serverName) : undefined;
  return server && { ...found, serves: server.serves, clientRequirements: server.terms?.clients };
}

/**
 * Resolves the listener again in a new snapshot. Returns undefined if the connection could no
 * longer be established that way.
 */
export function refreshGatewayListener(
  view: MeshView,
  before: GatewayListener,
): GatewayListener | undefined {
  const now = gatewayListenerFor(view, before.clientInfo);
  const isSame =
    now?.client.identity === before.client.identity &&
    now.serves.is === before.serves.is &&
    JSON.stringify(now.clientRequirements) === JSON.stringify(before.clientRequirements);
  return isSame ? now : undefined;
}

/** The data needed to find a gateway's port again after an upgrade. */
export interface GatewayFacts {
  readonly clientInfo: ClientInfo;
  readonly identity: string;
  readonly serves: GatewayListener["serves"]["is"];
}

export const gatewayFacts = ({ clientInfo, client, serves }: GatewayListener): GatewayFacts => ({
  clientInfo,
  identity: client.identity,
  serves: serves.is,
});

/**
 * Like refreshGatewayListener(), after an upgrade. The agent never terminates TLS on a movable
 * connection, so it has requested no client certificate.
 */
export function restoreGatewayListener(
  view: MeshView,
  facts: GatewayFacts,
): GatewayListener | undefined {
  const now = gatewayListenerFor(view, facts.clientInfo);
  const isSame = now?.client.identity === facts.identity && now.serves.is === facts.serves;
  return isSame && now.clientRequirements === undefined ? now : undefined;
}

/** Returns the gateway's port in the form that authorization policies evaluate. */
export function inboundOf({
  view,
  gateway,
  clientInfo,
}: {
  readonly view: MeshView;
  readonly gateway: GatewayPort | GatewayDatagrams;
  readonly clientInfo?: ClientInfo;
}): Inbound | undefined {
  const workload = view.snapshot.workloads[gateway.workload];
  const at = { workload: gateway.workload, port: gateway.at, service: undefined };
  const { certificate, serverName } = clientInfo?.tls ?? {};
  const routes = gatewayRoutes(gateway, clientInfo?.member !== undefined, serverName);
  const reached = { ...reachedPort(gateway.at), routes };
  const isTls = clientInfo?.tls !== undefined;
  return (
    workload && { view, at, workload, reached, isGatewayPort: true, isTls, certificate, serverName }
  );
}
