// The interface of a TLS implementation. Bun's native sockets and Deno's `node:tls` both provide it.
import type { RawSocket } from "./tls-stream.ts";

export interface RawListener {
  stop(closeConnections: boolean): void;
  readonly port: number;
}

/** Socket event handlers. Each receives the socket as its first argument. */
export interface RawHandlers {
  data(socket: RawSocket, chunk: Uint8Array): void;
  drain(socket: RawSocket): void;
  end(socket: RawSocket): void;
  close(socket: RawSocket, error?: { code?: string }): void;
  /** TCP is connected, TLS not yet. */
  open(socket: RawSocket): void;
  handshake(socket: RawSocket, isDone: boolean, error: Error | null): void;
}

export interface ListenOptions {
  /** A listening socket. The listener takes ownership of it. */
  readonly fd: number;
  readonly allowHalfOpen: true;
  readonly tls: {
    readonly key: string;
    readonly cert: string;
    readonly ca: string;
    readonly requestCert: true;
    readonly rejectUnauthorized: false;
    readonly minVersion: number;
    readonly ALPNProtocols: Buffer;
  };
  readonly socket: RawHandlers & {
    /** Returns the context from tls.createSecureContext() for this name, or false to reject it. */
    serverName(data: unknown, name: string): unknown;
  };
}

export interface ConnectOptions {
  readonly hostname?: string;
  readonly port?: number;
  /** A connecting socket, instead of hostname and port. `open` may fire before it has connected. */
  readonly fd?: number;
  readonly data: RawSocket["data"];
  readonly allowHalfOpen: true;
  readonly tls: {
    readonly secureContext: unknown;
    readonly serverName: string;
    readonly ALPNProtocols: Buffer;
    readonly rejectUnauthorized: false;
  };
  readonly socket: RawHandlers & { session(socket: RawSocket, given: Uint8Array): void };
}

/** Options for a connection that we accepted and have already read from. */
export interface AcceptOptions {
  /** The socket. The runtime takes ownership of it. */
  readonly fd: number;
  readonly data: RawSocket["data"];
  /** The bytes received from the client so far. */
  readonly received: Uint8Array;
  /** The caller's limit for the handshake, so that the runtime applies no shorter one. */
  readonly timeoutMs: number;
  readonly tls: {
    readonly secureContext: unknown;
    readonly requestCert: boolean;
    readonly rejectUnauthorized: false;
    readonly ALPNProtocols: Buffer;
  };
  readonly socket: RawHandlers;
}

export interface TlsRuntime {
  listen(options: ListenOptions): RawListener;
  /** Rejects when TCP does not connect. */
  connect(options: ConnectOptions): Promise<RawSocket>;
}

export interface ContextParts {
  /** PEM. */
  readonly cert?: string | readonly string[] | undefined;
  readonly key?: string | readonly string[] | undefined;
  readonly crl?: string | readonly string[] | undefined;
  readonly ciphers?: string | undefined;
}
