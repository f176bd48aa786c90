// Stream interfaces between the data path and the kernel. Streams have no buffers, and events
// allocate nothing. agent/os implements them on epoll and the runtime's TLS.
// test/support/network/memory-network.ts implements them in memory, on virtual time.
import type { Scheduler } from "#agent/base/scheduler.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import type { Liveness } from "./liveness.ts";
import type { PeerExpiry } from "./peer-expiry.ts";
import type {
  AgentChannel,
  Http2Client,
  Mark,
  SocketControl,
  TlsControl,
} from "./stream-capabilities.ts";
import type { TlsFacts, TlsParameters } from "./tls-settings.ts";

/**
 * The bytes of an event are in the thread's arena and valid only while the handler runs. For plain
 * and TLS streams, the handler may overwrite [start, end + EDIT_HEADROOM). Heads are therefore
 * edited in place and sent without a copy.
 */
export const EDIT_HEADROOM = 8192;

/** A read is as long as its handler needs one time slice for, and at least this long (scheduler.ts). */
export const READ_BYTES_MIN = 512;

/**
 * Error code of an HTTP/2 stream whose request was not processed: the server reported so, or none
 * of it was sent (RFC 9113 8.7). Any such request is safe to retry. An opaque mesh stream fails
 * with it if its peer sends MARK.unprocessed and a reset.
 */
export const UNPROCESSED = "unprocessed";

/** The errors of a dial over a path that is out. A host that refuses has responded. */
export const UNREACHABLE: readonly string[] = ["ETIMEDOUT", "EHOSTUNREACH", "ENETUNREACH"];

/** The errors of a dial that this host cannot begin: it lacks ports or memory, or its firewall reloads. */
export const LOCAL_DIAL_ERRORS: readonly string[] = ["EADDRNOTAVAIL", "ENOBUFS", "EPERM"];

export type CloseReason =
  /** Both directions closed normally, and every received byte has been delivered. */
  | { readonly is: "ended" }
  /** RST, ETIMEDOUT, EPIPE and the like; `code` is the errno's name, or UNPROCESSED. */
  | { readonly is: "failed"; readonly code: string }
  /**
   * A dialled stream never opened. `code` is an errno name or, for a mesh stream, a MeshRefusal.
   */
  | { readonly is: "connect_failed"; readonly code: string };

/** One connected byte stream. After `close()` or `reset()` no event follows; calls on a closed stream do nothing. */
export interface Stream {
  /**
   * Receives this stream's events. May be replaced at any time, for example when a pooled
   * connection is reused.
   */
  handler: StreamHandler;
  /**
   * Writes bytes[start..end) or a prefix, and returns the count. Returns 0 if blocked or not yet
   * open (onWritable follows), or dead (onClose follows). Never keeps a reference. Cheapest from
   * the arena: an event's bytes or Network.scratch.
   */
  write(bytes: Uint8Array, start: number, end: number): number;
  /**
   * Makes one byte urgent (MSG_OOB): the one that write() accepts after `afterBytes` others. As in
   * TCP, a later mark replaces a pending one. Absent on transports without urgent data.
   */
  markUrgent?(afterBytes: number): void;
  /** Stops onData and onEnd until resume(). Events stop at once, also for bytes already read. */
  pause(): void;
  /** onData never runs inside this call. */
  resume(): void;
  /**
   * Half-closes the stream (FIN or close_notify) after the bytes already written. The other
   * direction stays open.
   */
  endWrite(): void;
  close(): void;
  /** Closes with RST where the transport has one. */
  reset(): void;
  /**
   * Whether reset() would now discard written bytes, not counting the last `exceptBytes`. If
   * unsure, returns true until the peer has acknowledged everything. Costs a system call. Absent on
   * transports where a reset is ordered after the data.
   */
  hasUndelivered?(exceptBytes: number): boolean;
  readonly isOpen: boolean;
  /** Over TLS to an agent or a pod: true from StreamHandler.onSilence() until the peer responds. */
  readonly isSilent?: boolean;
  /** The remote address without port, computed on demand. IPv4-mapped addresses appear as IPv4. */
  readonly peerAddress: string;
  readonly peerPort: number;
  /** Local `ADDRESS:PORT` of the socket under an open stream. Reading it costs a system call. */
  readonly localEnd?: string | undefined;
  /**
   * Makes `group` pay for the events of an accepted connection. A dialled connection belongs to the
   * group that last wrote to it. Absent on a multiplexed stream: see assignGroup().
   */
  setGroup?(group: SchedulingGroup): void;
  /** Mesh streams only. */
  readonly mesh: MeshPeer | undefined;
  /** Set if the peer of the underlying connection was authenticated by a certificate. */
  readonly peerExpiry?: PeerExpiry | undefined;
  /** The serial number of a mesh peer's certificate, in hex. */
  readonly peerSerial?: string | undefined;
  /** Set if a gateway terminates the client's TLS. Computed on demand. */
  readonly tls?: TlsFacts | undefined;

