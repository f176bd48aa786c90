// A UDP socket on the main thread. Bun's native socket costs half as much per datagram as its
// node:dgram; Deno has only node:dgram.
import { isBun } from "#agent/os/sys/runtime.ts";

export interface MainDatagrams {
  /** Throws the kernel's error: no route, or an ICMP error for an earlier datagram. */
  send(bytes: Uint8Array, port: number, address: string): void;
  close(): void;
}

type OnDatagram = (bytes: Uint8Array, address: string) => void;

interface BunSocket {
  send(bytes: Uint8Array, port: number, address: string): boolean;
  close(): void;
}
interface BunUdp {
  udpSocket(options: object): Promise<BunSocket>;
}

/** The equivalent of node:dgram's `ipv6Only`. Bun's types omit it. */
const IPV6_ONLY = 8;

/**
 * Binds `address` and `port`, or rejects with the kernel's error `code`. ICMP errors for sent
 * datagrams do not close the socket.
 */
export async function openMainDatagrams(
  { address, port }: { readonly address: string; readonly port: number },
  onDatagram: OnDatagram,
): Promise<MainDatagrams> {
  if (!isBun) return await openByNode(address, port, onDatagram);
  const { udpSocket } = (globalThis as unknown as { Bun: BunUdp }).Bun;
  return await udpSocket({
    hostname: address,
    port,
    binaryType: "uint8array",
    ...(address.includes(":") ? { flags: IPV6_ONLY } : {}),
    socket: {
      data: (_socket: unknown, bytes: Uint8Array, _port: number, from: string) =>
        onDatagram(bytes, from),
      error() {},
    },
  });
}

async function openByNode(
  address: string,
  port: number,
  onDatagram: OnDatagram,
): Promise<MainDatagrams> {
  const { createSocket } = process.getBuiltinModule("node:dgram");
  const isIpv6 = address.includes(":");
  const socket = createSocket(isIpv6 ? { type: "udp6", ipv6Only: true } : { type: "udp4" });
  socket.on("message", (bytes: Uint8Array, from) => onDatagram(bytes, from.address));
  await new Promise<void>((resolve, reject) => {
    socket.once("error", reject);
    socket.bind({ port, address, exclusive: true }, () => {
      socket.off("error", reject);
      resolve();
    });
  });
  socket.on("error", () => undefined);
  return {
    send: (bytes, to, host) => socket.send(bytes, to, host, () => undefined),
    close: () => socket.close(),
  };
}
