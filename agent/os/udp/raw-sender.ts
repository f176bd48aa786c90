// Sends UDP to local programs from an arbitrary source, over raw sockets (raw(7), IP_HDRINCL;
// ipv6(7), IPV6_HDRINCL). The source may be a virtual IP, another host's address, or the app's own
// address and port, which no UDP socket of ours could bind. Needs CAP_NET_RAW. These packets never
// leave the host, because their destination is a local program's source address.
import { type IpFields, type ReplySender, tosOf, ttlOf } from "#agent/base/net/datagrams.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { writeSockaddr } from "#agent/os/loop/address.ts";
import { type Loop, SCRATCH_AT, SCRATCH_BYTES } from "#agent/os/loop/loop.ts";
import { setOption } from "#agent/os/loop/socket.ts";
import {
  AF_INET,
  AF_INET6,
  SO_MARK,
  SO_PRIORITY,
  SOCK_FLAGS,
  SOCK_RAW,
  SOL_IPV6,
  SOL_SOCKET,
} from "#agent/os/sys/libc.ts";
import { REPLY_MARK, REPLY_PRIORITY } from "#agent/os/sys/marks.ts";
import { EMSGSIZE, setSendBuffer } from "./udp-socket.ts";

const IPPROTO_RAW = 255;
const IPPROTO_UDP = 17;
const IPPROTO_ICMP = 1;
const IPPROTO_ICMPV6 = 58;
const ICMP_BYTES = 8;
const IPV6_HDRINCL = 36;
const IPV4_BYTES = 20;
const IPV6_BYTES = 40;
const UDP_BYTES = 8;
const TTL = 64;
const IPPROTO_FRAGMENT = 44;
const FRAGMENT_HEADER_BYTES = 8;
/** With its headers, a fragment fits IPv6's minimum MTU (RFC 8200 5). A multiple of 8. */
const FRAGMENT_BYTES = 1_232;
/** Space for one packet at the end of the scratch region, preceded by its destination sockaddr. */
const PACKET_AT = SCRATCH_AT + SCRATCH_BYTES - 65_536;
const TO_AT = PACKET_AT - 64;

export class RawSockets {
  readonly #loop: Loop;
  #ipv4: number | undefined;
  #ipv6: number | undefined;

  constructor(loop: Loop) {
    this.#loop = loop;
  }

  /** Sends "port unreachable" from `port`, for a datagram that `client` sent there. */
  refuse(port: OriginalDestination, client: OriginalDestination): void {
    this.#sender(port, client).sendUnreachable();
  }

  /** The same for "fragmentation needed" (RFC 1191 4). IPv4 only. */
  reportMtu(port: OriginalDestination, client: OriginalDestination, mtu: number): void {
    this.#sender(port, client).sendUnreachable(mtu);
  }

  replySender(from: OriginalDestination, to: OriginalDestination): ReplySender {
    return this.#sender(from, to);
  }

  #sender(from: OriginalDestination, to: OriginalDestination): RawSender {
    const isIpv6 = to.address.includes(":");
    const fd = isIpv6 ? this.#forIpv6() : this.#forIpv4();
    return new RawSender(this.#loop, fd, from, to);
  }

