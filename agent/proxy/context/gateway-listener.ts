// What a port of this agent serves to one client, by the snapshot at hand.
import type { ClientCertSettings } from "../../base/net/tls-settings.ts";
import { reachedPort } from "../../policy/authz/clauses.ts";
import {
  type GatewayHttp,
  type GatewayPort,
  type GatewayTcp,
  type GatewayTls,
  tlsServerFor,
} from "../../policy/gateway-ports.ts";
import type { Inbound } from "./arrival.ts";
import type { ClientView, MeshView } from "./mesh-view.ts";

/** Where the agent listens. */
export interface GatewayAddress {
  /** Undefined: on every address of the host. */
  readonly address: string | undefined;
  readonly port: number;
}

/** How a client came. */
export interface ClientInfo {
  readonly listenAddress: GatewayAddress;
  /** Its identity, where it is a member of the mesh and has proven that. */
  readonly member?: string | undefined;
  /** Absent: it spoke no TLS, or its ClientHello is not read yet. */
  readonly tls?: {
    readonly serverName: string | undefined;
    /** An element of x-forwarded-client-cert; absent: it showed none. */
    readonly certificate?: string | undefined;
  };
}

export interface GatewayListener {
  readonly view: MeshView;
  readonly clientInfo: ClientInfo;
  readonly gateway: GatewayPort;
  /** As whom the agent sends on what it got. */
  readonly client: ClientView;
  readonly serves: GatewayHttp | GatewayTcp | GatewayTls;
  /** What its clients' certificates must be. */
  readonly clientRequirements: ClientCertSettings | undefined;
}

/** Undefined: no gateway is there, or none for the name that the client asks for. */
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

/** The same by another snapshot. Undefined: the connection could not begin like that any more. */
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

/** What finds a gateway's port again after an upgrade. */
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

/** As servedNow(). The agent did not end the TLS of a connection that can move, so it has asked for no certificate. */
export function restoreGatewayListener(
  view: MeshView,
  facts: GatewayFacts,
): GatewayListener | undefined {
  const now = gatewayListenerFor(view, facts.clientInfo);
  const isSame = now?.client.identity === facts.identity && now.serves.is === facts.serves;
  return isSame && now.clientRequirements === undefined ? now : undefined;
}

/** The gateway as policies see the port that they guard. */
export function inboundOf({
  view,
  gateway,
  clientInfo,
}: {
  readonly view: MeshView;
  readonly gateway: Pick<GatewayPort, "workload" | "at">;
  readonly clientInfo?: ClientInfo;
}): Inbound | undefined {
  const workload = view.snapshot.workloads[gateway.workload];
  const at = { workload: gateway.workload, port: gateway.at, service: undefined };
  const reached = reachedPort(gateway.at);
  const { certificate, serverName } = clientInfo?.tls ?? {};
  return workload && { view, at, workload, reached, certificate, serverName };
}
