// Lets the host's own firewall decide on a packet that a client would have sent without the mesh
// (docs/design/policies.md). A packet to a local address would arrive on loopback, which firewalls
// accept. But Linux delivers its copy of a multicast packet on the outgoing device, and with a TTL
// of 0 the original never leaves (RFC 1112 6.1):
//
//   output rules     see a packet to the client's gossip port, which every member may send
//   prerouting       sees one from the client to all hosts, at the app's port
//   input rules      see the client's packet
//   the raw socket   receives it if it has passed them, at a port that no app has
//
// The packet carries its later addresses and ports, and the guard copies them into place
// (agent/redirect/guard/rules/firewall-probes.ts). Needs CAP_NET_RAW and CAP_NET_ADMIN.

import { isIpv6Text } from "#agent/base/net/ip-text.ts";
import type {
  ClientPath,
  FirewallProbe,
  HostFirewall,
} from "#agent/contracts/hosts/firewall-probe.ts";
import { addressBytes, writeSockaddr } from "#agent/os/loop/address.ts";
import { ARGUMENTS_AT } from "#agent/os/loop/loop.ts";
import { NftSocket } from "#agent/os/netlink/nft-socket.ts";
import { deviceTowards, type RouteMemory } from "#agent/os/netlink/route.ts";
import * as C from "#agent/os/sys/libc.ts";
import { FIREWALL_PROBE, REWRITTEN_PORT } from "#agent/os/sys/marks.ts";
import { ipv4Head, ipv6Head } from "#agent/os/udp/raw-sender.ts";
import { filtersPublishedPorts } from "./docker-user.ts";

const IPPROTO_TCP = 6;
const IPPROTO_UDP = 17;
const SYN = 0x02;
const IP_HDRINCL = 3;
const IPV6_HDRINCL = 36;
const SO_BINDTOIFINDEX = 62;
const LOOPBACK_DEVICE = 1;
const NONCE_BYTES = 8;
const [TO_AT, VALUE_AT, PACKET_AT] = [ARGUMENTS_AT, ARGUMENTS_AT + 32, ARGUMENTS_AT + 64];
const RECEIVED_MAX = 256;
/** With receive packet steering, delivery takes some microseconds. */
const DELIVERY_MS = 2;

export function hostFirewall(memory: RouteMemory, gossipPort: number): HostFirewall {
  const nft = new NftSocket();
  const chain = { family: "inet", table: "ironmesh_guard", name: FIREWALL_PROBE.chain } as const;
  return {
    probe: (path) => new RawFirewallProbe(memory, path, gossipPort),
    canProbe: () => nft.hasChain(chain),
  };
}

class RawFirewallProbe implements FirewallProbe {
  readonly #memory: RouteMemory;
  readonly #group: string;
  readonly #packet: Buffer;
  readonly #fd: number;
  #hasPassed: boolean;

  constructor(memory: RouteMemory, path: ClientPath, gossipPort: number) {
    const isIpv6 = isIpv6Text(path.from);
    const device = deviceTowards(memory, path.from);
    this.#memory = memory;
    this.#group = FIREWALL_PROBE.group[isIpv6 ? "ip6" : "ip"];
    // The host's output rules apply to its own programs.
    const isLocal = device === LOOPBACK_DEVICE;
    const isBlocked = !isLocal && path.isForwarded === true && filtersPublishedPorts(isIpv6);
    this.#hasPassed = isLocal || (path.isDirect === true && !isBlocked);
    const isPossible =
      !this.#hasPassed && !isBlocked && device > 0 && isIpv6 === isIpv6Text(path.address);
    this.#packet = isPossible ? packetOf(path, gossipPort) : Buffer.alloc(0);
    this.#fd = isPossible ? this.#open(isIpv6, path.isUdp, device) : -1;
  }

