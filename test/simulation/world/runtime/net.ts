// node:net, node:tls, node:http and node:https on simulated sockets. HTTP itself is the runtime's.
import { EventEmitter } from "node:events";
import realHttp from "node:http";
import { isIP, isIPv4, isIPv6 } from "node:net";
import { Duplex } from "node:stream";
import { checkServerIdentity, type PeerCertificate } from "node:tls";
import type { Timer } from "#agent/base/clock.ts";
import * as C from "#agent/os/sys/libc.ts";
import { E, systemError } from "#test/simulation/world/kernel/open-file.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import { ANY, type End } from "#test/simulation/world/kernel/socket.ts";
import { TcpSocket } from "#test/simulation/world/kernel/tcp.ts";
import { parseCertificates } from "./certificates.ts";
import { acceptOn, Connection, type TlsOptions } from "./connection.ts";

interface Options extends TlsOptions {
  readonly host?: string;
  readonly port?: number | string;
  readonly path?: string | null;
  /** TLS continues on it. */
  readonly socket?: Socket;
  readonly servername?: string;
  readonly allowHalfOpen?: boolean;
  readonly rejectUnauthorized?: boolean;
  readonly checkServerIdentity?: typeof checkServerIdentity;
}

function openSocket(): [TcpSocket, number] {
  const { process } = current();
  const socket = new TcpSocket(process.machine, process.options.uid);
  return [socket, process.open(socket)];
}

export class Socket extends Duplex {
  connecting = true;
  authorized = false;
  authorizationError: unknown;
  readonly connection: Connection;
  readonly #thread = current();
  #isWritable = false;
  #pending: (() => void) | undefined;
  #idle: Timer | undefined;
  #idleMs = 0;

  constructor(fd: number, options: Options, isTls: boolean) {
    super({ allowHalfOpen: options.allowHalfOpen ?? false });
    const handlers = {
      open: () => {
        this.connecting = false;
        if (!isTls) this.#drain();
        this.emit("connect");
      },
      handshake: (_: unknown, isDone: boolean, error: Error | null) =>
        isDone ? this.#secure(options, error) : this.destroy(error as Error),
      data: (_: unknown, chunk: Uint8Array) => {
        this.setTimeout(this.#idleMs);
        if (!this.push(chunk)) this.connection.pause();
      },
      drain: () => this.#drain(),
      end: () => this.#end(),
      close: (_: unknown, error?: Error) => void (error && this.destroy(error)),
    };
    this.connection = new Connection(
      fd,
      handlers,
      isTls ? { ...options, serverName: options.servername } : undefined,
    );
  }

  #secure(options: Options, chainError: Error | null): void {
    const {
      isServer,
      servername,
      host = "",
      checkServerIdentity: check = checkServerIdentity,
    } = options;
    const error =
      chainError ?? (isServer ? undefined : check(servername || host, this.getPeerCertificate()));
    this.authorized = !error;
    this.authorizationError = (error as NodeJS.ErrnoException | undefined)?.code;
    const mustVerify = options.rejectUnauthorized !== false && (!isServer || options.requestCert);
    if (error && mustVerify) this.destroy(error);
    else {
      this.emit("secureConnect");
      this.#drain();
    }
  }

  #end(): void {
    this.push(null);
    this.read(0);
  }

  #drain(): void {
    const pending = this.#pending;
    this.#pending = undefined;
    this.#isWritable = true;
    pending?.();
  }

  override _read(): void {
    this.connection.resume();
  }

  override _writev(chunks: { chunk: Buffer }[], done: (error?: Error) => void): void {
    const bytes = Buffer.concat(chunks.map(({ chunk }) => chunk));
    const count = this.#isWritable ? this.connection.write(bytes) : 0;
    this.setTimeout(this.#idleMs);
    if (count < 0) done(systemError("EPIPE", "write"));
    else if (count === bytes.length) done();
    else this.#pending = () => this._writev([{ chunk: bytes.subarray(count) }], done);
  }

  override _final(done: () => void): void {
    this.#pending = () => {
      this.connection.shutdown();
      done();
    };
    if (this.#isWritable) this.#drain();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    this.#idle?.cancel();
    if (this.writableFinished) this.connection.closeWhenSent();
    else this.connection.close();
    // Unlike Node, Bun emits "end" after destroy().
    if (error === null && !this.connecting) this.#end();
    done(error);
  }

  resetAndDestroy(): void {
    this.connection.terminate();
    this.destroy();
  }

  destroySoon(): void {
    this.end(() => this.destroy());
  }

  setTimeout(ms: number, onTimeout?: () => void): this {
    this.#idleMs = ms;
    this.#idle?.cancel();
    if (ms > 0 && !this.destroyed) this.#idle = this.#thread.after(ms, () => this.emit("timeout"));
    return onTimeout && ms > 0 ? this.once("timeout", onTimeout) : this;
  }

  setKeepAlive(isOn: boolean, idleMs = 0): this {
    const { socket } = this.connection;
    if (idleMs >= 1_000) socket.setOption(C.SOL_TCP, C.TCP_KEEPIDLE, Math.floor(idleMs / 1_000));
    socket.setOption(C.SOL_TCP, C.TCP_KEEPINTVL, 1);
    socket.setOption(C.SOL_SOCKET, C.SO_KEEPALIVE, Number(isOn));
    return this;
  }

  get remoteAddress() {
    return this.connection.remoteAddress;
  }

  get remotePort() {
    return this.connection.remotePort;
  }

  get localAddress(): string {
    return this.connection.socket.local.address;
  }

  get localPort(): number {
    return this.connection.socket.local.port;
  }

  get bytesRead(): number {
    const { received, unread } = this.connection.socket.info;
    return received - unread;
  }

  readonly getPeerCertificate = () =>
    (this.connection.getPeerCertificate() ?? {}) as PeerCertificate;
  readonly getPeerX509Certificate = () => this.connection.getPeerX509Certificate();
  readonly isSessionReused = () => false;
  readonly setNoDelay = () => this;
  readonly ref = () => this;
  readonly unref = () => this;
}

