// Admits the connections that a thread has accepted, and dispatches them to the inbound, outbound or
// gateway path. Each public method serves one kind of listener.

import type { MeshPeer, OriginalDestination, Stream } from "#agent/base/net/net.ts";
import { faultOfDenial } from "#agent/contracts/health/call-fault.ts";
import { violatesStrictMtls } from "#agent/policy/authz/authorize.ts";
import { isViaGateway } from "#agent/policy/networks.ts";
import type { DynamicPeer } from "#agent/policy/snapshot.ts";
import { findListeningPeer } from "./connect-check/dynamic-ports.ts";
import { ConnectCheckServer } from "./connect-check/server.ts";
import type { Share } from "./connection/caller-shares.ts";
import { callerOfPeer, callerOfProgram, externalCaller } from "./connection/callers.ts";
import {
  type Arrival,
  appTarget,
  byPeerAuthentication,
  callerOf,
  deniedAt,
  destinationOf,
  type Inbound,
  inboundFor,
  loggableIdentity,
} from "./context/arrival.ts";
import { entersDirectly, ownEndpointAt, resolveDestination } from "./context/destination.ts";
import { dynamicOwnerAt, dynamicPeersAt } from "./context/dynamic-ports.ts";
import type { ClientView, MeshView } from "./context/mesh-view.ts";
import type { ProxyContext, Refused } from "./context/proxy-context.ts";
import { assignInbound, assignToClient } from "./context/stream-groups.ts";
import { serveInbound } from "./inbound/inbound.ts";
import { detectSidecar, mayBeSidecar } from "./inbound/sidecar.ts";
import { inboundFamily } from "./inbound/tcp.ts";
import { relayToDynamicPort } from "./outbound/dynamic-ports.ts";
import { serveOutbound } from "./outbound/outbound.ts";
import { countRefused } from "./outbound/refused-connection.ts";
import { ALPN_CONNECT_CHECK } from "./upstream/mesh-alpn.ts";

/** Matches server names that are safe to log. */
const LOGGABLE_NAME = /^[a-zA-Z0-9._-]{1,255}$/;
export const NO_DESTINATION = { address: "", port: 0 };

export interface AcceptorContext extends ProxyContext {
  /** Serves the ports of this agent's gateways. Undefined: the agent runs none. */
  readonly gateways:
    | ((stream: Stream, port: number, member: string | undefined) => void)
    | undefined;
  /** Like refuse(), but counts nothing. */
  cut(stream: Stream, reason: string, what: Refused): void;
}

export class Acceptor {
  readonly #plane: AcceptorContext;

  constructor(plane: AcceptorContext) {
    this.#plane = plane;
  }

