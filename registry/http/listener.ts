// The server's listener: TLS 1.3 only, with HTTP and WebSocket upgrades on one port. Client
// certificates are requested here and evaluated by the routes.
//
// Bun's node:https exposes no peer certificate and cannot rotate its own. So node:tls accepts each
// connection and hands it to a node:http server. That server's timeouts do not apply to such
// connections, so this file has its own deadline.
import { constants } from "node:crypto";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import type { AddressInfo, Socket } from "node:net";
import type { Duplex } from "node:stream";
import { createServer as createTlsServer, TLSSocket, type Server as TlsServer } from "node:tls";
import { getRequestListener } from "@hono/node-server";
import { FairSet } from "#agent/base/fair-set.ts";
import { networkOf } from "#agent/base/net/ip-text.ts";
import { type Bindings, peerOf, remoteAddressOf } from "./peer.ts";

export const HANDSHAKE_TIMEOUT_MS = 10_000;
/**
 * Time from one response to the next complete request, including idle time. It ends idle
 * connections and slow senders.
 */
export const REQUEST_TIMEOUT_MS = 60_000;
/**
 * A further connection evicts the oldest one that is waiting for a request, from the address with
 * the most connections.
 */
export const CONNECTIONS_MAX = 20_000;
/** Limit on the client certificates cached for resumed sessions. */
const PROVEN_MAX = 20_000;

export interface TlsCredentials {
  readonly keyPem: string;
  /**
   * Leaf, intermediate and root. A joining host has only the root's hash, so it must receive the
   * root.
   */
  readonly chainPem: readonly string[];
  readonly trustDomain: string;
  /** The trust anchors of client certificates. Empty: none is requested. */
  readonly trustBundle: readonly string[];
}

export interface ListenerDeps {
  fetch(request: Request, bindings: Bindings): Response | Promise<Response>;
  upgrade(request: IncomingMessage, socket: TLSSocket, head: Buffer, bindings: Bindings): void;
  /** False: the address has exceeded its connection rate, and gets no handshake. */
  admits?(remoteAddress: string | undefined): boolean;
  /** Makes connections to the bound port use small TCP segments. */
  clampMssOfPort?(port: number): void;
  /** Bounds the time spent on accepting connections. Returns a function that stops it. */
  continueInBatches?(server: TlsServer): () => void;
}

export class Listener {
  readonly #http: Server;
  readonly #tls: TlsServer;
  /** By address. */
  readonly #sockets: FairSet<TLSSocket>;
  readonly #deadlines = new WeakMap<TLSSocket, Deadline>();
  readonly #requestTimeoutMs: number;
  /** Fingerprints of client certificates that passed a full handshake under the current roots. */
  readonly #proven = new Set<string>();
  #credentials: TlsCredentials;
  readonly #deps: ListenerDeps;
  #stopBatches: (() => void) | undefined;
  /** The addresses and ports of handshakes that began under the current roots. */
  readonly #handshakes = new Set<string>();