  #forIpv4(): number {
    this.#ipv4 ??= this.#open(AF_INET);
    return this.#ipv4;
  }
  #forIpv6(): number {
    this.#ipv6 ??= this.#open(AF_INET6);
    return this.#ipv6;
  }

  #open(family: number): number {
    const fd = this.#loop.libc.socket(family, SOCK_RAW | SOCK_FLAGS, IPPROTO_RAW);
    if (fd < 0) return fd; // each send() then fails, and is counted
    if (family === AF_INET6) setOption(this.#loop, fd, SOL_IPV6, IPV6_HDRINCL, 1);
    setOption(this.#loop, fd, SOL_SOCKET, SO_MARK, REPLY_MARK);
    setOption(this.#loop, fd, SOL_SOCKET, SO_PRIORITY, REPLY_PRIORITY);
    setSendBuffer(this.#loop, fd);
    this.#loop.hold(fd); // so that it is closed if this thread dies
    return fd;
  }
}

class RawSender implements ReplySender {
  readonly #loop: Loop;
  readonly #fd: number;
  /** The destination sockaddr. `#head` has the packet's headers, without lengths and checksum. */
  readonly #to: Uint8Array;
  readonly #head: Uint8Array;
  readonly #isIpv6: boolean;
  readonly #halves: Uint16Array;

  constructor(loop: Loop, fd: number, from: OriginalDestination, to: OriginalDestination) {
    const { bytes, buffer } = loop.arena;
    this.#loop = loop;
    this.#fd = fd;
    this.#isIpv6 = to.address.includes(":");
    this.#halves = new Uint16Array(buffer);
    const length = writeSockaddr(bytes, TO_AT, to.address, 0);
    this.#to = bytes.slice(TO_AT, TO_AT + length);
    const [at, count] = this.#isIpv6 ? [8, 16] : [4, 4];
    const target = this.#to.slice(at, at + count);
    writeSockaddr(bytes, TO_AT, from.address, 0);
    const source = bytes.slice(TO_AT + at, TO_AT + at + count);
    const ports = Uint8Array.of(from.port >> 8, from.port & 255, to.port >> 8, to.port & 255);
    this.#head = this.#isIpv6 ? ipv6Head(source, target, ports) : ipv4Head(source, target, ports);
  }

  send(bytes: Uint8Array, start: number, end: number, ipFields: IpFields = 0): boolean {
    const { arena } = this.#loop;
    const head = this.#head.length;
    const datagramBytes = UDP_BYTES + end - start;
    const packetBytes = head + end - start;
    if (packetBytes > 65_535 || this.#fd < 0) return false;
    const to = arena.bytes;
    to.set(this.#head, PACKET_AT);
    if (bytes === to) to.copyWithin(PACKET_AT + head, start, end);
    else to.set(bytes.subarray(start, end), PACKET_AT + head);
    writeU16(to, PACKET_AT + head - 4, datagramBytes);
    if (this.#isIpv6) {
      writeU16(to, PACKET_AT + 4, datagramBytes);
      writeU16(to, PACKET_AT, 0x6000 | (tosOf(ipFields) << 4));
      to[PACKET_AT + 7] = ttlOf(ipFields) || TTL;
      this.#writeChecksum(datagramBytes);
    } else {
      to[PACKET_AT + 1] = tosOf(ipFields);
      to[PACKET_AT + 8] = ttlOf(ipFields) || TTL;
    }
    if (this.#sendPacket(packetBytes)) return true;
    return this.#loop.errno() === EMSGSIZE && this.#sendFragments(datagramBytes);
  }

  /**
   * The kernel does not fragment for a raw socket, and a container's bridge has a lower MTU than
   * loopback. RFC 791 3.2 and RFC 8200 4.5. Each header overwrites bytes that were already sent.
   */
  #sendFragments(datagramBytes: number): boolean {
    const { bytes } = this.#loop.arena;
    const datagramAt = PACKET_AT + this.#head.length - UDP_BYTES;
    const ipHeader = bytes.slice(PACKET_AT, datagramAt);
    const headerBytes = ipHeader.length + (this.#isIpv6 ? FRAGMENT_HEADER_BYTES : 0);
    const id = crypto.getRandomValues(new Uint8Array(this.#isIpv6 ? 4 : 2));
    // The kernel would replace an id of 0 in each fragment.
    if (id.every((byte) => byte === 0)) id[0] = 1;
    for (let offset = 0; offset < datagramBytes; offset += FRAGMENT_BYTES) {
      const length = Math.min(FRAGMENT_BYTES, datagramBytes - offset);
      const more = offset + length < datagramBytes ? 1 : 0;
      const at = datagramAt + offset - headerBytes;
      bytes.set(ipHeader, at);
      if (this.#isIpv6) {
        writeU16(bytes, at + 4, FRAGMENT_HEADER_BYTES + length);
        bytes[at + 6] = IPPROTO_FRAGMENT;
        writeU16(bytes, at + IPV6_BYTES, IPPROTO_UDP << 8);
        writeU16(bytes, at + IPV6_BYTES + 2, offset | more);
        bytes.set(id, at + IPV6_BYTES + 4);
      } else {
        bytes.set(id, at + 4);
        writeU16(bytes, at + 6, (more << 13) | (offset >> 3));
      }
      if (!this.#sendPacket(headerBytes + length, at)) return false;
    }
    return true;
  }

  /**
   * RFC 792 and RFC 4443 3.1. It quotes the headers of an empty datagram in the opposite direction,
   * by which the kernel finds the socket.
   */
  sendUnreachable(mtu?: number): void {
    const { bytes } = this.#loop.arena;
    const head = this.#head;
    const ipBytes = head.length - UDP_BYTES;
    const icmpAt = PACKET_AT + ipBytes;
    const quoteAt = icmpAt + ICMP_BYTES;
    const icmpBytes = ICMP_BYTES + head.length;
    const swap = (at: number, count: number): void => {
      bytes.set(head.subarray(at + count, at + 2 * count), quoteAt + at);
      bytes.set(head.subarray(at, at + count), quoteAt + at + count);
    };
    bytes.set(head, PACKET_AT);
    bytes.fill(0, icmpAt, quoteAt);
    bytes.set(head, quoteAt);
    swap(ipBytes, 2);
    writeU16(bytes, quoteAt + ipBytes + 4, UDP_BYTES);
    let sum = 0;
    if (this.#isIpv6) {
      swap(8, 16);
      writeU16(bytes, quoteAt + 4, UDP_BYTES);
      writeU16(bytes, PACKET_AT + 4, icmpBytes);
      bytes[PACKET_AT + 6] = IPPROTO_ICMPV6;
      bytes.set([1, 4], icmpAt);
      sum = swapped(icmpBytes) + swapped(IPPROTO_ICMPV6) + sumOf(this.#halves, PACKET_AT + 8, 32);
    } else {
      swap(12, 4);
      writeU16(bytes, quoteAt + 2, head.length);
      bytes[PACKET_AT + 9] = IPPROTO_ICMP;
      bytes.set([3, mtu === undefined ? 3 : 4], icmpAt);
      writeU16(bytes, quoteAt - 2, mtu ?? 0);
    }
    this.#halves[(icmpAt + 2) >> 1] = checksumOf(sum + sumOf(this.#halves, icmpAt, icmpBytes));
    this.#sendPacket(ipBytes + icmpBytes);
  }

  #sendPacket(packetBytes: number, packetAt = PACKET_AT): boolean {
    const { libc, arena } = this.#loop;
    arena.bytes.set(this.#to, TO_AT);
    const at = (offset: number): number => this.#loop.at(offset);
    return libc.sendto(this.#fd, at(packetAt), packetBytes, 0, at(TO_AT), this.#to.length) >= 0;
  }

  /**
   * Writes the IPv6 UDP checksum over addresses, length, protocol and datagram (RFC 8200 8.1).
   * Summing in host byte order gives the byte-swapped result. IPv4 needs no checksum (RFC 768), and
   * nothing is corrupted within a host.
   */
  #writeChecksum(datagramBytes: number): void {
    const { bytes } = this.#loop.arena;
    const first = PACKET_AT + IPV6_BYTES;
    bytes[first + datagramBytes] = 0; // pads an odd length
    let sum = swapped(datagramBytes) + swapped(IPPROTO_UDP);
    sum += sumOf(this.#halves, PACKET_AT + 8, 32);
    sum += sumOf(this.#halves, first, datagramBytes + (datagramBytes & 1));
    this.#halves[(first + 6) >> 1] = checksumOf(sum);
  }
}

/** RFC 1071. */
function checksumOf(total: number): number {
  let sum = total;
  while (sum > 0xffff) sum = (sum & 0xffff) + Math.floor(sum / 0x1_0000);
  return ~sum & 0xffff || 0xffff;
}

const swapped = (half: number): number => ((half & 255) << 8) | (half >> 8);

function sumOf(halves: Uint16Array, at: number, bytes: number): number {
  let sum = 0;
  for (let i = at >> 1; i < (at + bytes) >> 1; i++) sum += halves[i] as number;
  return sum;
}

function writeU16(bytes: Uint8Array, at: number, value: number): void {
  bytes[at] = value >> 8;
  bytes[at + 1] = value & 255;
}

/** RFC 791; the kernel fills in length and checksum. */
export function ipv4Head(source: Uint8Array, target: Uint8Array, ports: Uint8Array): Uint8Array {
  const head = new Uint8Array(IPV4_BYTES + UDP_BYTES);
  head[0] = 0x45;
  head[8] = TTL;
  head[9] = IPPROTO_UDP;
  head.set(source, 12);
  head.set(target, 16);
  head.set(ports, IPV4_BYTES);
  return head;
}

/** RFC 8200 3. */
export function ipv6Head(source: Uint8Array, target: Uint8Array, ports: Uint8Array): Uint8Array {
  const head = new Uint8Array(IPV6_BYTES + UDP_BYTES);
  head[0] = 0x60;
  head[6] = IPPROTO_UDP;
  head[7] = TTL;
  head.set(source, 8);
  head.set(target, 24);
  head.set(ports, IPV6_BYTES);
  return head;
}
