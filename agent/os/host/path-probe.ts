// Sends packets along a path within this host, and reports whether they arrive. The probe has both
// ends, so no other thread or program takes part. It needs no event loop.
import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import {
  addressBytes,
  readAddress,
  readPort,
  SOCKADDR_BYTES,
  writeSockaddr,
} from "#agent/os/loop/address.ts";
import { type Arena, mapArena } from "#agent/os/sys/ffi.ts";
import * as C from "#agent/os/sys/libc.ts";
import { APP_MARK, REPLY_MARK, SELF_TEST_MARK } from "#agent/os/sys/marks.ts";
import { ipv4Head, ipv6Head } from "#agent/os/udp/raw-sender.ts";

export type LocalPath =
  /** A program's query to the resolver `to`, and the agent's response. */
  | { readonly is: "dns"; readonly to: string }
  /** A program's connection to the virtual IP `to`, which the rules redirect to `listener`. */
  | { readonly is: "outbound"; readonly to: string; readonly listener: OriginalDestination }
  /** The agent's connection to an app at `to`, for a client at `from`. */
  | { readonly is: "app"; readonly from: string; readonly to: string };

const IPPROTO_UDP = 17;
const IPPROTO_RAW = 255;
const SO_NAME_LO = 0x6f6c;
const [LENGTH_AT, VALUE_AT, DATA_AT] = [32, 48, 64];
let memory: Arena | undefined;

export class PathProbe {
  readonly #libc = C.openLibc();
  readonly #arena: Arena;
  readonly #isIpv6: boolean;
  readonly #priority: number;
  readonly #descriptors: number[] = [];
  /** Undefined if the probe could not start, for example without a route or a free descriptor. */
  readonly #hasArrived: (() => boolean) | undefined;

  /** `priority` is the SO_PRIORITY of all packets. */
  constructor(path: LocalPath, priority: number) {
    memory ??= mapArena(256);
    this.#arena = memory;
    this.#isIpv6 = isIpv6Text(path.to);
    this.#priority = priority;
    this.#hasArrived = path.is === "dns" ? this.#query(path.to) : this.#dial(path);
  }

  /** True while a packet is missing. Loopback normally delivers it during the send. */
  isWaiting(): boolean {
    return this.#hasArrived?.() === false;
  }

