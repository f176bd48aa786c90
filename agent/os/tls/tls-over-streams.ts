// The TLS runtime for Deno: node:tls over our own TCP sockets. Deno's TLS sockets have no
// descriptors, and it cannot listen on an existing socket. This provides the Bun interface that
// mesh-tls.ts expects (tls-runtime.ts), except session resumption.
//
// The verification result is node:tls's `authorized`. For accepted connections only a tls.Server
// reports it, without identifying the connection. Each handshake therefore has its own server while
// it lasts.
import { createPrivateKey, X509Certificate } from "node:crypto";
import tls, { type TLSSocket } from "node:tls";
import { networkOf } from "#agent/base/net/ip-text.ts";
import { IGNORE, type Stream } from "#agent/base/net/net.ts";
import { ok } from "#agent/base/result.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { connectTcp } from "#agent/os/loop/socket.ts";
import { TcpStream } from "#agent/os/tcp/tcp.ts";
import { TcpListener } from "#agent/os/tcp/tcp-listener.ts";
import { requestHandshake, unverifiedGroup } from "./handshakes.ts";
import { StreamDuplex } from "./stream-duplex.ts";
import type { PeerCertificate, RawSocket, TlsStream } from "./tls-stream.ts";
import { certificateOf, type TlsError, verdictOf } from "./tls-verdict.ts";
import type {
  AcceptOptions,
  ConnectOptions,
  ContextParts,
  ListenOptions,
  RawHandlers,
  RawListener,
  TlsRuntime,
} from "./types.ts";

/** Idle servers kept for reuse. Each has its own context, which takes a millisecond to create. */
const IDLE_SERVERS_MAX = 16;
/** Deno retains a failed handshake, about 50 KB, until its timeout. The default is 2 minutes. */
const HANDSHAKE_MAX_MS = 5_000;
/** Limit for one write, and for encrypted but unsent bytes. Beyond it write() accepts nothing. */
const UNSENT_BYTES_MAX = 65_536;
/** How long unsent bytes may linger after close(), as for plain TCP. */
const END_MAX_MS = 30_000;

/** The error for a client that disconnects before sending anything. */
const RESET: TlsError = Object.assign(new Error("reset before TLS began"), { code: "ECONNRESET" });

export class TlsOverStreams implements TlsRuntime {
  readonly #loop: Loop;

  constructor(loop: Loop) {
    this.#loop = loop;
  }

