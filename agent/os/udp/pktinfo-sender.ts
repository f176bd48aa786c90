// Sends UDP replies from the socket that received the request, with an explicit source address
// (ip(7) IP_PKTINFO, ipv6(7) IPV6_PKTINFO). The socket listens on all addresses, but a client
// accepts replies only from the one that it sent to.
import type { IpFields, ReplySender } from "#agent/base/net/datagrams.ts";
import { ARGUMENTS_AT, type Loop, SCRATCH_AT, SCRATCH_BYTES } from "#agent/os/loop/loop.ts";
import { AF_INET6, SOL_IP, SOL_IPV6 } from "#agent/os/sys/libc.ts";
import { writeIpFields } from "./control-messages.ts";

const IP_PKTINFO = 8;
const IPV6_PKTINFO = 50;
/** struct msghdr (sendmsg(2)), its one iovec, the client's sockaddr and the control messages. */
const MESSAGE_AT = ARGUMENTS_AT + 2_560;
const VECTOR_AT = MESSAGE_AT + 64;
const NAME_AT = VECTOR_AT + 16;
const CONTROL_AT = NAME_AT + 32;
const DATA_AT = CONTROL_AT + 16;
const COPY_AT = SCRATCH_AT + SCRATCH_BYTES - 65_536;
/**
 * struct in_pktinfo: interface, source address, and an unused address. struct in6_pktinfo: address,
 * interface.
 */
const IPV4_INFO = { level: SOL_IP, type: IP_PKTINFO, bytes: 12, at: 4 };
const IPV6_INFO = { level: SOL_IPV6, type: IPV6_PKTINFO, bytes: 20, at: 0 };

export interface ReplySocket {
  readonly fd: number;
  /** If false, the fd number may already belong to another socket. */
  readonly isOpen: boolean;
}

export class PktinfoSender implements ReplySender {
  readonly #loop: Loop;
  readonly #socket: ReplySocket;
  readonly #client: Uint8Array;
  readonly #own: Uint8Array;

  /** `client` and `local` are sockaddrs of the same family. */
  constructor(loop: Loop, socket: ReplySocket, client: Uint8Array, local: Uint8Array) {
    const isIpv6 = client[0] === AF_INET6;
    this.#loop = loop;
    this.#socket = socket;
    this.#client = client.slice(0, isIpv6 ? 28 : 16);
    this.#own = isIpv6 ? local.slice(8, 24) : local.slice(4, 8);
  }

  send(bytes: Uint8Array, start: number, end: number, ipFields: IpFields = 0): boolean {
    if (!this.#socket.isOpen) return false;
    const { libc, arena } = this.#loop;
    const { words } = arena;
    const isHere = bytes === arena.bytes;
    if (!isHere) arena.bytes.set(bytes.subarray(start, end), COPY_AT);
    const { level, type, bytes: infoBytes, at } = this.#own.length === 4 ? IPV4_INFO : IPV6_INFO;
    // Pointers and sizes are 64 bits; the arena lies below 4 GB.
    words.fill(0, MESSAGE_AT >> 2, (DATA_AT + 24) >> 2);
    words[MESSAGE_AT >> 2] = this.#loop.at(NAME_AT);
    words[(MESSAGE_AT + 8) >> 2] = this.#client.length;
    words[(MESSAGE_AT + 16) >> 2] = this.#loop.at(VECTOR_AT);
    words[(MESSAGE_AT + 24) >> 2] = 1;
    words[(MESSAGE_AT + 32) >> 2] = this.#loop.at(CONTROL_AT);
    const fieldsAt = DATA_AT + ((infoBytes + 7) & ~7);
    const controlEnd = writeIpFields(this.#loop, fieldsAt, level === SOL_IPV6, ipFields);
    words[(MESSAGE_AT + 40) >> 2] = controlEnd - CONTROL_AT;
    words[VECTOR_AT >> 2] = this.#loop.at(isHere ? start : COPY_AT);
    words[(VECTOR_AT + 8) >> 2] = end - start;
    words[CONTROL_AT >> 2] = 16 + infoBytes;
    words[(CONTROL_AT + 8) >> 2] = level;
    words[(CONTROL_AT + 12) >> 2] = type;
    arena.bytes.set(this.#client, NAME_AT);
    arena.bytes.set(this.#own, DATA_AT + at);
    return libc.sendmsg(this.#socket.fd, this.#loop.at(MESSAGE_AT), 0) >= 0;
  }
}
