// mTLS between hosts, on the runtime's native TLS (BoringSSL). There is one context per identity,
// selected by SNI when accepting and by the client's identity when dialling. The peer's SPIFFE ID
// is verified before the data path gets the stream, so no request byte is sent earlier. SPIFFE
// certificates have no host names, so the runtime always reports "altname invalid". Only that
// error, or none, is accepted, and the URI SAN then decides.

import tls from "node:tls";
import { BoundedMap } from "#agent/base/bounded-map.ts";
import { FairSet } from "#agent/base/fair-set.ts";
import { networkOf } from "#agent/base/net/ip-text.ts";
import {
  AGENT_ALPN_PREFIX,
  ALPN_SIDECAR,
  IGNORE,
  type MeshPeer,
  type MeshRefusal,
  type MeshTarget,
  type Stream,
  type StreamHandler,
  type TerminateMeshTls,
} from "#agent/base/net/net.ts";
import { PeerExpiry } from "#agent/base/net/peer-expiry.ts";
import { ok } from "#agent/base/result.ts";
import { isRevoked } from "#agent/contracts/certificates/revoked-serials.ts";
import type { Partner } from "#agent/contracts/mesh/partner.ts";
import { USER_ALPN } from "#agent/contracts/mesh/user-tunnel.ts";
import { isInNamespaces } from "#agent/io/trust-anchor.ts";
import { readUser } from "#agent/io/user-certificate.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { isReservedFd } from "#agent/os/sys/reserved-fds.ts";
import { BlackHoles } from "#agent/os/tcp/path-mtu.ts";
import { connectFrom } from "#agent/os/tcp/privileged-port.ts";
import { OwnSources } from "#agent/os/tcp/source-address.ts";
import type { TcpStream } from "#agent/os/tcp/tcp.ts";
import { ChainExpiries } from "./chain-expiry.ts";
import { DialQueue } from "./dial-queue.ts";
import { requestHandshake, unverifiedGroup } from "./handshakes.ts";
import { chainRefusal, claimedIdentity, peerIdentity } from "./mesh-certificate.ts";
import { allowsResumption, SESSIONS_MAX } from "./session-cache.ts";
import { acceptTls, tlsRuntime, wireAlpn } from "./tls-runtime.ts";
import {
  type Dialling,
  HANDLERS,
  type PeerCertificate,
  type RawSocket,
  TlsStream,
  tlsParametersOf,
} from "./tls-stream.ts";
import { NO_PARTNERS, PartnerTrust } from "./trust/partner-trust.ts";
import type { ConnectOptions, RawListener, TlsRuntime } from "./types.ts";

/** A certificate chain and its key, PEM; replaced as a whole. */
export interface MeshIdentityKey {
  readonly identity: string;
  readonly certificates: readonly string[];
  readonly keyPem: string;
}

export interface MeshKeys {
  readonly identities: readonly MeshIdentityKey[];
  /** Trust anchors (agent/io/trust-anchor.ts). */
  readonly trustBundle: readonly string[];
}

export interface MeshAcceptor {
  onAccept(stream: Stream): void;
  /** Counts a rejected handshake. */
  onRefused(reason: MeshRefusal): void;
  /**
   * Reports a rejected handshake once it has ended, with the peer's address and its unvalidated
   * SNI. `identity` is set if another CA under the root issued it, and the mesh rejects it.
   */
  onRefusedPeer(reason: MeshRefusal, address: string, serverName: string, identity?: string): void;
  /**
   * Counts a handshake with a verified peer. `isResumed`: it resumed an earlier session, without
   * certificates.
   */
  onVerified(isResumed: boolean): void;
  /**
   * SPIFFE ID of the local workload that a server name targets. Undefined rejects the handshake.
   */
  identityFor(serverName: string): string | undefined;
  /** Clients with this ALPN may omit SNI, as ztunnel does. */
  readonly namelessAlpn: string;
}

/** An accepted connection during its handshake. */
interface Unverified {
  readonly stream: TlsStream;
  /** Must reset the stream. */
  readonly onOverload: () => void;
  /** Called when the handshake is done, or the connection is gone. */
  readonly onOver?: () => void;
}

/**
 * An identity's TLS context. It is created at its first use, because creating those of all
 * workloads at once would pause the thread's traffic.
 */