  // A transport has a whole capability or none of it.
  readonly agent?: AgentChannel | undefined;
  readonly socket?: SocketControl | undefined;
  readonly tlsControl?: TlsControl | undefined;
  readonly multiplexed?: Multiplexed | undefined;
  readonly http2Client?: Http2Client | undefined;
  /** Undefined unless the stream is open. A socket allocates it on first use. */
  readonly liveness?: Liveness | undefined;
}

/** A mux or HTTP/2 stream, which shares a connection with others. */
export interface Multiplexed {
  /** The underlying connection. */
  readonly parent: Stream | undefined;
  /** That connection is draining and accepts no new streams. An idle stream should be closed. */
  readonly isRetiring: boolean;
  /** The peer authorized this tunnel too long ago, so a pool must not give it to another client. */
  readonly isAuthorizationOld: boolean;
  /**
   * The response is complete, but the end of the stream has not arrived. Later writes wait for it.
   */
  readonly isSettling: boolean;
  /**
   * Calls `onAlive`, perhaps at once, when the program at the far end shows that it runs. A later
   * check replaces this one. A check can be lost, so repeat it.
   */
  checkPeer(onAlive: () => void): void;
}

export interface StreamHandler {
  /**
   * True if onData() neither edits its bytes nor pauses. A TLS stream then passes the runtime's own
   * buffer, of any length, and leaves the arena's receive region to the handler.
   */
  readonly copiesInput?: boolean;
  /** The stream on the other side of the agent, while both carry the same HTTP request. */
  readonly partner?: Stream | undefined;
  /**
   * A dialled stream has connected, and a mesh stream has verified its peer's identity. Use
   * `stream` from now on: it may differ from the one that dial() returned.
   */
  onOpen(stream: Stream): void;
  onData(stream: Stream, bytes: Uint8Array, start: number, end: number): void;
  /**
   * The byte that onData() delivers after `afterBytes` others is urgent. Also called while paused.
   * Without this method, a socket discards that byte, as it does for an app that ignores MSG_OOB.
   */
  onUrgent?(stream: Stream, afterBytes: number): void;
  /** write() may accept more bytes. May be spurious. */
  onWritable(stream: Stream): void;
  /**
   * The peer half-closed the stream. Writing is still possible. Once both directions have ended, the
   * handler must call close(), because only some transports report onClose.
   */
  onEnd(stream: Stream): void;
  /**
   * The peer's host has stopped responding, or the stream waits for a new session. The stream stays
   * open and loses nothing. Mesh streams only.
   */
  onSilence?(stream: Stream): void;
  /** One segment to an agent is lost again and again, while its data keeps arriving. May repeat. */
  onBlackHole?(): void;
  /** Last event. The stream is already closed. */
  onClose(stream: Stream, reason: CloseReason): void;
}

/** Passes checkPeer() through the agent. A far end that cannot be checked counts as alive. */
export function checkPartner({ handler: { partner } }: Stream, onAlive: () => void): void {
  if (partner?.multiplexed === undefined || !partner.isOpen) onAlive();
  else partner.multiplexed.checkPeer(onAlive);
}