  /** The timeouts default to the constants above. */
  constructor(
    config: {
      readonly credentials: TlsCredentials;
      readonly handshakeTimeoutMs?: number;
      readonly requestTimeoutMs?: number;
      readonly connectionsMax?: number;
    },
    deps: ListenerDeps,
  ) {
    this.#deps = deps;
    this.#credentials = config.credentials;
    this.#requestTimeoutMs = config.requestTimeoutMs ?? REQUEST_TIMEOUT_MS;
    this.#sockets = new FairSet(config.connectionsMax ?? CONNECTIONS_MAX);
    const respond = getRequestListener((request, env) => {
      const { socket } = (env as { incoming: IncomingMessage }).incoming;
      return deps.fetch(request, this.#bindingsOf(socket as TLSSocket));
    });
    this.#http = createServer((request, response) => {
      this.#watch(request, response);
      void respond(request, response);
    });
    this.#http.on("upgrade", (request: IncomingMessage, socket: Duplex, head: Buffer) => {
      this.#deadlines.get(request.socket as TLSSocket)?.clear();
      deps.upgrade(request, socket as TLSSocket, head, this.#bindingsOf(socket as TLSSocket));
    });
    this.#http.on("clientError", (_error, socket) => socket.destroy());
    this.#tls = createTlsServer(
      {
        ...tlsOptions(config.credentials),
        handshakeTimeout: config.handshakeTimeoutMs ?? HANDSHAKE_TIMEOUT_MS,
      },
      (socket) => this.#accept(socket),
    );
    // Bun has no handshake timeout, but emits the TLSSocket before its handshake. On runtimes where
    // the option above works, the emitted socket is no TLSSocket.
    this.#tls.on("connection", (socket: Socket) => {
      if (deps.admits?.(remoteAddressOf(socket)) === false) {
        socket.destroy();
        return;
      }
      const endpoint = endpointOf(socket);
      this.#handshakes.add(endpoint);
      socket.once("close", () => this.#handshakes.delete(endpoint));
      if (!(socket instanceof TLSSocket)) return;
      this.#track(socket).start(config.handshakeTimeoutMs ?? HANDSHAKE_TIMEOUT_MS);
    });
    // node:tls reports a handshake timeout but leaves the connection open.
    this.#tls.on("tlsClientError", (_error, socket) => socket.destroy());
  }

  listen(address: string, port: number): Promise<{ address: string; port: number }> {
    return new Promise((resolve, reject) => {
      this.#tls.once("error", reject);
      this.#tls.listen(port, address, () => {
        this.#tls.off("error", reject);
        const bound = this.#tls.address() as AddressInfo;
        this.#deps.clampMssOfPort?.(bound.port);
        this.#stopBatches = this.#deps.continueInBatches?.(this.#tls);
        resolve({ address: bound.address, port: bound.port });
      });
    });
  }

  /**
   * New connections get the new certificate; open ones keep theirs. The removal of a root closes
   * all connections with a client certificate, because TLS verified it only once.
   */
  rotate(change: Partial<TlsCredentials>): void {
    const credentials = { ...this.#credentials, ...change };
    if (this.#credentials.trustBundle.some((root) => !credentials.trustBundle.includes(root))) {
      this.#handshakes.clear();
      for (const socket of [...this.#sockets.all()])
        if (socket.getPeerX509Certificate() !== undefined) socket.destroy();
    }
    this.#credentials = credentials;
    this.#proven.clear();
    this.#tls.setSecureContext(tlsOptions(credentials));
  }

  async close(): Promise<void> {
    this.#stopBatches?.();
    const closed = new Promise<void>((resolve) => this.#tls.close(() => resolve()));
    for (const socket of this.#sockets.all()) socket.destroy();
    await closed;
  }

  #bindingsOf(socket: TLSSocket): Bindings {
    const { trustDomain, trustBundle: roots } = this.#credentials;
    return { peer: peerOf(socket, { trustDomain, roots }), remoteAddress: remoteAddressOf(socket) };
  }

  #accept(socket: TLSSocket): void {
    const deadline = this.#track(socket);
    if (!this.#isProven(socket)) {
      socket.destroy();
      return;
    }
    deadline.start(this.#requestTimeoutMs);
    this.#http.emit("connection", socket);
  }

  /**
   * Deno resumes sessions despite SSL_OP_NO_TICKET, and then reports any client certificate as
   * authorized. A client that is disconnected here makes a full handshake next, because its ticket
   * is used up.
   */
  #isProven(socket: TLSSocket): boolean {
    const certificate = socket.getPeerX509Certificate();
    const hasCurrentRoots = this.#handshakes.delete(endpointOf(socket));
    if (certificate === undefined) return true;
    if (!hasCurrentRoots) return false;
    const { fingerprint256, validTo } = certificate;
    if (socket.isSessionReused())
      return this.#proven.has(fingerprint256) && Date.parse(validTo) > Date.now();
    if (socket.authorized && this.#proven.size < PROVEN_MAX) this.#proven.add(fingerprint256);
    return true;
  }

  #track(socket: TLSSocket): Deadline {
    const known = this.#deadlines.get(socket);
    if (known !== undefined) return known;
    const deadline = new Deadline(socket);
    this.#deadlines.set(socket, deadline);
    const caller = networkOf(remoteAddressOf(socket) ?? "");
    const eviction = this.#sockets.admit(
      caller,
      (one) => this.#deadlines.get(one)?.isRunning === true,
    );
    if (typeof eviction === "object") eviction.evict.destroy();
    this.#sockets.add(caller, socket);
    socket.on("error", () => socket.destroy());
    socket.on("close", () => {
      deadline.clear();
      this.#sockets.delete(caller, socket);
    });
    if (eviction === "none") socket.destroy();
    return deadline;
  }

  #watch(request: IncomingMessage, response: ServerResponse): void {
    const deadline = this.#deadlines.get(request.socket as TLSSocket);
    request.once("end", () => deadline?.clear());
    response.once("close", () => deadline?.start(this.#requestTimeoutMs));
  }
}

/** Closes its connection unless it is cleared in time. */
class Deadline {
  readonly #socket: TLSSocket;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(socket: TLSSocket) {
    this.#socket = socket;
  }

  start(timeoutMs: number): void {
    this.clear();
    if (this.#socket.destroyed) return;
    this.#timer = setTimeout(() => this.#socket.destroy(), timeoutMs);
    this.#timer.unref();
  }

  /** True while the server is waiting for the client. */
  get isRunning(): boolean {
    return this.#timer !== undefined;
  }

  clear(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }
}

const endpointOf = (socket: Socket): string =>
  `${socket.remoteAddress} ${socket.remotePort} ${socket.localAddress}`;

const tlsOptions = ({ keyPem, chainPem, trustBundle }: TlsCredentials) => ({
  minVersion: "TLSv1.3" as const,
  // A resumed session reports its original certificate without rechecking it, so a ticket would
  // outlive the certificate.
  secureOptions: constants.SSL_OP_NO_TICKET,
  key: keyPem,
  cert: chainPem.join(""),
  ca: [...trustBundle],
  requestCert: trustBundle.length > 0,
  // Joining hosts and operators have no certificate. Routes that need one reject the request with a
  // reason.
  rejectUnauthorized: false,
});
