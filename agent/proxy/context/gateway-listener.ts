// What a port of this agent serves to one client, by the snapshot at hand.
import type { ClientTerms } from "../../base/net/tls-settings.ts";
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
export interface GatewayPlace {
  /** Undefined: on every address of the host. */
  readonly address: string | undefined;
  readonly port: number;
}

/** How a client came. */
export interface Came {
  readonly place: GatewayPlace;
  /** Its identity, where it is a member of the mesh and has proven that. */
  readonly member?: string | undefined;
  /** Absent: it spoke no TLS, or its ClientHello is not read yet. */
  readonly tls?: {
    readonly serverName: string | undefined;
    /** An element of x-forwarded-client-cert; absent: it showed none. */
    readonly certificate?: string | undefined;
  };
}

export interface Served {
  readonly view: MeshView;
  readonly came: Came;
  readonly gateway: GatewayPort;
  /** As whom the agent sends on what it got. */
  readonly client: ClientView;
  readonly serves: GatewayHttp | GatewayTcp | GatewayTls;
  /** What its clients' certificates must be. */
  readonly asksClients: ClientTerms | undefined;
}

/** Undefined: no gateway is there, or none for the name that the client asks for. */
export function servedAt(view: MeshView, came: Came): Served | undefined {
  const gateway = view.snapshot.gateways?.find(
    ({ address, at }) =>
      at.appPort === came.place.port &&
      (came.member !== undefined || address === came.place.address),
  );
  if (gateway === undefined) return undefined;
  const serves = (came.member && gateway.members) || gateway.serves;
  const found = { view, came, gateway, client: view.client(gateway.workload) };
  if (came.tls === undefined) return { ...found, serves, asksClients: undefined };
  const server = serves.is === "tls" ? tlsServerFor(serves, came.tls.serverName) : undefined;
  return server && { ...found, serves: server.serves, asksClients: server.terms?.clients };
}

/** The same by another snapshot. Undefined: the connection could not begin like that any more. */
export function servedNow(view: MeshView, before: Served): Served | undefined {
  const now = servedAt(view, before.came);
  const isSame =
    now?.client.identity === before.client.identity &&
    now.serves.is === before.serves.is &&
    JSON.stringify(now.asksClients) === JSON.stringify(before.asksClients);
  return isSame ? now : undefined;
}

/** What finds a gateway's port again after an upgrade. */
export interface GatewayFacts {
  readonly came: Came;
  readonly identity: string;
  readonly serves: Served["serves"]["is"];
}

export const gatewayFacts = ({ came, client, serves }: Served): GatewayFacts => ({
  came,
  identity: client.identity,
  serves: serves.is,
});

/** As servedNow(). The agent did not end the TLS of a connection that can move, so it has asked for no certificate. */
export function servedAgain(view: MeshView, facts: GatewayFacts): Served | undefined {
  const now = servedAt(view, facts.came);
  const isSame = now?.client.identity === facts.identity && now.serves.is === facts.serves;
  return isSame && now.asksClients === undefined ? now : undefined;
}

/** The gateway as policies see the port that they guard. */
export function inboundOf({
  view,
  gateway,
  came,
}: {
  readonly view: MeshView;
  readonly gateway: Pick<GatewayPort, "workload" | "at">;
  readonly came?: Came;
}): Inbound | undefined {
  const workload = view.snapshot.workloads[gateway.workload];
  const at = { workload: gateway.workload, port: gateway.at, service: undefined };
  const reached = reachedPort(gateway.at);
  const { certificate, serverName } = came?.tls ?? {};
  return workload && { view, at, workload, reached, certificate, serverName };
}
