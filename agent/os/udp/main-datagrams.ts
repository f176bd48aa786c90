// A UDP socket on the main thread. Bun's own does for a datagram half of what its node:dgram does; Deno has the latter alone.
import { isBun } from "../sys/runtime.ts";

export interface MainDatagrams {
  /** Throws what the kernel says: no route, or an ICMP error of an earlier one. */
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

/** For node:dgram it is `ipv6Only`; Bun's types leave it out. */
const IPV6_ONLY = 8;

/** Takes datagrams at `address` and `port`; rejects with the kernel's `code`. An ICMP refusal of something that was sent ends nothing. */
export async function openMainDatagrams(
  { address, port }: { readonly address: string; readonly port: number },
  onDatagram: OnDatagram,
): Promise<MainDatagrams> {
  if (!isBun) return await openByNode(address, port, onDatagram);
  const { udpSocket } = (globalThis as unknown as { Bun: BunUdp }).Bun;
  return await udpSocket({
    ...{ hostname: address, port, binaryType: "uint8array" },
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