  /**
   * Accepts a connection on an outbound listener. `workload` is an index into snapshot.workloads,
   * or undefined for a process that belongs to no workload (port 15001).
   */
  outbound(
    stream: Stream,
    original: OriginalDestination | undefined,
    workload: number | undefined,
    is: "tcp" | "container" = "tcp",
  ): void {
    if (original === undefined || this.#plane.isListener(original.port)) {
      this.#rejectDirectConnection(stream, original);
      return;
    }
    const client = this.#plane.view?.client(workload);
    if (client === undefined) {
      this.#plane.refuse(stream, "no_snapshot", { destination: original });
      return;
    }
    assignToClient(this.#plane, stream, client);
    if (!this.#identify(stream, client, original, is)) return;
    const isEgressListener = client.listenerAt(original) !== undefined;
    const dynamicOwner = isEgressListener ? undefined : dynamicOwnerAt(this.#plane, original);
    if (dynamicOwner !== undefined || entersDirectly(client, original)) {
      const from = { caller: client.identity, isFromContainer: is === "container" };
      this.#arrive(stream, { is: "plain", ...original, isOwn: true, ...from, dynamicOwner });
      return;
    }
    const peers = isEgressListener ? undefined : dynamicPeersAt(client.mesh, original);
    if (peers === undefined) this.#serveOutbound(stream, original, client);
    else this.#findDynamicPeer(stream, original, client, peers);
  }

  /** Tracks a local client, or rejects it and returns false. */
  #identify(
    stream: Stream,
    client: ClientView,
    to: OriginalDestination,
    is: "tcp" | "container",
  ): boolean {
    const socket = { from: { address: stream.peerAddress, port: stream.peerPort }, to, is };
    const isInDoubt = this.#plane.isInDoubt(client, socket, false);
    if (isInDoubt) {
      countRefused(
        this.#plane,
        client,
        resolveDestination(client.mesh, to, client),
        to,
        "no_identity",
      );
      this.#plane.refuse(stream, "no_identity", { destination: to });
    } else this.#plane.clientChanges.track(stream, client, socket);
    return !isInDoubt;
  }

  /** Repeats the query for the SYN, which ran on another thread, or not at all in mode `all`. */
  #findDynamicPeer(
    stream: Stream,
    to: OriginalDestination,
    client: ClientView,
    peers: readonly DynamicPeer[],
  ): void {
    stream.pause();
    findListeningPeer(this.#plane, client.mesh, peers, { to }, (found) => {
      stream.resume();
      if (!stream.isOpen) return;
      const now = this.#plane.view?.clientOf(client) ?? client;
      if (found === "no_reply" && client.workload !== undefined)
        this.#plane.refuse(stream, "no_healthy_upstream", {
          destination: to,
          identity: now.identity,
        });
      else this.#serveOutbound(stream, to, now, typeof found === "string" ? undefined : found);
    });
  }

  #serveOutbound(
    stream: Stream,
    original: OriginalDestination,
    client: ClientView,
    peer?: DynamicPeer,
  ): void {
    const { context, deps } = this.#plane;
    const userOf = () =>
      deps.ownerOf({ address: stream.peerAddress, port: stream.peerPort }, original)?.uid;
    const view = this.#admit(stream, original, callerOfProgram(context.shares, client, userOf));
    if (view === undefined) return;
    const isKnown = resolveDestination(view, original, client).is !== "unknown";
    if (peer !== undefined) relayToDynamicPort(this.#plane, client, peer, stream, original);
    else if (isKnown || this.#isReachable(stream, view, original))
      serveOutbound(this.#plane, view, stream, original, client.workload);
    context.dropClaim();
  }

  /**
   * Checks a destination that is neither a service nor an endpoint, and rejects the connection if
   * it is not allowed. Such a destination is external, unless the kernel would deliver it to this
   * host, which would bypass the listening workload's policy. Virtual IPs are local routes, so
   * those that pass nothing through are rejected. A declared port is protected on every address of the
   * host, including addresses that no snapshot lists (a second address on lo, or one just added).
   */
  #isReachable(stream: Stream, view: MeshView, original: OriginalDestination): boolean {
    if (view.isMeshOnly(original)) {
      this.#plane.refuse(stream, "no_service", { destination: original });
      return false;
    }
    if (view.ownPortAt(original) === undefined || ownEndpointAt(view, original) !== undefined)
      return true;
    this.#plane.refuse(stream, "not_declared", { destination: original });
    return false;
  }

  /**
   * Rejects a direct connection to one of our listeners. It is either a loop or an attempt to
   * borrow an identity.
   */
  #rejectDirectConnection(stream: Stream, destination: OriginalDestination | undefined): void {
    this.#plane.directConnections.add();
    this.#plane.cut(stream, "direct_to_listener", { destination: destination ?? NO_DESTINATION });
  }

  /** Port 15006: accepts plaintext to a declared app port, from another host or from this one. */
  inbound(stream: Stream, original: OriginalDestination | undefined): void {
    if (original === undefined || this.#plane.isListener(original.port)) {
      this.#rejectDirectConnection(stream, original);
      return;
    }
    const dynamicOwner = dynamicOwnerAt(this.#plane, original);
    this.#arrive(stream, { is: "plain", ...original, dynamicOwner });
  }

  /**
   * Port 15007: accepts a connection from a local container. It gets the identity of the
   * container's workload, or else that of the host.
   */
  container(stream: Stream, original: OriginalDestination | undefined): void {
    const { view, containers } = this.#plane;
    const { peerAddress } = stream;
    if (view === undefined || containers.isKnown(view, peerAddress)) {
      this.#fromContainer(stream, original);
      return;
    }
    stream.pause();
    containers.wait(peerAddress, () => {
      stream.resume();
      if (stream.isOpen) this.#fromContainer(stream, original);
    });
  }

  #fromContainer(stream: Stream, original: OriginalDestination | undefined): void {
    const { view } = this.#plane;
    const workload = view && this.#plane.containers.workloadOf(view, stream.peerAddress);
    if (original === undefined || view?.ownPortAt(original) === undefined) {
      this.outbound(stream, original, workload, "container");
      return;
    }
    const client = view.client(workload);
    if (!this.#identify(stream, client, original, "container")) return;
    // The app must see the container's address, so the agent does not connect to itself.
    const caller = client.identity;
    this.#arrive(stream, { is: "plain", ...original, caller, isFromContainer: true });
  }

  /** Port 15008: accepts an mTLS connection. stream.mesh is set and the peer is authenticated. */
  mesh(stream: Stream): void {
    const { serverName = "", alpn = "", at } = stream.mesh ?? {};
    this.#arrive(stream, { is: "mesh", serverName, alpn, at });
  }

  /** Accepts a connection on a gateway port. `serve` must take over the connection or reject it. */
  gateway(stream: Stream, serve: (view: MeshView) => void): void {
    const view = this.#admit(stream, NO_DESTINATION);
    if (view === undefined) return;
    serve(view);
    this.#plane.context.dropClaim();
  }

  /**
   * Port 15008: accepts an HBONE connection from a peer that is not an agent. `serve` takes it
   * over; each tunnel counts as a connection.
   */
  tunnels(stream: Stream, serve: (peer: MeshPeer) => void): void {
    const { mesh } = stream;
    if (mesh === undefined || this.#admit(stream, NO_DESTINATION) === undefined) return;
    // A cross-network gateway forwards traffic only for the port in the server name. Tunnels could
    // reach other ports, unless they are a user's or a partner's.
    if (isViaGateway(mesh) && (mesh.user ?? mesh.partner) === undefined)
      this.#plane.refuse(stream, "tunnels_by_gateway", { destination: NO_DESTINATION });
    else serve(mesh);
    this.#plane.context.dropClaim();
  }

  /** Port 15008: records a failed TLS handshake. The peer is not authenticated. */
  handshakeRefused(reason: string, address: string, serverName: string, claimed = ""): void {
    const arrival: Arrival = { is: "mesh", serverName, alpn: "", at: undefined };
    const inbound = this.#plane.view && inboundFor(this.#plane.view, arrival);
    // An unknown server name is untrusted text from the peer.
    const unknownTarget = {
      workload: undefined,
      service: undefined,
      destination: { address: LOGGABLE_NAME.test(serverName) ? serverName : "", port: 0 },
    };
    this.#plane.deps.decisions.record({
      cause: "connection",
      by: reason,
      ...(inbound === undefined ? unknownTarget : deniedAt(inbound)),
      caller: { identity: loggableIdentity(claimed), address },
      request: undefined,
    });
  }

  /** `isInspected`: detectSidecar() has run. The connection is admitted again, under its identity. */
  #arrive(stream: Stream, arrival: Arrival, isInspected = false): void {
    const destination = destinationOf(arrival);
    const view = this.#admit(stream, destination);
    if (view === undefined) return;
    const inbound =
      inboundFor(view, arrival) ?? this.#plane.releasedPorts.inboundFor(view, arrival);
    if (inbound !== undefined) assignInbound(this.#plane, stream, inbound, arrival);
    if (this.#plane.deps.log.isDebug)
      this.#plane.deps.log.debug("inbound connection accepted", {
        from: `${stream.peerAddress}:${stream.peerPort}`,
        identity: callerOf(arrival, stream).identity ?? "none",
        by: arrival.is,
        workload: inbound && `${inbound.workload.namespace}/${inbound.workload.name}`,
        port: inbound?.at.port.appPort,
      });
    const retry = (): void => this.#arrive(stream, arrival, isInspected);
    if (inbound === undefined) this.#plane.refuse(stream, "not_declared", { destination });
    else if (!this.#plane.localCallers.admit(stream, arrival))
      this.#plane.refuse(stream, "revoked", deniedAt(inbound));
    else if (stream.mesh?.alpn === ALPN_CONNECT_CHECK) this.#checkApp(stream, inbound, arrival);
    else if (!this.#ownsPort(inbound, arrival))
      this.#plane.refuse(stream, "not_declared", { destination });
    else if (!this.#plane.hostAccess.waits(inbound, stream, retry))
      this.#serveInbound(stream, inbound, arrival, isInspected);
    this.#plane.context.dropClaim();
  }

  #serveInbound(stream: Stream, inbound: Inbound, arrival: Arrival, isInspected: boolean): void {
    if (inbound.workload.selector.is === "agent") this.#enterGateway(stream, inbound, arrival);
    else if (
      arrival.is === "plain" &&
      !isInspected &&
      mayBeSidecar(this.#plane, inbound, arrival, stream)
    )
      detectSidecar(this.#plane, inbound, arrival, stream, (inspected, found) =>
        this.#arrive(inspected, found, true),
      );
    else if (violatesStrictMtls(callerOf(arrival, stream), inbound.at.port)) {
      const why = byPeerAuthentication(inbound);
      inboundFamily(this.#plane, inbound, callerOf(arrival, stream)).denied(faultOfDenial(why));
      this.#plane.refuse(stream, "plaintext_to_strict", { ...deniedAt(inbound), ...why });
    } else serveInbound(this.#plane, inbound, arrival, stream);
  }

  #checkApp(stream: Stream, inbound: Inbound, arrival: Arrival): void {
    const app = appTarget(inbound, arrival, { address: stream.peerAddress });
    const result = this.#ownsPort(inbound, arrival) ? "up" : "refused";
    new ConnectCheckServer(this.#plane.context, app.isDynamic ? result : app, stream);
  }

  /** A peer can name any dynamic port, but must not reach another program that way. */
  #ownsPort(inbound: Inbound, arrival: Arrival): boolean {
    if (!inbound.at.port.isDynamic) return true;
    // The agent may dial another address than the client did.
    const app = appTarget(inbound, arrival, inbound.reached);
    const { namespace, name } = inbound.workload;
    return dynamicOwnerAt(this.#plane, app) === `${namespace}/${name}`;
  }

  /** Handles a connection to a port that the agent itself serves. */
  #enterGateway(stream: Stream, inbound: Inbound, arrival: Arrival): void {
    const port = inbound.at.port.appPort;
    const caller = callerOf(arrival, stream);
    const by = this.#plane.hostAccess.keptOutBy(inbound, caller);
    if (by !== undefined)
      this.#plane.refuse(stream, by, { ...deniedAt(inbound), cause: "authorization", by });
    else if (this.#plane.gateways !== undefined)
      this.#plane.gateways(stream, port, caller.identity);
    else this.#plane.refuse(stream, "not_declared", { destination: { address: "", port } });
  }

  #admit(
    stream: Stream,
    destination: OriginalDestination,
    caller: Share = this.#callerOf(stream),
  ): MeshView | undefined {
    if (this.#plane.view === undefined) this.#plane.refuse(stream, "no_snapshot", { destination });
    else if (stream.peerExpiry?.isExpired === true)
      this.#plane.refuse(stream, "expired", { destination });
    else if (!this.#plane.context.claimCapacity(caller))
      this.#plane.refuse(stream, "connection_limit", { destination });
    else return this.#plane.view;
    return undefined;
  }

  /** Returns the share that a connection from another host counts against. */
  #callerOf(stream: Stream): Share {
    const { shares } = this.#plane.context;
    return stream.mesh === undefined
      ? externalCaller(shares, stream)
      : callerOfPeer(shares, stream.mesh, stream);
  }
}
