// Checks whether the kernel routes an address to this host itself (rtnetlink(7), RTM_GETROUTE).
// This covers secondary addresses of lo, manually added local ranges and addresses added a moment
// ago.
import { writeSockaddr } from "#agent/os/loop/address.ts";
import { ARGUMENTS_AT, type Loop } from "#agent/os/loop/loop.ts";
import { AF_INET, AF_INET6 } from "#agent/os/sys/libc.ts";
import {
  NETLINK_ROUTE,
  NLM_F_REQUEST,
  NLMSG_HEADER_BYTES,
  requestOnce,
  typeAt,
  writeHeader,
} from "./socket.ts";

const RTM_NEWROUTE = 24;
const RTM_GETROUTE = 26;
const RTA_DST = 1;
const RTA_MARK = 16;
const RTN_LOCAL = 2;
/** struct nlmsghdr, followed by struct rtmsg. */
const MESSAGE_BYTES = 28;
/** Offset of rtm_type in a response. */
const TYPE_AT = NLMSG_HEADER_BYTES + 7;

const REQUEST_AT = ARGUMENTS_AT + 1_024;
const SOCKADDR_AT = ARGUMENTS_AT + 1_152;
const RESPONSE_AT = ARGUMENTS_AT + 2_048;
const RESPONSE_BYTES = 1_024;

/**
 * Also false if there is no route at all. `mark` is the fwmark of the lookup. Costs four system
 * calls, and throws if no netlink socket can be opened.
 */
export function isLocalAddress(loop: Loop, address: string, mark = 0): boolean {
  const length = writeRequest(loop, address, mark);
  if (length === 0) return false;
  const { libc, arena } = loop;
  const count = requestOnce(libc, NETLINK_ROUTE, {
    request: loop.at(REQUEST_AT),
    requestBytes: length,
    response: loop.at(RESPONSE_AT),
    responseBytes: RESPONSE_BYTES,
  });
  if (count === undefined)
    throw new Error(
      "cannot open a netlink socket: check the agent's limits, and that its unit allows AF_NETLINK",
    );
  if (count < MESSAGE_BYTES) return false;
  return (
    typeAt(arena.bytes, RESPONSE_AT) === RTM_NEWROUTE &&
    arena.bytes[RESPONSE_AT + TYPE_AT] === RTN_LOCAL
  );
}

/** Returns the request's length, or 0 if the text is not an IP address. */
function writeRequest(loop: Loop, address: string, mark: number): number {
  const { bytes, words } = loop.arena;
  const sockaddrBytes = writeSockaddr(bytes, SOCKADDR_AT, address, 0);
  if (sockaddrBytes === 0) return 0;
  const isIpv6 = address.includes(":");
  const [from, size] = isIpv6 ? [SOCKADDR_AT + 8, 16] : [SOCKADDR_AT + 4, 4];
  const length = MESSAGE_BYTES + 4 + size + 8;
  const word = REQUEST_AT >> 2;
  words.fill(0, word, word + MESSAGE_BYTES / 4);
  writeHeader(bytes, REQUEST_AT, length, RTM_GETROUTE, NLM_F_REQUEST);
  bytes[REQUEST_AT + NLMSG_HEADER_BYTES] = isIpv6 ? AF_INET6 : AF_INET;
  bytes[REQUEST_AT + NLMSG_HEADER_BYTES + 1] = size * 8;
  words[word + MESSAGE_BYTES / 4] = (4 + size) | (RTA_DST << 16);
  bytes.copyWithin(REQUEST_AT + MESSAGE_BYTES + 4, from, from + size);
  const markAt = word + (MESSAGE_BYTES + 4 + size) / 4;
  words[markAt] = 8 | (RTA_MARK << 16);
  words[markAt + 1] = mark;
  return length;
}
