// Moves a gateway's client to another data thread, after its ClientHello. Each thread has a socket
// pair for that, so no handshake waits for the main thread. The kernel holds a connection in transit
// (SCM_RIGHTS). A send to a thread that has stopped fails, and the sender keeps the connection.
import { IGNORE } from "#agent/base/net/net.ts";
import type { Loop, Watcher } from "#agent/os/loop/loop.ts";
import { readMemoryFile } from "#agent/os/process/memory-file.ts";
import { SOCK_CLOEXEC } from "#agent/os/sys/libc.ts";
import { FdPassing } from "#agent/os/tcp/fd-passing.ts";
import { TcpStream } from "#agent/os/tcp/tcp.ts";
import type { GatewayAddress } from "#agent/proxy/context/gateway-listener.ts";

// The cells of each thread in shared memory.
/** The sending end of its pair, or 0. It never closes, so its number never names another socket. */
const WRITER = 0;
/** Its open connections, as of its last handshake. */
const OPEN = 1;
const IN_TRANSIT = 2;
const CELLS = 3;

// A thread receives no client beyond this multiple of the sender's connections, plus the slack.
// Otherwise a load balancer with one session would put all its connections on one core.
const IMBALANCE_MAX = 1.25;
const SLACK_CONNECTIONS = 8;
const RECEIVES_PER_EVENT_MAX = 64;

export interface MovedClient {
  readonly stream: TcpStream;
  readonly listenAddress: GatewayAddress;
  /** All bytes that the client has sent, without a PROXY header. */
  readonly hello: Uint8Array;
}

interface Message {
  readonly listenAddress: GatewayAddress;
  /** May come from a PROXY header. */
  readonly peer: { readonly address: string; readonly port: number };
  readonly helloBase64: string;
}

interface Deps {
  readonly loop: Loop;
  onClient(client: MovedClient): void;
}

export class ClientMailbox implements Watcher {
  readonly #index: number;
  readonly #cells: Int32Array;
  readonly #deps: Deps;
  readonly #passing: FdPassing;
  #reader: number | undefined;

  constructor(config: { readonly index: number; readonly memory: SharedArrayBuffer }, deps: Deps) {
    this.#index = config.index;
    this.#cells = new Int32Array(config.memory);
    this.#deps = deps;
    this.#passing = new FdPassing(deps.loop.scratch);
  }

  /** Does nothing if the mailbox is open, or if the process has no descriptors left. */
  open(): void {
    const pair = this.#reader === undefined ? this.#passing.openMailbox() : undefined;
    if (pair === undefined) return;
    const { loop } = this.#deps;
    const own = this.#cellsOf(this.#index);
    own.fill(0, OPEN);
    const published = Atomics.compareExchange(own, WRITER, 0, pair.writer);
    if (published !== 0) {
      loop.libc.dup3(pair.writer, published, SOCK_CLOEXEC);
      this.#passing.close(pair.writer);
    }
    this.#reader = pair.reader;
    loop.watch(pair.reader, this, "level");
  }

  /** Serves the clients in transit first. */
  close(): void {
    const reader = this.#reader;
    if (reader === undefined) return;
    this.#passing.refuseMore(reader);
    this.#receive(reader, Number.POSITIVE_INFINITY);
    this.#reader = undefined;
    this.#deps.loop.unwatch(reader);
    this.#deps.loop.closeLater(reader);
  }

  reportLoad(openConnections: number): void {
    Atomics.store(this.#cellsOf(this.#index), OPEN, openConnections);
  }

  /** Returns false if the client stays on this thread. Otherwise its stream must not be used. */
  send(thread: number, { stream, listenAddress, hello }: MovedClient): boolean {
    const target = this.#cellsOf(thread);
    const writer = Atomics.load(target, WRITER);
    const loadMax = loadOf(this.#cellsOf(this.#index)) * IMBALANCE_MAX + SLACK_CONNECTIONS;
    if (thread === this.#index || writer === 0 || loadOf(target) >= loadMax) return false;
    const message: Message = {
      listenAddress,
      peer: { address: stream.peerAddress, port: stream.peerPort },
      helloBase64: Buffer.from(hello).toString("base64"),
    };
    const file = this.#passing.createFile("client", [Buffer.from(JSON.stringify(message))]);
    if (file === undefined) return false;
    const outcome = this.#passing.sendDescriptors(writer, [file, stream.fd]);
    this.#passing.close(file);
    if (outcome !== "sent") return false;
    Atomics.add(target, IN_TRANSIT, 1);
    this.#deps.loop.closeLater(stream.handOff());
    return true;
  }

  onReady(): void {
    if (this.#reader !== undefined) this.#receive(this.#reader, RECEIVES_PER_EVENT_MAX);
  }

  #receive(reader: number, countMax: number): void {
    const { loop, onClient } = this.#deps;
    for (let count = 0; count < countMax; count++) {
      const received = this.#passing.receiveDescriptors(reader);
      if (typeof received === "string") return;
      Atomics.sub(this.#cellsOf(this.#index), IN_TRANSIT, 1);
      const [file, fd] = received.fds;
      if (file !== undefined) loop.closeLater(file);
      // The kernel closes the descriptors that exceed the process's limit.
      if (file === undefined || fd === undefined) continue;
      const text = Buffer.from(readMemoryFile(file)).toString();
      const { listenAddress, peer, helloBase64 } = JSON.parse(text) as Message;
      const stream = new TcpStream(loop, fd, IGNORE, peer, false);
      onClient({ stream, listenAddress, hello: Buffer.from(helloBase64, "base64") });
    }
  }

  #cellsOf(thread: number): Int32Array {
    return this.#cells.subarray(thread * CELLS, (thread + 1) * CELLS);
  }
}

const loadOf = (cells: Int32Array): number =>
  Atomics.load(cells, OPEN) + Atomics.load(cells, IN_TRANSIT);