  listen({ fd, tls: settings, socket: handlers }: ListenOptions): RawListener {
    const idle: HandshakeServer[] = [];
    const listener = new TcpListener(this.#loop, fd, {
      onAccept: (stream) => {
        const socket = new StreamSocket(this.#loop, stream, handlers);
        handlers.open(socket);
        const beginHandshake = (): boolean => {
          if (socket.transport.destroyed) return false;
          const server = idle.pop() ?? new HandshakeServer(settings, handlers);
          server.accept(socket, () => {
            if (idle.length < IDLE_SERVERS_MAX) idle.push(server);
          });
          return true;
        };
        const group = unverifiedGroup(this.#loop, networkOf(stream.peerAddress));
        // The client pays for its accept and its reads, so other clients do not wait behind a flood.
        this.#loop.scheduler.claim(group);
        this.#loop.scheduler.enter(group);
        this.#loop.groups.follow(stream.fd);
        // Wait for the first byte, so that silent or resetting clients cost no context. 500 of them
        // a second used to delay all other clients.
        socket.transport.onFirst = () => {
          if (requestHandshake(this.#loop, { group, beginHandshake })) beginHandshake();
        };
      },
    });
    // The root group pays for the runtime's work on a flood, which must not delay accepting.
    listener.setGroup(unverifiedGroup(this.#loop, ""));
    return { port: 0, stop: () => listener.handOver() };
  }

  connect({
    hostname = "",
    port = 0,
    fd: given,
    data,
    tls: settings,
    socket: handlers,
  }: ConnectOptions) {
    return new Promise<RawSocket>((resolve, reject) => {
      const fd =
        given === undefined ? connectTcp(this.#loop, hostname, port, undefined) : ok(given);
      if (!fd.ok) {
        reject({ code: fd.error });
        return;
      }
      const connecting = {
        onOpen: () => {
          const socket = new StreamSocket(this.#loop, stream, handlers);
          socket.data = data;
          handlers.open(socket);
          socket.dial(settings);
          resolve(socket);
        },
        onData() {},
        onWritable() {},
        onEnd() {},
        onClose: (_: Stream, reason: { readonly is: string; readonly code?: string }) =>
          reject({ code: reason.code ?? "ECONNRESET" }),
      };
      const stream = new TcpStream(
        this.#loop,
        fd.value,
        connecting,
        { address: hostname, port },
        true,
      );
    });
  }
}

/** See acceptTls(). */
export function acceptOver(
  loop: Loop,
  { fd, data, received, timeoutMs, tls, socket }: AcceptOptions,
): void {
  const stream = new TcpStream(
    loop,
    fd,
    IGNORE,
    { address: data.peerAddress, port: data.peerPort },
    false,
  );
  const accepted = new StreamSocket(loop, stream, socket);
  accepted.data = data;
  socket.open(accepted);
  accepted.transport.push(received);
  const { secureContext, requestCert, ALPNProtocols } = tls;
  const server = new HandshakeServer(
    { secureContext, requestCert, rejectUnauthorized: false, ALPNProtocols },
    socket,
    timeoutMs,
  );
  server.accept(accepted, () => {});
  loop.yieldSoon();
}

/** See tls-runtime.ts. Deno accepts these settings but ignores them, or fails every handshake. */
export function contextFlaw({ cert, key, crl, ciphers }: ContextParts): string | undefined {
  if (crl !== undefined)
    return "Deno does not support certificate revocation lists: run this agent on Bun";
  if (ciphers !== undefined)
    return "Deno does not support choosing cipher suites: run this agent on Bun";
  const keys = [key ?? []].flat();
  const isPair = [cert ?? []].flat().every((chain, i) => {
    const leaf = new X509Certificate(blockIn(chain, "CERTIFICATE"));
    return leaf.checkPrivateKey(createPrivateKey(blockIn(keys[i] ?? "", "PRIVATE KEY")));
  });
  return isPair ? undefined : "the key does not match the certificate";
}

/** Extracts the first PEM block of this kind, because key and chain may be in one text. */
const blockIn = (pem: string, kind: string): string =>
  new RegExp(`-----BEGIN [A-Z ]*${kind}-----[^-]+-----END [A-Z ]*${kind}-----`).exec(pem)?.[0] ??
  "";

/** A tls.Server without a listener, which handles one handshake at a time. */
class HandshakeServer {
  readonly #server: tls.Server;
  #current: { readonly socket: StreamSocket; readonly whenOver: () => void } | undefined;

  constructor(
    settings: ListenOptions["tls"] | AcceptOptions["tls"],
    handlers: RawHandlers & Partial<Pick<ListenOptions["socket"], "serverName">>,
    timeoutMs = HANDSHAKE_MAX_MS,
  ) {
    const own =
      "secureContext" in settings
        ? settingsIn(settings.secureContext)
        : {
            key: settings.key,
            cert: settings.cert,
            ca: settings.ca,
            minVersion: "TLSv1.3" as const,
          };
    this.#server = tls.createServer({
      ...own,
      requestCert: settings.requestCert,
      rejectUnauthorized: false,
      allowHalfOpen: true,
      handshakeTimeout: timeoutMs,
      // As wire format: RFC 7301 3.1.
      ALPNProtocols: settings.ALPNProtocols as unknown as string[],
      SNICallback: (name, callback) => {
        this.#current?.socket.setRequestedName(name);
        const context = name === "" ? undefined : handlers.serverName?.(undefined, name);
        if (context && this.#current) this.#current.socket.chosenContext = context;
        if (context === false) callback(new Error("no such server name"));
        else callback(null, context === undefined ? undefined : contextOf(context));
      },
    });
    const roots = [own.ca ?? []].flat().join("\n");
    this.#server.on("secureConnection", (tlsSocket: TLSSocket) =>
      this.#over((socket) => socket.secured(tlsSocket, verdictOf(tlsSocket, roots))),
    );
    this.#server.on("tlsClientError", (error: TlsError) =>
      this.#over((socket) => socket.failed(error)),
    );
  }

  /**
   * `whenOver` is called when the server is free again. A handshake that never ends keeps its
   * server, and both are collected together.
   */
  accept(socket: StreamSocket, whenOver: () => void): void {
    this.#current = { socket, whenOver };
    this.#server.emit("connection", socket.transport);
  }

  #over(notify: (socket: StreamSocket) => void): void {
    const current = this.#current;
    this.#current = undefined;
    if (current === undefined) return; // an error after the handshake, which its socket reports
    notify(current.socket);
    current.whenOver();
  }
}

/** The options of a context. Deno stores only these, and its tls.Server takes them individually. */
interface ContextSettings {
  readonly key: string[];
  readonly cert: string[];
  readonly ca: string | string[] | undefined;
  readonly minVersion: tls.SecureVersion;
  readonly maxVersion: tls.SecureVersion;
}
function settingsIn(context: unknown): ContextSettings {
  const { key, cert, ca, minVersion, maxVersion } = context as ContextSettings;
  return { key, cert, ca, minVersion, maxVersion };
}

const contextOf = (context: unknown) => ({ context }) as unknown as tls.SecureContext;

/** One connection, with the interface of Bun's sockets. */
class StreamSocket implements RawSocket {
  // Set by the `open` handler, before any other event.
  declare data: TlsStream;
  readonly transport: StreamDuplex;
  /** The context that the SNI has selected. Deno reports the default certificate regardless. */
  chosenContext: unknown;
  readonly #loop: Loop;
  readonly #stream: TcpStream;
  readonly #handlers: RawHandlers;
  #tls: TLSSocket | undefined;
  #error: TlsError | undefined;
  #requestedName = "";
  /** A write() was partial, so a `drain` event is due. */
  #wantsDrain = false;
  /** Bytes passed to Deno's TLS in this iteration, which may not be encrypted yet. */
  #pendingBytes = 0;
  #isEnding = false;
  /** Counted in the loop's lingeringStreams: end() was called, and some bytes are still unsent. */
  #isLingering = false;
  #isClosed = false;

  constructor(loop: Loop, stream: TcpStream, handlers: RawHandlers) {
    this.#loop = loop;
    this.#stream = stream;
    this.#handlers = handlers;
    this.transport = new StreamDuplex(loop, stream);
    this.transport.on("error", (error: TlsError) => {
      this.#error ??= error;
    });
    this.transport.on("close", () => {
      if (this.#isLingering) this.#loop.lingeringStreams--;
      this.#isLingering = false;
      if (this.transport.onFirst !== undefined) this.failed(this.#error ?? RESET);
      this.#close();
    });
    this.transport.onAllSent = () => this.#drained();
  }

  get fd(): number {
    return this.#stream.fd;
  }
  get remoteAddress(): string {
    return this.#stream.peerAddress;
  }
  get remotePort(): number {
    return this.#stream.peerPort;
  }
  get alpnProtocol(): string | false | null {
    return this.#tls?.alpnProtocol ?? null;
  }
  getCipher(): { readonly name: string } {
    return { name: this.#tls?.getCipher().name ?? "" };
  }
  getTLSVersion(): string {
    return this.#tls?.getProtocol() ?? "";
  }

  dial({ secureContext, serverName, ALPNProtocols }: ConnectOptions["tls"]): void {
    const socket = tls.connect({
      socket: this.transport,
      secureContext: contextOf(secureContext),
      servername: serverName,
      ALPNProtocols: ALPNProtocols as unknown as string[],
      rejectUnauthorized: false,
      // A SPIFFE certificate has no host name: mesh-tls.ts compares its URI.
      checkServerIdentity: () => undefined,
    });
    const failed = (error: TlsError): void => this.failed(error);
    socket.once("error", failed);
    socket.once("secureConnect", () => {
      socket.off("error", failed);
      this.secured(socket, verdictOf(socket));
    });
    this.#loop.yieldSoon();
  }

  /**
   * Called when the handshake is done. `verdict` is the verification error of the peer's chain, if
   * any.
   */
  secured(socket: TLSSocket, verdict: TlsError | undefined): void {
    if (this.#isClosed) {
      socket.destroy();
      return;
    }
    this.#tls = socket;
    socket.on("error", (error: TlsError) => {
      this.#error ??= error;
      this.terminate();
    });
    this.#handlers.handshake(this, true, verdict ?? null);
    if (this.#isClosed || socket.destroyed) return;
    socket.on("end", () => this.#handlers.end(this));
    socket.on("close", () => this.#close());
    socket.on("data", (chunk: Uint8Array) => this.#handlers.data(this, chunk));
    this.#loop.yieldSoon();
  }

  /** Records the peer's SNI, which is not available after a failed handshake. */
  setRequestedName(name: string): void {
    this.#requestedName = name;
  }

  failed(error: TlsError): void {
    this.#error ??= error;
    if (!this.#isClosed) this.#handlers.handshake(this, false, error);
    this.terminate();
  }

  #close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#handlers.close(this, this.#error);
  }

  /**
   * Deno's TLS accepts all writes and passes them on in a microtask, ignoring the transport's
   * backpressure.
   */
  get #isFull(): boolean {
    return this.#pendingBytes + this.transport.writableLength >= UNSENT_BYTES_MAX;
  }

  write(bytes: Uint8Array, start: number, length: number): number {
    const socket = this.#tls;
    if (socket === undefined || this.#isEnding || !socket.writable) return 0;
    const accepted = this.#isFull ? 0 : Math.min(UNSENT_BYTES_MAX, length);
    this.#wantsDrain = accepted < length;
    if (accepted === 0) return 0;
    socket.write(Uint8Array.prototype.slice.call(bytes, start, start + accepted));
    if (this.#pendingBytes === 0) setImmediate(this.#onPendingFlushed);
    this.#pendingBytes += accepted;
    this.#loop.yieldSoon();
    return accepted;
  }
  readonly #onPendingFlushed = (): void => {
    this.#pendingBytes = 0;
    this.#drained();
  };

  #drained(): void {
    if (this.#isClosed || this.#isFull) return;
    if (this.#isEnding) this.#sendEnd();
    else if (this.#wantsDrain) {
      this.#wantsDrain = false;
      this.#handlers.drain(this);
    }
  }

  /**
   * Pauses the transport rather than Deno's TLS, which loses an end of stream that arrives while it
   * is paused. Data already inside the TLS layer is still delivered.
   */
  pause(): void {
    this.transport.suspendReading();
  }
  resume(): void {
    this.transport.resumeReading();
  }
  setNoDelay(): void {} // our own sockets always have it set

  /**
   * Waits until everything is sent, because Deno's TLS loses a close_notify queued behind unsent
   * bytes.
   */
  shutdown(): void {
    this.#isEnding = true;
    this.#sendEnd();
  }
  #sendEnd(): void {
    if (this.#pendingBytes > 0 || this.transport.writableLength > 0) return;
    if (this.#tls?.writableEnded !== false) return;
    this.#tls.end();
    this.#loop.yieldSoon();
  }
  end(): void {
    const socket = this.#tls;
    if (socket === undefined) {
      this.terminate();
      return;
    }
    if (!this.#isLingering && !this.#isClosed) {
      this.#isLingering = true;
      this.#loop.lingeringStreams++;
    }
    const limit = this.#loop.wheel.after(END_MAX_MS, () => this.terminate());
    socket.resume(); // discard any further data
    const release = (): void => {
      limit.cancel();
      socket.destroy();
      this.transport.end(() => this.transport.destroy());
      this.#loop.yieldSoon();
    };
    if (socket.writableFinished) release();
    else socket.once("finish", release);
    this.shutdown();
  }
  terminate(): void {
    this.#stream.reset();
    this.#tls?.destroy();
    this.transport.destroy();
    this.#loop.yieldSoon();
  }

  getServername(): string {
    const name = this.#tls?.servername as unknown;
    return typeof name === "string" ? name : this.#requestedName;
  }
  getPeerX509Certificate(): PeerCertificate | undefined {
    return this.#tls && certificateOf(this.#tls);
  }
  getX509Certificate(): Pick<PeerCertificate, "raw"> | undefined {
    if (this.chosenContext === undefined) return this.#tls?.getX509Certificate();
    const [chain = ""] = [settingsIn(this.chosenContext).cert].flat();
    return new X509Certificate(blockIn(chain, "CERTIFICATE"));
  }
  getPeerCertificate(): ReturnType<RawSocket["getPeerCertificate"]> {
    return this.#tls?.getPeerCertificate(true);
  }
  isSessionReused(): boolean {
    return this.#tls?.isSessionReused() ?? false;
  }
  setSession(): void {} // no session is ever issued
}
