// The runtime's TCP and TLS sockets, with the interface of Bun.connect(). Real TLS would read the
// real clock. This one has the same round trips and checks the same chains, but has no resumption,
// and only inverts the bits of its records. A real ClientHello precedes them, for gateways that route by SNI.
import * as C from "#agent/os/sys/libc.ts";
import { E, systemError } from "#test/simulation/world/kernel/open-file.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import type { Socket } from "#test/simulation/world/kernel/socket.ts";
import type { TcpSocket } from "#test/simulation/world/kernel/tcp.ts";
import * as clientHello from "#test/support/network/client-hello-bytes.ts";
import { buildChain, type Certificate, chainError, parseCertificates } from "./certificates.ts";

export interface TlsOptions {
  readonly cert?: unknown;
  readonly key?: unknown;
  readonly ca?: unknown;
  readonly secureContext?: TlsOptions;
  readonly serverName?: string | undefined;
  readonly ALPNProtocols?: Buffer | readonly string[];
  readonly requestCert?: boolean;
  readonly isServer?: boolean;
}

export interface Handlers {
  open?(connection: Connection): void;
  handshake?(connection: Connection, isDone: boolean, error: Error | null): void;
  /** Returns a secure context, or false to refuse. */
  serverName?(data: unknown, name: string): TlsOptions | false;
  data(connection: Connection, chunk: Uint8Array): void;
  drain(connection: Connection): void;
  end(connection: Connection): void;
  close(connection: Connection, error?: Error): void;
}

interface Hello {
  readonly isAlert?: boolean;
  readonly serverName?: string | undefined;
  readonly alpn?: readonly string[];
  readonly chain?: string;
  readonly requestCert?: boolean | undefined;
}

const RECORD_BYTES_MAX = 16_384;
const HANDSHAKE_RECORD = 22;

/** Calls `onReady` in the current thread now and whenever the socket changes. */
export function watch(socket: Socket, onReady: () => void): { wake(): void; stop(): void } {
  const thread = current();
  let isQueued = false;
  const wake = (): void => {
    if (isQueued) return;
    isQueued = true;
    thread.post(() => {
      isQueued = false;
      if (socket.watchers.has(wake)) onReady();
    });
  };
  socket.watchers.add(wake);
  wake();
  return { wake, stop: () => socket.watchers.delete(wake) };
}

/** Accepts connections on a descriptor. Returns a function that closes it. */
export function acceptOn(fd: number, onAccept: (fd: number) => void): () => void {
  const { process, descriptors } = current();
  descriptors.add(fd);
  const listener = process.files[fd] as TcpSocket;
  const { wake, stop } = watch(listener, () => {
    const socket = listener.accept();
    if (typeof socket === "number") return;
    if (listener.acceptQueue.length > 0) wake();
    onAccept(process.open(socket));
  });
  return () => {
    if (listener.watchers.has(wake)) process.close(fd);
    stop();
  };
}

function protocolsOf(list: TlsOptions["ALPNProtocols"] = []): readonly string[] {
  if (!Buffer.isBuffer(list)) return list;
  const end = 1 + (list[0] ?? 0);
  return list.length === 0
    ? []
    : [list.toString("utf8", 1, end), ...protocolsOf(list.subarray(end))];
}

const parseHello = (text: string): Hello =>
  text.startsWith('{"') ? JSON.parse(text) : { isAlert: true };

function invert(from: Uint8Array, to: Uint8Array, at = 0): void {
  for (let i = 0; i < from.length; i++) to[at + i] = ~(from[i] as number);
}

export class Connection {
  data: unknown;
  alpnProtocol: string | false = false;
  readonly fd: number;
  readonly socket: TcpSocket;
  readonly #thread = current();
  readonly #handlers: Handlers;
  readonly #tls: TlsOptions | undefined;
  readonly #watch: ReturnType<typeof watch>;
  #context: TlsOptions | undefined;
  #state: "connecting" | "hello" | "certificate" | "open" | "closed" = "connecting";
  #serverName: string | undefined;
  #peerChain: readonly Certificate[] = [];
  #input: Buffer = Buffer.alloc(0);
  #unsent: Buffer | undefined;
  #afterSent: "nothing" | "drain" | "shutdown" | "close" = "nothing";
  #isPaused = false;
  #isClosing = false;
  #hasPeerEnded = false;