/** Gives the connection under an accepted stream to `group`, which also pays for the rest of this event. */
export function assignGroup(stream: Stream, group: SchedulingGroup, scheduler: Scheduler): void {
  let connection: Stream | undefined = stream;
  while (connection?.multiplexed !== undefined) connection = connection.multiplexed.parent;
  connection?.setGroup?.(group);
  scheduler.enter(group);
}

/** True if the peer is an agent, and has sent this mark for the current request. */
export const hasMark = (stream: Stream | undefined, mark: Mark): boolean =>
  ((stream?.agent?.marks ?? 0) & mark) !== 0;

/** True if input of this connection waits, for example for a time slice. It is then not idle. */
export const hasUnread = ({ socket, tlsControl }: Stream): boolean =>
  (socket ?? tlsControl)?.hasUnread === true;

/** True if a pool must not give this idle stream to a new request. */
export const isUnfitForReuse = ({ multiplexed }: Stream): boolean =>
  multiplexed !== undefined && (multiplexed.isRetiring || multiplexed.isAuthorizationOld);

export interface MeshPeer {
  /** The SPIFFE ID, or the `user:NAME`, that the peer proved in TLS on this connection. */
  readonly identity: string;
  /** Set only for a user of `meshctl port-forward`. See Caller. */
  readonly user?: { readonly groups: readonly string[]; readonly wallMs: () => number } | undefined;
  /** The name of the peer's TrustDomain, which `identity` has too. Absent: it is of this mesh. */
  readonly partner?: string | undefined;
  /** The requested SNI: see agent/api/session/mesh-wire.ts. */
  readonly serverName: string;
  readonly alpn: string;
  /** The identity presented to the peer. Accepting side only. */
  readonly as?: string | undefined;
  /** The local address that the peer dialled. Accepting side only. */
  readonly at?: string | undefined;
  /** Accepting side only. */
  readonly tls?: TlsParameters | undefined;
}

/**
 * Terminates mTLS on an accepted connection, as the identity `as`. `hello` holds all bytes that
 * `transport` has delivered. The client gets exactly one call, and an established stream has `mesh`.
 */
export type TerminateMeshTls = (
  transport: Stream,
  hello: Uint8Array,
  settings: {
    readonly as: string;
    /** The protocols to select from. */
    readonly alpns: readonly string[];
    /** Only these partners' clients are accepted, and they may omit ALPN. Absent: only members. */
    readonly partners?: readonly string[] | undefined;
  },
  client: {
    onEstablished(stream: Stream, certificate: undefined, isResumed: boolean): void;
    refused(reason: MeshRefusal | "certificate_unavailable", claimedIdentity?: string): void;
  },
) => void;

/** The creator of a local socket (sock_diag(7)). */
export interface SocketOwner {
  readonly uid: number;
  /** The inode of its cgroup v2. Absent before Linux 5.8. */
  readonly cgroupId?: number | undefined;
  /** Its `net_cls.classid`. */
  readonly classId?: number | undefined;
}

/** Why a mesh connection was refused; also the label of ironmesh_mesh_refused_total. */
export type MeshRefusal =
  | "untrusted_issuer"
  | "expired"
  | "revoked"
  | "wrong_identity"
  | "no_certificate"
  | "not_spiffe"
  | "wrong_trust_domain"
  /** Another CA under the mesh's root issued a certificate that only an agent or server may have. */
  | "not_endorsed"
  /** Another CA issued an identity outside the `trustedNamespaces` of all KubernetesClusters. */
  | "untrusted_namespace"
  | "no_server_name"
  | "unknown_server_name"
  | "no_alpn"
  /** The handshake waited too long in the queue. */
  | "overloaded"
  | "tls_error";

/** Settings for the HTTP/2 connections to an endpoint. */
export interface Http2Options {
  /** Maximum concurrent requests per connection. */
  readonly streamsMax?: number;
  readonly pingEveryMs?: number;
  /** Timeout for the reply to a ping. */
  readonly pongWithinMs?: number;
  /**
   * No request is sent before the server's SETTINGS. An app that reads HTTP/1.1 could otherwise
   * take a request's body for further requests, which no policy has checked.
   */
  readonly awaitsSettings?: true;
}

