// The TLS that mesh-tls.ts is written for, which is Bun's own, and who else can give it.
import type { Loop } from "../loop/loop.ts";
import { isBun } from "../sys/runtime.ts";
import type { RawSocket } from "./tls-stream.ts";

export interface RawListener {
  stop(closeConnections: boolean): void;
  readonly port: number;
}

/** What a socket tells, each with the socket itself first. */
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
  /** A listening socket, which is the listener's from here on. */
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
    /** The context of tls.createSecureContext() for that name, or false to refuse. */
    serverName(data: unknown, name: string): unknown;
  };
}

export interface ConnectOptions {
  readonly hostname?: string;
  readonly port?: number;
  /** Instead of both: a socket that connects. `open` may come before it has. */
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

/** A connection that was accepted and read by ourselves. */
export interface AcceptOptions {
  /** Its socket, which is the runtime's from here on. */
  readonly fd: number;
  readonly data: RawSocket["data"];
  /** What its client has said so far. */
  readonly received: Uint8Array;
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

/** Elsewhere the runtime's TLS runs over sockets of ours: its own have no descriptors. */
const tlsOverStreams = isBun ? undefined : await import("./tls-over-streams.ts");

export function tlsRuntime(loop: Loop): TlsRuntime {
  if (tlsOverStreams !== undefined) return new tlsOverStreams.TlsOverStreams(loop);
  return (globalThis as unknown as { Bun: TlsRuntime }).Bun;
}

/** Why the runtime would not hold to what a context is made of. Undefined: it does, or says so itself. */
export const contextFlaw = (parts: ContextParts): string | undefined =>
  tlsOverStreams?.contextFlaw(parts);

export interface ContextParts {
  /** PEM. */
  readonly cert?: string | readonly string[] | undefined;
  readonly key?: string | readonly string[] | undefined;
  readonly crl?: string | readonly string[] | undefined;
  readonly ciphers?: string | undefined;
}

interface PlainSocket {
  upgradeTLS(options: object): unknown;
}
const NOTHING = (): void => {};

/** Ends its client's TLS. */
export function acceptTls(loop: Loop, { fd, data, received, tls, socket }: AcceptOptions): void {
  if (tlsOverStreams !== undefined) {
    tlsOverStreams.acceptOver(loop, { fd, data, received, tls, socket });
    return;
  }
  const initialData = Buffer.from(received);
  (globalThis as unknown as { Bun: { connect(options: object): Promise<unknown> } }).Bun.connect({
    fd,
    allowHalfOpen: true,
    socket: {
      // Without a handler for data: each piece of ciphertext would be shown to it, too.
      drain: NOTHING,
      open: (plain: PlainSocket) =>
        plain.upgradeTLS({ isServer: true, initialData, data, tls, socket }),
    },
  }).catch((error: { code?: string }) => data.closed(error));
}
