// Implements agent/base/net/datagrams.ts in memory, in virtual time. A test can drop, delay and
// duplicate datagrams. Encryption is real.
import type {
  AppCall,
  CapturedDatagram,
  DatagramEvents,
  DatagramNetwork,
  FormerPort,
  RemoteSocket,
  ReplySender,
} from "#agent/base/net/datagrams.ts";
import type { OriginalDestination, Scratch, Stream } from "#agent/base/net/net.ts";
import type { SharedFile } from "#agent/base/shared-file.ts";
import { DATAGRAM_CRYPTO } from "#agent/os/udp/datagram-crypto.ts";
import type { VirtualClock } from "#test/support/base/virtual-clock.ts";

const POISON = 0xdb;
const ARENA_BYTES = 2 * 65_536;

interface Sent {
  /** `ADDRESS:PORT>ADDRESS:PORT` */
  readonly path: string;
  readonly bytes: Uint8Array;
}

/** The link that joins all hosts of a test. */
export class MemoryCable {
  readonly clock: VirtualClock;
  readonly sockets = new Map<string, DatagramEvents>();
  /** The sockets that have called sharePort(). */
  readonly shared = new WeakSet<DatagramEvents>();
  /** Every datagram sent between hosts or to an app, in order. */
  readonly sent: Sent[] = [];
  /**
   * Decides each datagram's fate: false drops it, and a number delays it by that many milliseconds.
   */
  fate: (sent: Sent) => boolean | number = () => true;
  /** The longest unfragmented payload, as the kernels report it. */
  pathBytes = 1_472;
  nextPort = 40_000;

  constructor(clock: VirtualClock) {
    this.clock = clock;
  }

  send(sent: Sent): void {
    this.sent.push(sent);
    const fate = this.fate(sent);
    if (fate === false) return;
    this.clock.after(fate === true ? 1 : fate, () => this.deliver(sent));
  }

  /** Delivers a datagram at once. Tests use it to inject or replay one. */
  deliver({ path, bytes }: Sent): void {
    const events = this.sockets.get(path);
    if (events === undefined) return;
    const copy = bytes.slice();
    events.onDatagram(copy, 0, copy.length, 0);
    copy.fill(POISON);
  }
}

export class MemoryDatagrams implements DatagramNetwork {
  readonly scratch: Scratch = { bytes: new Uint8Array(ARENA_BYTES), start: 0, end: 65_536 };
  /** Replies sent to local programs, as `FROM TEXT`. */
  readonly replies: string[] = [];
  crypto = DATAGRAM_CRYPTO;
  readonly loopbackMtu = { hasUnread: false, isLimited: () => false, limit: () => false };
  readonly pathTo = () => ({ pathBytes: () => 0 });
  readonly #cable: MemoryCable;
  readonly #address: string;

  constructor(cable: MemoryCable, address: string) {
    this.#cable = cable;
    this.#address = address;
  }

  connect(
    address: string,
    port: number,
    events: DatagramEvents,
    formerPort?: FormerPort,
  ): RemoteSocket | string {
    const call = { address, port, from: this.#address, fromPort: undefined, formerPort };
    return this.callApp({ ...call, needsFormerPort: true }, events);
  }

  callApp(
    { address, port, from, fromPort = 0, formerPort, needsFormerPort }: AppCall,
    events: DatagramEvents,
  ): RemoteSocket | string {
    const holder = this.#cable.sockets.get(`${address}:${port}>${from}:${formerPort?.port}`);
    const isTaken =
      holder !== undefined && !(formerPort?.isShared && this.#cable.shared.has(holder));
    if (isTaken && needsFormerPort) return "EADDRINUSE";
    return this.#open(
      isTaken ? 0 : (formerPort?.port ?? fromPort),
      `${address}:${port}`,
      events,
      from,
    );
  }

  connectAlongside(
    stream: Stream,
    ports: { readonly from: number | undefined; readonly to: number },
    events: DatagramEvents,
  ): RemoteSocket {
    return this.#open(ports.from ?? 0, `${stream.peerAddress}:${ports.to}`, events);
  }

  #open(
    requestedPort: number,
    peer: string,
    events: DatagramEvents,
    address = this.#address,
  ): RemoteSocket {
    const cable = this.#cable;
    const localPort = requestedPort === 0 ? cable.nextPort++ : requestedPort;
    const here = `${address}:${localPort}`;
    cable.sockets.set(`${peer}>${here}`, events);
    return {
      localPort,
      pathBytes: () => cable.pathBytes,
      send: (bytes, start, end) => {
        cable.send({ path: `${here}>${peer}`, bytes: bytes.slice(start, end) });
        return true;
      },
      sharePort: () => void cable.shared.add(events),
      close: () => {
        if (cable.sockets.get(`${peer}>${here}`) === events)
          cable.sockets.delete(`${peer}>${here}`);
      },
    };
  }

  refuse(): void {}

  replySender(from: OriginalDestination): ReplySender {
    return {
      send: (bytes, start, end) => {
        const text = new TextDecoder().decode(bytes.subarray(start, end));
        this.replies.push(`${from.address}:${from.port} ${text}`);
        return true;
      },
    };
  }
}

export function memoryFlowFile(): SharedFile {
  const file = new Uint8Array(5 << 20);
  return {
    read: (into, offset) => into.set(file.subarray(offset, offset + into.length)),
    write: (bytes, offset) => file.set(bytes, offset),
  };
}

/** A datagram as the redirect would capture it from a program's socket. */
export function captured(
  from: OriginalDestination,
  to: OriginalDestination,
  text: string,
): CapturedDatagram {
  const bytes = new TextEncoder().encode(text);
  const flowKey = `${from.address}:${from.port}>${to.address}:${to.port}`;
  return { flowKey, from, to, bytes, start: 0, end: bytes.length, ipFields: 0 };
}