class Context {
  readonly key: MeshIdentityKey;
  readonly #trust: readonly string[];
  #context: unknown;

  constructor(key: MeshIdentityKey, trust: readonly string[]) {
    this.key = key;
    this.#trust = trust;
  }

  get context(): unknown {
    this.#context ??= createContext(this.key, this.#trust);
    return this.#context;
  }
}

/** A peer that connects and never finishes its handshake is dropped after this. */
const HANDSHAKE_TIMEOUT_MS = 5_000;
/**
 * Maximum inbound handshakes in progress per thread. A further one evicts the oldest of the address
 * that has the most.
 */
const HANDSHAKES_MAX = 1_024;
/** The protocol version as a number, which the runtime's listeners require (RFC 8446 4.1.2). */
const TLS_1_3 = 0x0304;

export class MeshTls {
  readonly blackHoles: BlackHoles;
  readonly #loop: Loop;
  readonly #runtime: TlsRuntime;
  readonly #view: Buffer;
  readonly #alpn: Buffer;
  readonly #alpns: readonly string[];
  /** Accepted connections that are not verified yet, by address. */
  readonly #unverified: FairSet<Unverified>;
  /** Open connections in both directions. */
  readonly #verified = new Set<TlsStream>();
  #revoked: ReadonlySet<string> = new Set();
  #contexts = new Map<string, Context>();
  #trust: readonly string[] = [];
  #trustedNamespaces: readonly string[] = [];
  readonly #partners = new PartnerTrust();
  readonly #sessions: BoundedMap<string, Uint8Array>;
  #allowsResumption = false;
  readonly #dialQueue: DialQueue;
  readonly #sources: OwnSources;
  readonly #expiries: ChainExpiries;
  /** Incremented when the keys change, which invalidates all sessions. */
  #generation = 0;
  /** Dials of earlier generations verify against compromised roots. */
  #trustedGeneration = 0;

  /** `sessionsMax` limits the cached sessions of dialled connections; 0 disables resumption. */
  constructor(
    loop: Loop,
    alpns: readonly string[],
    sessionsMax = SESSIONS_MAX,
    handshakesMax = HANDSHAKES_MAX,
  ) {
    this.#unverified = new FairSet(handshakesMax);
    this.#sessions = new BoundedMap(sessionsMax);
    this.#loop = loop;
    this.#runtime = tlsRuntime(loop);
    this.blackHoles = new BlackHoles(loop);
    this.#dialQueue = new DialQueue(loop);
    this.#expiries = new ChainExpiries(loop);
    this.#sources = new OwnSources(loop);
    this.#view = Buffer.from(loop.arena.buffer);
    this.#alpns = alpns;
    this.#alpn = wireAlpn(alpns);
  }

  /**
   * Inbound handshakes in progress. A client finishes before we do and may already have sent its
   * first request (RFC 8446 2).
   */
  get handshakes(): number {
    return this.#unverified.size;
  }