class TLSSocket extends Socket {
  readonly encrypted = true;
}

function dial({ path, host = "localhost", port }: Options): number {
  const [socket, fd] = openSocket();
  const address = host === "localhost" ? "127.0.0.1" : host;
  const result = socket.connect(
    path ? { address: path, port: 0 } : { address, port: Number(port) },
  );
  if (result !== -E.EINPROGRESS) socket.error = -result;
  return fd;
}

const connectWith = (isTls: boolean) => (target: Options | string, onConnect?: () => void) => {
  const options: Options = typeof target === "string" ? { path: target } : target;
  const fd = options.socket?.connection.release() ?? dial(options);
  const stream = new (isTls ? TLSSocket : Socket)(fd, options, isTls);
  return onConnect ? stream.once(isTls ? "secureConnect" : "connect", onConnect) : stream;
};

class Server extends EventEmitter {
  _handle: { readonly fd: number } | undefined;
  readonly #isTls: boolean;
  #options: Options;
  #close: (() => void) | undefined;

  constructor(options: Options, isTls: boolean) {
    super();
    this.#options = { ...options, isServer: true };
    this.#isTls = isTls;
  }

  listen(where: number | string | { fd: number } | Options, ...rest: unknown[]): this {
    if (typeof where === "object" && !("fd" in where))
      return this.listen(Number(where.port), where.host, ...rest);
    const address = [where, ...rest].find((one) => typeof one === "string") ?? ANY;
    const fd =
      typeof where === "object" ? where.fd : this.#bind({ address, port: Number(where) || 0 });
    const onListening = rest.at(-1);
    if (typeof onListening === "function") this.once("listening", () => onListening());
    if (fd < 0) current().post(() => this.emit("error", systemError(fd, `listen ${where}`)));
    else {
      this._handle = { fd };
      current().post(() => this.emit("listening"));
      this.#close = acceptOn(fd, (accepted) => this.#accept(accepted));
    }
    return this;
  }

  #bind(at: End): number {
    const [socket, fd] = openSocket();
    socket.setOption(C.SOL_SOCKET, C.SO_REUSEADDR, 1);
    const result = socket.bind(at) || socket.listen();
    if (result < 0) current().process.close(fd);
    return result || fd;
  }

  #accept(fd: number): void {
    const socket = new (this.#isTls ? TLSSocket : Socket)(fd, this.#options, this.#isTls);
    if (this.#isTls) {
      const onError = (error: Error) => this.emit("tlsClientError", error, socket);
      socket.on("error", onError);
      socket.once("secureConnect", () =>
        this.emit("secureConnection", socket.off("error", onError)),
      );
    }
    this.emit("connection", socket);
  }

  address(): End {
    return (current().process.files[this._handle?.fd ?? -1] as TcpSocket).local;
  }

  setSecureContext(options: Options): void {
    this.#options = { ...this.#options, ...options };
  }

  close(onClose?: () => void): this {
    this.#close?.();
    current().post(() => this.emit("close"));
    return onClose ? this.once("close", onClose) : this;
  }

  readonly unref = () => this;
}

type OnSocket = (socket: Socket) => void;
const serverWith =
  (isTls: boolean) =>
  (first: Options | OnSocket = {}, second?: OnSocket) => {
    const [options, onSocket] = typeof first === "function" ? [{}, first] : [first, second];
    const server = new Server(options, isTls);
    return onSocket ? server.on(isTls ? "secureConnection" : "connection", onSocket) : server;
  };

export const net = {
  isIP,
  isIPv4,
  isIPv6,
  Socket,
  connect: connectWith(false),
  createServer: serverWith(false),
};

export const tls = {
  TLSSocket,
  checkServerIdentity,
  rootCertificates: [],
  connect: connectWith(true),
  createServer: serverWith(true),
  createSecureContext(context: TlsOptions) {
    if (context.key && parseCertificates(context.cert)[0]?.hasKey(`${context.key}`) === false)
      throw Object.assign(new Error("key values mismatch"), {
        code: "ERR_OSSL_X509_KEY_VALUES_MISMATCH",
      });
    return { context };
  },
};

function httpWith(isTls: boolean) {
  class Agent extends realHttp.Agent {
    override createConnection(options: object): Duplex {
      return connectWith(isTls)(options);
    }
  }
  const globalAgents = new WeakMap<object, Agent>();
  const agentFor = ({ agent, createConnection }: realHttp.RequestOptions) => {
    if (agent === false) return new Agent();
    if (agent !== undefined || createConnection !== undefined) return agent;
    return globalAgents.getOrInsertComputed(
      current(),
      () => new Agent({ keepAlive: true, timeout: 5_000 }),
    );
  };
  return {
    STATUS_CODES: realHttp.STATUS_CODES,
    Agent,
    request: (options: realHttp.RequestOptions, onResponse?: () => void) =>
      realHttp.request(
        { defaultPort: isTls ? 443 : 80, ...options, agent: agentFor(options) },
        onResponse,
      ),
    /** It cannot listen: emit "connection" on it. */
    createServer: (...args: unknown[]) =>
      realHttp.createServer(...(args as [])).prependListener("request", (_, response) => {
        response.setHeader("date", new Date(current().machine.wallMs).toUTCString());
      }),
  };
}

export const http = httpWith(false);
export const https = httpWith(true);