  close(): void {
    for (const fd of this.#descriptors.splice(0).reverse()) this.#libc.close(fd);
  }

  #dial(path: Exclude<LocalPath, { is: "dns" }>): (() => boolean) | undefined {
    const [server, client] = [this.#open(C.SOCK_STREAM), this.#open(C.SOCK_STREAM)];
    const isApp = path.is === "app";
    const { address, port } = isApp ? { address: path.to, port: 0 } : path.listener;
    if (!isApp) this.#set(server, C.SOL_SOCKET, C.SO_REUSEPORT, 1);
    const isOpen =
      this.#set(client, C.SOL_SOCKET, C.SO_MARK, isApp ? APP_MARK : SELF_TEST_MARK) &&
      this.#set(client, C.SOL_SOCKET, C.SO_LINGER, 1, 0) &&
      (!isApp || path.from === path.to || this.#bindTransparent(client, path.from)) &&
      this.#call("bind", server, address, port) &&
      this.#libc.listen(server, 8) === 0;
    if (!isOpen) return undefined;
    this.#call("connect", client, path.to, this.#end("getsockname", server)?.port ?? 0);
    // Without a route or a free port, the socket stays unbound.
    if (this.#end("getsockname", client)?.port === 0) return undefined;
    return () => this.#end("getpeername", client) !== undefined;
  }

  #bindTransparent(fd: number, address: string): boolean {
    const isTransparent = this.#isIpv6
      ? this.#set(fd, C.SOL_IPV6, C.IPV6_TRANSPARENT, 1)
      : this.#set(fd, C.SOL_IP, C.IP_TRANSPARENT, 1);
    this.#set(fd, C.SOL_SOCKET, C.SO_BINDTODEVICE, SO_NAME_LO);
    return isTransparent && this.#call("bind", fd, address, 0);
  }

  /** Both datagrams are empty. A raw socket gets a copy of each that passes the firewall (raw(7)). */
  #query(resolver: string): (() => boolean) | undefined {
    const libc = this.#libc;
    const data = this.#arena.base + DATA_AT;
    const client = this.#open(C.SOCK_DGRAM);
    const server = this.#open(C.SOCK_RAW, IPPROTO_RAW);
    const isOpen =
      this.#set(client, C.SOL_SOCKET, C.SO_MARK, SELF_TEST_MARK) &&
      this.#set(server, C.SOL_SOCKET, C.SO_MARK, REPLY_MARK) &&
      this.#call("connect", client, resolver, 53);
    const from = isOpen ? this.#end("getsockname", client) : undefined;
    if (from === undefined) return undefined;
    const copies = this.#open(C.SOCK_RAW, IPPROTO_UDP);
    if (!this.#receiveOnly(copies, from.port)) return undefined;
    libc.send(client, data, 0, 0);
    let arrivals = 0;
    return () => {
      while (libc.recv(copies, data, 1, 0) >= 0)
        if (++arrivals === 1) this.#respond(server, resolver, from);
      return arrivals >= 2;
    };
  }

  #respond(fd: number, resolver: string, { address, port }: OriginalDestination): void {
    const { base, bytes } = this.#arena;
    const ends = [addressBytes(resolver), addressBytes(address)] as const;
    const ports = Uint8Array.of(0, 53, port >> 8, port & 255);
    const packet = Buffer.from((this.#isIpv6 ? ipv6Head : ipv4Head)(...ends, ports));
    packet.writeUInt16BE(8, packet.length - 4);
    if (this.#isIpv6) {
      packet.writeUInt16BE(8, 4);
      let sum = 8 + IPPROTO_UDP; // RFC 8200 8.1
      for (let at = 8; at < packet.length; at += 2) sum += packet.readUInt16BE(at);
      packet.writeUInt16BE(0xffff - (sum % 0xffff), packet.length - 2);
    }
    bytes.set(packet, DATA_AT);
    const length = writeSockaddr(bytes, 0, address, 0);
    this.#libc.sendto(fd, base + DATA_AT, packet.length, 0, base, length);
  }

  /** Filters a raw socket, so that only datagrams from or to `port` can fill its queue. */
  #receiveOnly(fd: number, port: number): boolean {
    const { base, words } = this.#arena;
    const udpAt = this.#isIpv6 ? 0 : 20;
    const program = [
      [0x28, udpAt],
      [0x15 | (2 << 16), port],
      [0x28, udpAt + 2],
      [0x15 | (1 << 24), port],
      [0x06, -1],
      [0x06, 0],
    ];
    words.set(program.flat(), DATA_AT >> 2);
    if (!this.#set(fd, C.SOL_SOCKET, C.SO_ATTACH_FILTER, program.length, 0, base + DATA_AT, 0))
      return false;
    while (this.#libc.recv(fd, base + DATA_AT, 1, 0) >= 0);
    return true;
  }

  /** After a failure, all calls on the result fail. */
  #open(type: number, protocol = 0): number {
    const family = this.#isIpv6 ? C.AF_INET6 : C.AF_INET;
    const fd = this.#libc.socket(family, type | C.SOCK_FLAGS, protocol);
    if (fd >= 0) this.#descriptors.push(fd);
    this.#set(fd, C.SOL_SOCKET, C.SO_PRIORITY, this.#priority);
    return fd;
  }

  #set(fd: number, level: number, option: number, ...value: readonly number[]): boolean {
    const { base, words } = this.#arena;
    words.set(value, VALUE_AT >> 2);
    return this.#libc.setsockopt(fd, level, option, base + VALUE_AT, 4 * value.length) === 0;
  }

  #call(name: "bind" | "connect", fd: number, address: string, port: number): boolean {
    const { base, bytes } = this.#arena;
    return this.#libc[name](fd, base, writeSockaddr(bytes, 0, address, port)) === 0;
  }

  #end(name: "getsockname" | "getpeername", fd: number): OriginalDestination | undefined {
    const { base, bytes, words } = this.#arena;
    words[LENGTH_AT >> 2] = SOCKADDR_BYTES;
    if (this.#libc[name](fd, base, base + LENGTH_AT) !== 0) return undefined;
    return { address: readAddress(bytes, 0), port: readPort(bytes, 0) };
  }
}