/** TLS origination to a server that is not an agent. Files are PEM files on this host. */
export interface TlsOrigination {
  /** Sent as SNI, unless it is an IP address. */
  readonly serverName: string;
  /**
   * The certificate must match one of these host names, addresses or URIs. Defaults to
   * `serverName`.
   */
  readonly names?: readonly string[] | undefined;
  /** Defaults to the host's trusted CAs. */
  readonly caFile?: string | undefined;
  /** One or more credentials with the trusted CAs, instead of a file. */
  readonly caCredential?: string | readonly string[] | undefined;
  readonly crlFile?: string | undefined;
  /** Name of a credential with the certificate and its key, instead of files. */
  readonly credential?: string | undefined;
  readonly certificateFile?: string | undefined;
  readonly keyFile?: string | undefined;
  /** Accepts any server certificate. */
  readonly skipsVerification?: true | undefined;
  /** The protocol offered by ALPN, if any. */
  readonly alpn?: string | undefined;
}

/** TCP keepalive (tcp(7)). Absent fields use KEEPALIVE_DEFAULTS. */
export interface KeepaliveTimes {
  readonly idleSeconds?: number;
  readonly intervalSeconds?: number;
  readonly probes?: number;
}

/**
 * Probes as often as Go's sockets do, so that firewalls keep the flow. Drops a silent peer after 15
 * minutes, about when Linux gives up on unacknowledged data.
 */
export const KEEPALIVE_DEFAULTS = { idleSeconds: 15, intervalSeconds: 15, probes: 59 } as const;

/** Binding a port up to this one needs CAP_NET_BIND_SERVICE (ip(7)). */
export const PRIVILEGED_PORT_MAX = 1_023;

export const isPrivilegedPort = (port: number): boolean => port > 0 && port <= PRIVILEGED_PORT_MAX;

export interface PlainTarget {
  readonly is: "plain";
  readonly address: string;
  readonly port: number;
  /** The source address that a local app sees. It may belong to another host. */
  readonly from?: string;
  /** The source address bound by the program on whose behalf this is dialled. */
  readonly source?: string | undefined;
  /**
   * The source port to use with `from`, if available. Some apps trust ports below 1024, and the
   * host cannot spare a port for each client.
   */
  readonly fromPort?: number | undefined;
  /** The client used a privileged source port, so this connection needs one too. */
  readonly isPrivileged?: boolean;
  /** The port may be a container's published port. */
  readonly isPublished?: true | undefined;
  /** The client may be a container on the same bridge. */
  readonly isNeighbour?: true | undefined;
  /** A dynamic port, at which the guard admits only marked connections. */
  readonly isDynamic?: true | undefined;
  /**
   * The protocol on the wire. The stream itself is still read and written as HTTP/1.1
   * (agent/protocol/http2/pools/app-connections.ts).
   */
  readonly wireProtocol?: "http2" | undefined;
  readonly http2?: Http2Options | undefined;
  /** Addresses to try next if no program listens there. */
  readonly fallbackAddresses?: readonly string[] | undefined;
  /** TLS for the connection. Absent: plaintext. */
  readonly tls?: TlsOrigination | undefined;
  /**
   * For a connection with `tls` or `wireProtocol`: the opaque mesh stream that carries it to the
   * app, instead of a TCP connection.
   */
  readonly via?: MeshTarget | undefined;
  /** For a connection with `tls` or `wireProtocol`: bytes sent first, before either starts. */
  readonly preamble?: Uint8Array | undefined;
  /** Overrides fields of the mesh-wide TCP keepalive. A local app gets none without it. */
  readonly keepalive?: KeepaliveTimes | undefined;
  /**
   * Only checks whether a program listens. The app does not notice a stream that is reset in
   * onOpen().
   */
  readonly isProbe?: true;
}

/** A gateway between networks. */
export interface GatewayAddress {
  readonly address: string;
  readonly port: number;
}

/**
 * Istio's sidecars terminate mTLS for clients that offer this protocol, and do not select it.
 * `istio-peer-exchange` would announce a preamble that agents do not send.
 */
