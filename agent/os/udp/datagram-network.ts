// Implements DatagramNetwork (agent/base/net/datagrams.ts) on real sockets.
import type {
  AppCall,
  AppSocket,
  DatagramEvents,
  DatagramNetwork,
  FormerPort,
  OnDatagramFrom,
  Path,
  RemoteSocket,
  ReplySender,
} from "#agent/base/net/datagrams.ts";
import type { OriginalDestination, Scratch, Stream } from "#agent/base/net/net.ts";
import { type Loop, SCRATCH_AT, SCRATCH_BYTES } from "#agent/os/loop/loop.ts";
import type { AppDials } from "#agent/os/tcp/transparent-dial.ts";
import { TlsStream } from "#agent/os/tls/tls-stream.ts";
import { DatagramBatch } from "./datagram-batch.ts";
import { DATAGRAM_CRYPTO } from "./datagram-crypto.ts";
import { OsLoopbackMtu } from "./loopback-mtu.ts";
import { RawSockets } from "./raw-sender.ts";
import { callApp } from "./udp-apps.ts";
import { PATH_CACHE_MS, UdpSocket } from "./udp-socket.ts";
import { openUnconnected } from "./unconnected-socket.ts";

export class OsDatagrams implements DatagramNetwork {
  readonly scratch: Scratch;
  readonly crypto = DATAGRAM_CRYPTO;
  readonly loopbackMtu: OsLoopbackMtu;
  readonly #loop: Loop;
  readonly #batch: DatagramBatch;
  readonly #replies: RawSockets;
  readonly #apps: AppDials;

  constructor(loop: Loop, apps: AppDials) {
    this.#loop = loop;
    this.#apps = apps;
    this.#batch = new DatagramBatch(loop);
    this.#replies = new RawSockets(loop);
    this.loopbackMtu = new OsLoopbackMtu(loop, this.#replies);
    // The last 64 KiB are reserved for copies of outgoing data.
    const end = SCRATCH_AT + SCRATCH_BYTES - 65_536 - 64;
    this.scratch = { bytes: loop.arena.bytes, start: SCRATCH_AT, end };
  }

  pathTo(address: string): Path {
    let bytes = 0;
    let expiresMs = 0;
    return {
      pathBytes: (bypassesCache = false) => {
        if (!bypassesCache && this.#loop.nowMs() < expiresMs) return bytes;
        expiresMs = this.#loop.nowMs() + PATH_CACHE_MS;
        bytes = this.loopbackMtu.bytesTo(address);
        return bytes;
      },
    };
  }

  connect(
    address: string,
    port: number,
    events: DatagramEvents,
    former?: FormerPort,
  ): RemoteSocket | string {
    const wildcard = address.includes(":") ? "::" : "0.0.0.0";
    const from = former && { address: wildcard, port: former.port };
    const path = { to: { address, port }, from, isExclusive: true, takesOver: former?.isShared };
    const socket = UdpSocket.open(this.#loop, this.#batch, path, events);
    if (typeof socket === "string") return socket;
    return Object.assign(socket, {
      openUnconnected: (onDatagram: OnDatagramFrom) => {
        socket.sharePort();
        const shared = { to: path.to, from: { address: wildcard, port: socket.localPort } };
        return openUnconnected(this.#loop, shared, onDatagram);
      },
    });
  }

  callApp(call: AppCall, events: DatagramEvents): AppSocket | string {
    return callApp(this.#loop, this.#batch, this.#apps, call, events);
  }

  connectAlongside(
    stream: Stream,
    ports: { readonly from: number | undefined; readonly to: number },
    events: DatagramEvents,
  ): RemoteSocket | string {
    const tls = meshStream(stream);
    const to = { address: tls.peerAddress, port: ports.to };
    // Each end accepts datagrams only from the other address of that connection.
    const from = { address: tls.localAddress, port: ports.from ?? 0 };
    return UdpSocket.open(this.#loop, this.#batch, { to, from, usesGro: true }, events);
  }

  replySender(from: OriginalDestination, to: OriginalDestination): ReplySender {
    return this.#replies.replySender(from, to);
  }

  refuse(port: OriginalDestination, client: OriginalDestination): void {
    this.#replies.refuse(port, client);
  }
}

function meshStream(stream: Stream): TlsStream {
  if (stream instanceof TlsStream) return stream;
  throw new Error("datagrams require a dedicated mesh connection");
}