  /**
   * Sets the keys for new handshakes. Returns the identities whose connections should be replaced:
   * those with a new certificate, or all if a root is removed. The removal of all roots at once
   * means that they are compromised, and resets every connection (ADR 125).
   */
  setKeys(keys: MeshKeys): ReadonlySet<string> {
    const leaves = new Map(keys.identities.map((key) => [key.identity, key.certificates[0] ?? ""]));
    const removed = this.#trust.filter((root) => !keys.trustBundle.includes(root)).length;
    const isCompromised = removed > 0 && removed === this.#trust.length;
    const renewed = [...leaves].filter(([identity, leaf]) => {
      const before = this.#leafOf(identity);
      return before !== undefined && (before !== leaf || removed > 0);
    });
    const isTrustNew = keys.trustBundle.join() !== this.#trust.join();
    if (isTrustNew || [...leaves].some(([one, leaf]) => this.#leafOf(one) !== leaf)) {
      this.#generation++;
      this.#sessions.clear();
      const issuers = new Set(keys.identities.flatMap(({ certificates }) => certificates.slice(1)));
      this.#allowsResumption = [...issuers, ...keys.trustBundle].every(allowsResumption);
    }
    this.#trust = keys.trustBundle;
    this.#contexts = new Map(
      keys.identities.map((key) => {
        const known = isTrustNew ? undefined : this.#contexts.get(key.identity);
        const isSame = known?.key.certificates.join() === key.certificates.join();
        return [key.identity, isSame ? known : new Context(key, keys.trustBundle)] as const;
      }),
    );
    if (isCompromised) {
      this.#trustedGeneration = this.#generation;
      for (const { stream } of [...this.#unverified.all()]) stream.reset();
      this.#resetWhere(() => true);
    }
    return new Set(renewed.map(([identity]) => identity));
  }

  /** Rejects these ids (revoked-serials.ts) from now on, and resets their open connections. */
  setRevoked(ids: readonly string[]): void {
    this.#revoked = new Set(ids);
    this.#resetWhere(({ peerSerial }) => isRevoked(peerSerial, this.#revoked));
  }

  /** Accepts other CAs' identities only in these namespaces, and resets the connections of all others. */
  setTrustedNamespaces(namespaces: readonly string[] = []): void {
    if (namespaces.join() === this.#trustedNamespaces.join()) return;
    this.#trustedNamespaces = namespaces;
    this.#resetWhere(
      ({ foreignIdentity }) =>
        foreignIdentity !== undefined && !isInNamespaces(foreignIdentity, namespaces),
    );
  }

  /** Resets the connections of the partners that are gone or compromised. */
  setPartners(partners = NO_PARTNERS): void {
    const ended = this.#partners.replace(partners);
    if (ended.length > 0) this.#resetWhere(({ mesh }) => ended.includes(mesh?.partner ?? ""));
  }

  /** The error is not ECONNRESET, because mux streams would then wait for a resumption. */
  #resetWhere(isRejected: (stream: TlsStream) => boolean): void {
    for (const stream of this.#verified) if (isRejected(stream)) stream.fail("EKEYREVOKED");
  }

  #leafOf(identity: string): string | undefined {
    return this.#contexts.get(identity)?.key.certificates[0];
  }

  /** Takes ownership of the listening socket `fd`. `fallback` is presented to clients without SNI. */
  listen(fd: number, acceptor: MeshAcceptor, fallback: MeshIdentityKey): RawListener {
    return this.#runtime.listen({
      fd,
      allowHalfOpen: true,
      tls: {
        key: fallback.keyPem,
        cert: fallback.certificates.join("\n"),
        ca: this.#trust.join("\n"),
        requestCert: true,
        rejectUnauthorized: false,
        minVersion: TLS_1_3,
        ALPNProtocols: this.#alpn,
      },
      socket: {
        ...HANDLERS,
        serverName: (_data: unknown, name: string) => this.#serve(name, acceptor),
        open: (socket: RawSocket) => {
          const stream = new TlsStream(this.#loop, this.#view, IGNORE);
          socket.data = stream;
          stream.opened(socket);
          const onOverload = () => refuseHandshake(stream, acceptor);
          if (isReservedFd(socket.fd)) onOverload();
          else if (!this.#admit({ stream, onOverload }, () => stream.beginHandshake()))
            socket.pause();
        },
        handshake: (socket: RawSocket, _done: boolean, error: Error | null) =>
          this.#accepted(socket, error, acceptor, fallback.identity),
      },
    });
  }

  /** Applies the limits of handshakes. Returns false if the queue calls `beginHandshake` later. */
  #admit(unverified: Unverified, beginHandshake: () => boolean): boolean {
    const caller = networkOf(unverified.stream.peerAddress);
    const admission = this.#unverified.admit(caller, () => true);
    if (typeof admission === "object") admission.evict.onOverload();
    this.#unverified.add(caller, unverified);
    unverified.stream.limitHandshake(HANDSHAKE_TIMEOUT_MS, () => {
      this.#unverified.delete(caller, unverified);
      unverified.onOver?.();
    });
    return requestHandshake(this.#loop, {
      group: unverifiedGroup(this.#loop, caller),
      beginHandshake,
      refuseHandshake: unverified.onOverload,
    });
  }