export const ALPN_SIDECAR = "istio";
/** The peer of these protocols is trusted as an agent, for example with identity headers. */
export const AGENT_ALPN_PREFIX = "ironmesh/";

export interface MeshTarget {
  readonly is: "mesh";
  readonly address: string;
  readonly port: number;
  /** As PlainTarget.source. */
  readonly source?: string | undefined;
  /** As PlainTarget.isPrivileged. The peer sees it in the source port of the session. */
  readonly isPrivileged?: boolean;
  /** SPIFFE ID of the certificate to present. This agent must hold it. */
  readonly as: string;
  /** Empty: no SNI is sent. */
  readonly serverName: string;
  readonly alpn: string;
  /** With ALPN_SIDECAR: what a partner's app is offered instead. Empty: no ALPN. */
  readonly partnerAlpn?: string | undefined;
  /** The peer must prove one of these identities before any request byte is sent. */
  readonly peers: readonly string[];
  /**
   * `ADDRESS:PORT` to request from the peer by HTTP/2 CONNECT (HBONE). The stream carries the bytes
   * for that address.
   */
  readonly tunnelTo?: string | undefined;
  /**
   * Set for a host in another network, which is dialled through one of its gateways and never
   * directly.
   */
  readonly crossNetwork?: CrossNetworkHost | undefined;
  /** The DestinationRule's fields over the MeshConfig's. Absent: neither sets any. */
  readonly keepalive?: KeepaliveTimes | undefined;
  /** The client cannot fail over, so the peer keeps waiting for an app that is slow to accept. */
  readonly isOnlyEndpoint?: boolean;
  /** Load balancing chose the endpoint, so the peer serves the stream only while it is ready. */
  readonly requiresReady?: boolean;
  /** For a connect check: fails unless `as` has an open session with traffic to this target. */
  readonly needsOpenSession?: true;
  /** The id of a bulk transfer that shares its connection with no other stream. */
  readonly dedicatedTo?: string | undefined;
}
export interface CrossNetworkHost {
  readonly host: string;
  readonly gateways: readonly GatewayAddress[];
  /** The connect timeout that clients of this host use. */
  readonly connectTimeoutMs: number;
}

export type DialTarget = PlainTarget | MeshTarget;

/** Returns the next target after a dial failed with `code`, or undefined if there is none. */
export function fallbackTargetOf(target: DialTarget, code: string): PlainTarget | undefined {
  if (target.is !== "plain" || code !== "ECONNREFUSED") return undefined;
  const [address, ...fallbackAddresses] = target.fallbackAddresses ?? [];
  return address === undefined ? undefined : { ...target, address, fallbackAddresses };
}

/** The destination of an accepted connection before the kernel redirected it. */
export interface OriginalDestination {
  /**
   * The accepted socket itself has this address and port. A connection to it from the client's
   * address must therefore use another source port.
   */
  readonly isOwn?: true;
  readonly address: string;
  readonly port: number;
}

export interface Scratch {
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
}

export interface Network {
  /**
   * An arena region of at least 64 KiB, in which the data path builds outgoing data. Its contents
   * do not survive an event.
   */
  readonly scratch: Scratch;
  /**
   * onOpen or onClose(connect_failed) follows, never inside this call. The caller is responsible
   * for the timeout.
   */
  dial(target: DialTarget, handler: StreamHandler): Stream;
}

/** A handler that ignores all events, for a stream that has no owner yet. */
export const IGNORE: StreamHandler = {
  onOpen() {},
  onData() {},
  onWritable() {},
  onEnd() {},
  onClose() {},
};

/** Prefix of a unix socket address: a file system path, or `@NAME` for an abstract socket. */
export const UNIX = "unix://";

/** Three of these stay below the 10 s for which a lost stream waits (peer-waits.ts). */
const ROUND_TRIP_MS_MAX = 3_000;

/**
 * The further time that a dial gets once, at its timeout. TLS and a first exchange need more round
 * trips than a program's connect(), and on a congested link each takes seconds.
 */
export const handshakeGraceMs = (stream: Stream | undefined): number =>
  3 * Math.min(stream?.tlsControl?.connectMs ?? 0, ROUND_TRIP_MS_MAX);