  constructor(fd: number, handlers: Handlers, tls?: TlsOptions) {
    this.fd = fd;
    this.#thread.descriptors.add(fd);
    this.socket = this.#thread.process.files[fd] as TcpSocket;
    this.#handlers = handlers;
    this.#tls = tls;
    this.#serverName = tls?.serverName || undefined;
    this.#context = tls?.secureContext ?? tls;
    this.#watch = watch(this.socket, () => this.onReady());
  }

  get remoteAddress(): string | undefined {
    return this.socket.remote?.address;
  }

  get remotePort(): number | undefined {
    return this.socket.remote?.port;
  }

  onReady(): void {
    if (this.socket.state === "syn_sent") return;
    if (this.#state === "connecting") this.#open();
    if (this.#state !== "closed") this.#flush();
    while (this.#state !== "closed" && this.#wantsInput && this.#read());
    if (!this.#hasPeerEnded) return;
    if (this.socket.error !== 0) this.#fail(-this.socket.takeError());
    else if (this.socket.info.hasSentFin) this.#close();
  }

  /** A socket error overrides a pause. */
  get #wantsInput(): boolean {
    return !this.#hasPeerEnded && (!this.#isPaused || this.socket.error !== 0);
  }

  #open(): void {
    const tls = this.#tls;
    if (this.socket.error !== 0 && this.socket.info.segmentsIn === 0) {
      this.#fail(-this.socket.takeError());
      return;
    }
    this.#state = tls === undefined ? "open" : "hello";
    this.#handlers.open?.(this);
    if (tls === undefined || tls.isServer) return;
    const { record, message, sni, nameEntry } = clientHello;
    const serverName = this.#serverName;
    if (serverName)
      this.#send(Buffer.from(record(message({ extensions: sni(nameEntry(serverName)) }))));
    this.#sendHello({ serverName, alpn: protocolsOf(tls.ALPNProtocols) });
  }

  /** Returns whether to read again. */
  #read(): boolean {
    if (this.#tls?.isServer && this.#state === "hello") this.#skipClientHello();
    const end = this.#input.length < 2 ? 2 : 2 + this.#input.readUInt16BE(0);
    if (this.#input.length >= end) {
      const record = new Uint8Array(end - 2);
      invert(this.#input.subarray(2, end), record);
      this.#input = this.#input.subarray(end);
      if (this.#state === "open") this.#handlers.data(this, record);
      else this.#onHello(parseHello(Buffer.from(record).toString()));
      return true;
    }
    const message = this.socket.receive(65_536);
    if (message === -E.EAGAIN) return false;
    if (typeof message === "number") this.#fail(message);
    else if (message.bytes.length === 0) this.#onEnd();
    else if (this.#tls === undefined) this.#handlers.data(this, message.bytes);
    else this.#input = Buffer.concat([this.#input, message.bytes]);
    return true;
  }

  #skipClientHello(): void {
    const input = this.#input;
    const isRecord = input.length >= 5 && input[0] === HANDSHAKE_RECORD;
    const end = isRecord ? 5 + input.readUInt16BE(3) : 0;
    if (input.length >= end) this.#input = input.subarray(end);
  }

  #onEnd(): void {
    this.#hasPeerEnded = true;
    if (this.#state !== "open") this.#close();
    else if (!this.#isClosing) this.#handlers.end(this);
  }

  #onHello(hello: Hello): void {
    const tls = this.#tls as TlsOptions;
    if (hello.isAlert) {
      this.#close();
      return;
    }
    if (tls.isServer && this.#state === "hello") {
      this.#onClientHello(hello, tls);
      return;
    }
    if (!tls.isServer) {
      this.alpnProtocol = hello.alpn?.[0] ?? false;
      this.#sendHello({ chain: hello.requestCert ? `${this.#context?.cert}` : "" });
    }
    if (this.#state === "closed") return;
    const roots = parseCertificates(this.#context?.ca);
    this.#peerChain = buildChain(parseCertificates(hello.chain), roots);
    const code = chainError(this.#peerChain, roots, this.#thread.machine.wallMs);
    this.#state = "open";
    const message = code?.replace("CERT_", "CERTIFICATE ").replaceAll("_", " ").toLowerCase();
    this.#handlers.handshake?.(
      this,
      true,
      code ? Object.assign(new Error(message), { code }) : null,
    );
  }

  #onClientHello({ serverName, alpn: offered = [] }: Hello, tls: TlsOptions): void {
    this.#serverName = serverName;
    const context = serverName ? this.#handlers.serverName?.(this.data, serverName) : undefined;
    const supported = protocolsOf(tls.ALPNProtocols);
    const alpn = supported.filter((one) => offered.includes(one));
    if (context === false || (alpn.length === 0 && supported.length > 0 && offered.length > 0)) {
      this.#sendHello({ isAlert: true });
      this.#close();
      return;
    }
    this.#context = context ?? this.#context;
    this.alpnProtocol = alpn[0] ?? false;
    this.#state = "certificate";
    this.#sendHello({ alpn, chain: `${this.#context?.cert}`, requestCert: tls.requestCert });
  }

  #sendHello(hello: Hello): void {
    this.write(Buffer.from(JSON.stringify(hello)));
  }

  /** Returns how many bytes it accepted. After a short write, `drain` follows. */
  write(bytes: Uint8Array, start = 0, length = bytes.length): number {
    if (this.#state === "closed" || this.socket.info.hasSentFin) return -1;
    let count = 0;
    while (count < length && this.#unsent === undefined) {
      const part = bytes.subarray(
        start + count,
        start + Math.min(length, count + RECORD_BYTES_MAX),
      );
      const record =
        this.#tls === undefined ? Buffer.from(part) : Buffer.allocUnsafe(2 + part.length);
      if (this.#tls !== undefined) invert(part, record, record.writeUInt16BE(part.length));
      count += part.length;
      this.#send(record);
    }
    if (count < length) this.#afterSent = "drain";
    return count;
  }

  /** Leaves an error for the next read, which first delivers what has arrived. */
  #send(bytes: Buffer): void {
    const sent = this.socket.error === 0 ? this.socket.send({ bytes }) : 0;
    this.#unsent = sent === bytes.length ? undefined : bytes.subarray(Math.max(0, sent));
  }

  #flush(): void {
    if (this.#unsent !== undefined) this.#send(this.#unsent);
    if (this.#unsent !== undefined) return;
    const next = this.#afterSent;
    this.#afterSent = "nothing";
    if (next === "drain") this.#handlers.drain(this);
    if (next === "shutdown") this.socket.shutdown(C.SHUT_WR);
    if (next === "close") this.#close();
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    if (this.#isPaused) this.#watch.wake();
    this.#isPaused = false;
  }

  shutdown(): void {
    this.#afterSent = "shutdown";
    this.#flush();
  }

  /** Bun sends close_notify, and then reads until the peer ends too. */
  end(): void {
    this.#isClosing = true;
    this.resume();
    if (this.#state === "open" && !this.#hasPeerEnded && !this.socket.info.hasSentFin)
      this.shutdown();
    else this.closeWhenSent();
  }

  closeWhenSent(): void {
    this.#afterSent = "close";
    this.resume();
    this.#flush();
  }

  close(): void {
    this.#close();
  }

  /** Returns the open descriptor, for another connection that continues with it. */
  release(): number {
    this.#state = "closed";
    this.#watch.stop();
    return this.fd;
  }

  terminate(): void {
    this.socket.setOption(C.SOL_SOCKET, C.SO_LINGER, 1);
    this.#close();
  }

  #fail(result: number): void {
    this.#close(systemError(result, `${this.remoteAddress}:${this.remotePort}`));
  }

  #close(error?: Error): void {
    if (this.#state === "closed") return;
    const isInHandshake = this.#state === "hello" || this.#state === "certificate";
    this.#state = "closed";
    // Bun reports a socket error after its own hello only to `close`.
    if (isInHandshake && (error === undefined || this.socket.info.written === 0))
      this.#handlers.handshake?.(this, false, systemError("ECONNRESET", "handshake"));
    this.#watch.stop();
    this.#thread.process.close(this.fd);
    this.#handlers.close(this, error);
  }

  getPeerX509Certificate() {
    return this.#peerChain[0]?.x509;
  }

  getX509Certificate() {
    return parseCertificates(this.#context?.cert)[0]?.x509;
  }

  getPeerCertificate(): object | undefined {
    return this.#peerChain.reduceRight<object | undefined>(
      (issuerCertificate, { legacy }) => ({ ...legacy, issuerCertificate }),
      undefined,
    );
  }

  readonly getServername = () => this.#serverName;
  readonly getCipher = () => ({ name: "TLS_AES_128_GCM_SHA256" });
  readonly getTLSVersion = () => "TLSv1.3";
  readonly isSessionReused = () => false;
  setNoDelay(): void {}
}