  /** Verifies and limits the client like one of the mesh port. `transport` must be a TcpStream. */
  readonly terminate: TerminateMeshTls = (transport, hello, { as, alpns, partners }, client) => {
    const secureContext = this.#contexts.get(as)?.context;
    if (secureContext === undefined) {
      client.refused("certificate_unavailable");
      return;
    }
    const stream = new TlsStream(this.#loop, this.#view, IGNORE, "external");
    stream.peerAddress = transport.peerAddress;
    stream.peerPort = transport.peerPort;
    const fd = (transport as TcpStream).handOff();
    let hasBegun = false;
    let refusal: MeshRefusal = "tls_error";
    const refuse = (reason: MeshRefusal): void => {
      refusal = reason;
      stream.reset();
    };
    const onOver = (): void => {
      if (!hasBegun) this.#loop.closeLater(fd);
      if (!stream.isOpen) client.refused(refusal, stream.foreignIdentity);
    };
    const handshake = (socket: RawSocket, isDone: boolean, error: Error | null): void => {
      if (stream.isOpen || stream.isGone) return; // a repeated handshake event
      const acceptor = { identityFor: () => as, namelessAlpn: alpns[0] ?? "" };
      const verify = () =>
        partners === undefined
          ? this.#verify(socket, error, acceptor, as, alpns)
          : this.#acceptPartner(socket, error, this.#partners.named(partners), as);
      const peer = isDone ? verify() : "tls_error";
      if (typeof peer === "string") {
        refuse(peer);
        return;
      }
      this.#open(socket, peer);
      stream.handshakeDone();
      client.onEstablished(stream, undefined, socket.isSessionReused());
    };
    const begin = (): boolean => {
      if (stream.isGone) return false;
      hasBegun = true;
      const ALPNProtocols = wireAlpn(alpns);
      acceptTls(this.#loop, {
        fd,
        data: stream,
        received: hello,
        timeoutMs: HANDSHAKE_TIMEOUT_MS,
        tls: { secureContext, requestCert: true, rejectUnauthorized: false, ALPNProtocols },
        socket: { ...HANDLERS, open: (socket) => stream.opened(socket), handshake },
      });
      this.#loop.yieldSoon();
      return true;
    };
    if (this.#admit({ stream, onOver, onOverload: () => refuse("overloaded") }, begin)) begin();
  };

  #serve(name: string, acceptor: MeshAcceptor): unknown {
    const identity = acceptor.identityFor(name);
    const found = identity === undefined ? undefined : this.#contexts.get(identity);
    if (found !== undefined) return found.context;
    acceptor.onRefused("unknown_server_name");
    return false;
  }