  send(isExpected = false): void {
    if (this.#fd < 0) return;
    const { base, bytes } = this.#memory.arena;
    bytes.set(this.#packet, PACKET_AT);
    const toBytes = writeSockaddr(bytes, TO_AT, this.#group, 0);
    const { length } = this.#packet;
    this.#memory.libc.sendto(this.#fd, base + PACKET_AT, length, 0, base + TO_AT, toBytes);
    const untilMs = performance.now() + DELIVERY_MS;
    while (isExpected && !this.hasPassed() && performance.now() < untilMs);
  }

  /** The socket also receives other packets for all hosts. */
  hasPassed(): boolean {
    const { libc, arena } = this.#memory;
    const nonce = this.#packet.subarray(-NONCE_BYTES);
    // A raw IPv6 socket gets no IP header.
    const portAt = isIpv6Text(this.#group) ? 2 : 22;
    while (!this.#hasPassed && this.#fd >= 0) {
      const count = libc.recv(this.#fd, arena.base + PACKET_AT, RECEIVED_MAX, C.MSG_DONTWAIT);
      if (count < 0) break;
      const packet = Buffer.from(arena.buffer, PACKET_AT, count);
      this.#hasPassed =
        nonce.equals(packet.subarray(-NONCE_BYTES)) &&
        packet.readUInt16BE(portAt) === REWRITTEN_PORT;
    }
    return this.#hasPassed;
  }

  close(): void {
    if (this.#fd >= 0) this.#memory.libc.close(this.#fd);
  }

  #open(isIpv6: boolean, isUdp: boolean | undefined, device: number): number {
    const { libc, arena } = this.#memory;
    const family = isIpv6 ? C.AF_INET6 : C.AF_INET;
    const fd = libc.socket(family, C.SOCK_RAW | C.SOCK_FLAGS, isUdp ? IPPROTO_UDP : IPPROTO_TCP);
    const set = (level: number, option: number, value: number): void => {
      arena.words[VALUE_AT >> 2] = value;
      libc.setsockopt(fd, level, option, arena.base + VALUE_AT, 4);
    };
    if (isIpv6) set(C.SOL_IPV6, IPV6_HDRINCL, 1);
    else set(C.SOL_IP, IP_HDRINCL, 1);
    set(C.SOL_SOCKET, C.SO_PRIORITY, FIREWALL_PROBE.priority);
    set(C.SOL_SOCKET, SO_BINDTOIFINDEX, device);
    libc.bind(fd, arena.base + TO_AT, writeSockaddr(arena.bytes, TO_AT, this.#group, 0));
    return fd;
  }
}

/**
 * The IP header, 20 bytes of TCP or UDP, the real addresses and ports, and a nonce. The
 * kernel verifies no transport checksum of a packet that never left.
 */
function packetOf({ from, address, port, isUdp }: ClientPath, gossipPort: number): Buffer {
  const isIpv6 = isIpv6Text(from);
  const [client, own, ipBytes] = [addressBytes(from), addressBytes(address), isIpv6 ? 40 : 20];
  const nonce = crypto.getRandomValues(new Uint8Array(NONCE_BYTES));
  // Linux gives programs few such source ports, and a peer cannot know the conntrack entry.
  const ports = Uint8Array.of(0xf0 | (nonce[0] ?? 0), nonce[1] ?? 0, gossipPort >> 8, gossipPort);
  const head = (isIpv6 ? ipv6Head : ipv4Head)(own, client, ports);
  const real = [client, own, ports.subarray(0, 2), Uint8Array.of(port >> 8, port)];
  const packet = Buffer.concat([head, new Uint8Array(12), ...real, nonce]);
  packet[isIpv6 ? 7 : 8] = 0; // TTL
  if (isIpv6) packet.writeUInt16BE(packet.length - ipBytes, 4);
  if (isUdp) packet.writeUInt16BE(packet.length - ipBytes, ipBytes + 4);
  else {
    packet[isIpv6 ? 6 : 9] = IPPROTO_TCP;
    packet.set([0x50, SYN, 0xff, 0xff], ipBytes + 12);
  }
  return packet;
}