  #accepted(
    socket: RawSocket,
    error: Error | null,
    acceptor: MeshAcceptor,
    fallback: string,
  ): void {
    const stream = socket.data;
    stream.handshakeDone();
    if (stream.isRefused) return; // we reset it, which the runtime reports as an error
    const serverName = socket.getServername?.() ?? "";
    const partners = this.#partners.ofServerName(serverName);
    // A partner's server name admits no member, and opens no protocol of the agents.
    const peer =
      partners.length === 0
        ? this.#verify(socket, error, acceptor, fallback)
        : socket.alpnProtocol === USER_ALPN
          ? this.#acceptPartner(socket, error, partners, acceptor.identityFor(serverName))
          : "no_alpn";
    if (typeof peer === "string") {
      // A name rejected by #serve was counted there. Its handshake ends here with an unspecific
      // error.
      const isCounted = peer === "tls_error" && acceptor.identityFor(serverName) === undefined;
      if (!isCounted) acceptor.onRefused(peer);
      const isUnknown = isCounted && serverName !== "";
      const reason = isUnknown ? "unknown_server_name" : peer;
      // A peer that leaves without a ClientHello was not rejected. probePeer() does that.
      const hasLeft = serverName === "" && (error as { code?: string })?.code === "ECONNRESET";
      if (!hasLeft)
        acceptor.onRefusedPeer(reason, stream.peerAddress, serverName, stream.foreignIdentity);
      stream.reset();
      return;
    }
    acceptor.onVerified(socket.isSessionReused());
    this.#open(socket, peer);
    acceptor.onAccept(stream);
  }

  /** Returns the verified peer, or the reason for rejecting it. */
  #verify(
    socket: RawSocket,
    error: Error | null,
    acceptor: Pick<MeshAcceptor, "identityFor" | "namelessAlpn">,
    fallback: string,
    alpns = this.#alpns,
  ): MeshPeer | MeshRefusal {
    const certificate = socket.getPeerX509Certificate();
    const refusal = chainRefusal(error);
    if (refusal === "untrusted_issuer" && certificate === undefined) return "no_certificate";
    const user = this.#userOf(socket, certificate, refusal);
    if (refusal !== undefined && user === undefined) return refusal;
    const serverName = socket.getServername?.() ?? "";
    const alpn = socket.alpnProtocol;
    if (serverName === "" && alpn !== acceptor.namelessAlpn) return "no_server_name";
    if (typeof alpn !== "string" || !alpns.includes(alpn)) return "no_alpn";
    if (certificate === undefined) return "no_certificate";
    if (this.#isExpired(socket, certificate)) return "expired";
    if (this.#isRevoked(socket, certificate)) return "revoked";
    const identity = user ? ok(user.identity) : this.#identify(socket, certificate, fallback);
    if (!identity.ok) return identity.error;
    const as = serverName === "" ? fallback : acceptor.identityFor(serverName);
    return {
      identity: identity.value,
      serverName,
      alpn,
      as,
      at: socket.data.localAddress,
      tls: tlsParametersOf(socket),
      user: user?.facts,
    };
  }

  #acceptPartner(
    socket: RawSocket,
    error: Error | null,
    partners: readonly Partner[],
    as: string | undefined,
  ): MeshPeer | MeshRefusal {
    const peer = this.#verifyPartner(socket, error, partners);
    if (typeof peer === "string") return peer;
    const [serverName, alpn] = [socket.getServername?.() ?? "", socket.alpnProtocol || ""];
    const at = socket.data.localAddress;
    return { ...peer, serverName, alpn, as, at, tls: tlsParametersOf(socket) };
  }

  /** Also sets the stream's `peerExpiry`. The mesh's revocations name no partner's serial numbers. */
  #verifyPartner(socket: RawSocket, error: Error | null, partners: readonly Partner[]) {
    if (chainRefusal(error) === "tls_error") return "tls_error";
    const leaf = socket.getPeerX509Certificate();
    if (leaf === undefined) return "no_certificate";
    const peer = this.#partners.verify(
      partners,
      { socket, leaf },
      this.#trust,
      this.#loop.wallMs(),
    );
    if (!peer.ok) return peer.error;
    const { identity, partner, untilMs } = peer.value;
    socket.data.peerExpiry = new PeerExpiry(untilMs, this.#loop);
    return { identity, partner };
  }

  /** A user's certificate has no chain to the root, and is valid only for a tunnel to a named port. */
  #userOf(socket: RawSocket, certificate: PeerCertificate | undefined, refusal?: MeshRefusal) {
    const isTunnel = socket.alpnProtocol === USER_ALPN && Boolean(socket.getServername?.());
    if (refusal !== "untrusted_issuer" || !isTunnel || certificate === undefined) return undefined;
    const user = readUser(certificate, this.#trust);
    const wallMs = () => this.#loop.wallMs();
    return user && { identity: user.identity, facts: { groups: user.groups, wallMs } };
  }

  /** Every handshake ends here, also a resumed one. Also sets the stream's `foreignIdentity`. */
  #identify(socket: RawSocket, certificate: PeerCertificate, ownIdentity: string) {
    const isAgentOnly = String(socket.alpnProtocol).startsWith(AGENT_ALPN_PREFIX);
    const peer = peerIdentity(certificate, ownIdentity, {
      roots: this.#trust,
      trustedNamespaces: isAgentOnly ? undefined : this.#trustedNamespaces,
    });
    if (!peer.ok || peer.value.isForeign)
      socket.data.foreignIdentity = claimedIdentity(certificate);
    return peer.ok ? ok(peer.value.identity) : peer;
  }

  /** Also sets the stream's `peerExpiry`. */
  #isExpired(socket: RawSocket, certificate: PeerCertificate): boolean {
    socket.data.peerExpiry = this.#expiries.of(socket, certificate);
    return socket.data.peerExpiry.isExpired;
  }

  /** Also sets the stream's `peerSerial`. A resumed session reports its original certificate. */
  #isRevoked({ data: stream }: RawSocket, { serialNumber }: PeerCertificate): boolean {
    stream.peerSerial = serialNumber;
    return isRevoked(serialNumber, this.#revoked);
  }

  /** Identifies the source address and the kind of port that a dial would have now. */
  boundSource(target: MeshTarget): string | undefined {
    const address = this.#sources.effective(target.source, target.address);
    const isPrivileged = target.isPrivileged && this.#sources.of(target)?.isPrivileged;
    return isPrivileged === true ? `${address} privileged` : address;
  }

  dial(target: MeshTarget, handler: StreamHandler): Stream {
    const stream = new TlsStream(this.#loop, this.#view, handler);
    stream.peerAddress = target.address;
    stream.peerPort = target.port;
    const context = this.#contexts.get(target.as);
    if (context === undefined) return this.#failSoon(stream, "no_certificate");
    if (target.alpn !== ALPN_SIDECAR && !this.#alpns.includes(target.alpn))
      return this.#failSoon(stream, "no_alpn");
    const key = this.#sessionKey(target);
    stream.dialling = { target, key, session: this.#sessions.get(key), issued: undefined };
    stream.sessionKey = key;
    const begin = (): boolean => this.#connect(stream, target, context);
    const group = this.#loop.scheduler.current;
    // Behind a gateway the queue is per target host, because that host may be the slow one.
    this.#dialQueue.request(target.crossNetwork?.host ?? target.address, target.as, (onDone) => {
      if (stream.isGone) return false;
      stream.whenHandshakeOver(onDone);
      // The caller has its own timeout.
      if (requestHandshake(this.#loop, { group, beginHandshake: begin })) begin();
      return true;
    });
    return stream;
  }

  /** Returns false if the stream has been closed meanwhile. */
  #connect(stream: TlsStream, target: MeshTarget, context: Context): boolean {
    if (stream.isGone) return false;
    const { address, port } = target;
    this.#sources.expire(); // a session would keep a wrong address for all its streams
    const from = this.#sources.of(target);
    const mss = this.blackHoles.mssFor(address);
    const to = { address, port, mss };
    const bound = from && connectFrom(this.#loop, to, from);
    const fd = bound?.ok === true ? bound : connectFrom(this.#loop, to, undefined);
    if (stream.dialling !== undefined)
      stream.dialling.redial = mss ? undefined : () => this.#connect(stream, target, context);
    const startMs = this.#loop.nowMs();
    if (fd.ok)
      stream.whenConnected(fd.value, () => {
        stream.connectMs = this.#loop.nowMs() - startMs;
        this.#startTls(stream, fd.value, target, context);
      });
    else this.#failSoon(stream, fd.error);
    return true;
  }

  #startTls(stream: TlsStream, fd: number, target: MeshTarget, context: Context): void {
    const { partnerAlpn = target.alpn } = target;
    this.#runtime
      .connect({
        fd,
        data: stream,
        allowHalfOpen: true,
        tls: {
          secureContext: context.context,
          serverName: target.serverName,
          ALPNProtocols: wireAlpn(partnerAlpn === "" ? [] : [partnerAlpn]),
          rejectUnauthorized: false,
        },
        socket: this.#dialHandlers,
      })
      .catch((error: { code?: string }) => stream.failDial(error.code ?? "ECONNRESET"));
    this.#loop.yieldSoon();
  }

  /**
   * Shared by all connections. Per-connection closures would cost a kilobyte each for the
   * connection's lifetime.
   */
  readonly #dialHandlers: ConnectOptions["socket"] = {
    ...HANDLERS,
    open: (socket) => {
      const session = socket.data.dialling?.session;
      if (session !== undefined) socket.setSession(session);
      socket.data.opened(socket);
      this.#watchPath(socket);
    },
    close: (socket, error) => {
      // A resumed handshake may be too small to reveal a black hole that caused this reset.
      if (error !== undefined) this.#sessions.delete(socket.data?.sessionKey);
      HANDLERS.close(socket, error);
    },
    session: ({ data: { dialling } }, given) => {
      if (dialling !== undefined && this.#allowsResumption) dialling.issued = given;
    },
    data: (socket, chunk) => {
      const stream = socket.data;
      if (stream.dialling !== undefined && stream.isOpen)
        this.#onFirstByte(stream, stream.dialling);
      stream.received(chunk);
    },
    handshake: (socket, _isDone, error) => {
      const { dialling } = socket.data;
      if (dialling === undefined) return; // a repeated handshake event
      if (!this.#dialled(socket, error, dialling.target)) this.#sessions.delete(dialling.key);
    },
  };

  /**
   * Caches the session only when the first byte arrives. A server that rejected us has issued a
   * session too, and would reject its resumption.
   */
  #onFirstByte(stream: TlsStream, { target, key, issued }: Dialling): void {
    if (issued !== undefined && key === this.#sessionKey(target)) this.#sessions.set(key, issued);
    stream.dialling = undefined;
  }

  #watchPath({ data: stream, fd }: RawSocket): void {
    const connect = stream.dialling?.redial;
    if (connect === undefined) return;
    const redial = (onOpen: (fd: number) => void): TlsStream => {
      const first = stream.detachSocket(onOpen);
      connect();
      return first;
    };
    this.blackHoles.watch({ address: stream.peerAddress, fd, handshake: stream, redial });
  }

  #failSoon(stream: TlsStream, code: string): Stream {
    this.#loop.again({ onReady: () => stream.failDial(code) });
    return stream;
  }

  /** The key covers everything that a session may depend on, and begins with the generation. */
  #sessionKey({ as, address, port, serverName, peers }: MeshTarget): string {
    return `${this.#generation} ${as} ${address} ${port} ${serverName} ${peers.join(" ")}`;
  }

  #open({ data: stream }: RawSocket, peer: MeshPeer): void {
    stream.mesh = peer;
    stream.trackIn(this.#verified);
    stream.setOpen();
  }

  /** Returns false if the peer was rejected. */
  #dialled(socket: RawSocket, error: Error | null, target: MeshTarget): boolean {
    const stream = socket.data;
    const isStale = Number.parseInt(stream.dialling?.key ?? "", 10) < this.#trustedGeneration;
    const refusal = isStale ? "untrusted_issuer" : this.#verifyDialled(socket, error, target);
    if (typeof refusal === "string") {
      stream.failDial(refusal);
      return false;
    }
    this.#open(socket, refusal);
    stream.handshakeDone();
    stream.handler.onOpen(stream);
    return true;
  }

  /** A target's identities are all the mesh's, or all partners'. */
  #verifyDialled(socket: RawSocket, error: Error | null, target: MeshTarget) {
    const { alpn, serverName, peers } = target;
    const partners = this.#partners.ofIdentities(peers);
    if (partners.length === 0) return chainRefusal(error) ?? this.#dialRefusal(socket, target);
    const peer = this.#verifyPartner(socket, error, partners);
    if (typeof peer === "string") return peer;
    if (alpn !== ALPN_SIDECAR && alpn !== socket.alpnProtocol) return "no_alpn";
    return peers.includes(peer.identity) ? { ...peer, serverName, alpn } : "wrong_identity";
  }

  #dialRefusal(socket: RawSocket, target: MeshTarget): MeshPeer | MeshRefusal {
    const { alpn } = target;
    if (alpn !== ALPN_SIDECAR && alpn !== socket.alpnProtocol) return "no_alpn";
    const certificate = socket.getPeerX509Certificate();
    if (certificate === undefined) return "no_certificate";
    if (this.#isExpired(socket, certificate)) return "expired";
    if (this.#isRevoked(socket, certificate)) return "revoked";
    const identity = this.#identify(socket, certificate, target.as);
    if (!identity.ok) return identity.error;
    if (!target.peers.includes(identity.value)) return "wrong_identity";
    return { identity: identity.value, serverName: target.serverName, alpn };
  }
}

function createContext(key: MeshIdentityKey, trust: readonly string[]): unknown {
  // The last two options repeat the listener's. Node's type for a context lacks them.
  const options: tls.TlsOptions = {
    key: key.keyPem,
    cert: key.certificates.join("\n"),
    ca: trust.join("\n"),
    minVersion: "TLSv1.3",
    requestCert: true,
    rejectUnauthorized: false,
  };
  return tls.createSecureContext(options).context;
}

function refuseHandshake(stream: TlsStream, acceptor: MeshAcceptor): void {
  if (stream.isGone) return;
  stream.isRefused = true;
  acceptor.onRefused("overloaded");
  acceptor.onRefusedPeer("overloaded", stream.peerAddress, "");
  stream.reset();
}
