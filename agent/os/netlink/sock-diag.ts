// Requests that list the host's sockets by their state (sock_diag(7), linux/inet_diag.h). `states`
// has the bit 1 << TCP_LISTEN, and so on. Each response is a struct inet_diag_msg.
import { NLM_F_DUMP, NLM_F_REQUEST, NLMSG_HEADER_BYTES, writeHeader } from "./socket.ts";

const TCPDIAG_GETSOCK = 18;
const SOCK_DIAG_BY_FAMILY = 20;
const IPPROTO_UDP = 17;

/** Covers both address families in one walk of the kernel's table. It is a struct inet_diag_req. */
export function tcpDumpRequest(states: number): Uint8Array {
  const request = dumpRequest(TCPDIAG_GETSOCK, 60);
  request.writeUInt32LE(states, NLMSG_HEADER_BYTES + 52);
  return request;
}

/** A struct inet_diag_req_v2. */
export function udpDumpRequest(family: number, states: number): Uint8Array {
  const request = dumpRequest(SOCK_DIAG_BY_FAMILY, 56);
  request.set([family, IPPROTO_UDP], NLMSG_HEADER_BYTES);
  request.writeUInt32LE(states, NLMSG_HEADER_BYTES + 4);
  return request;
}

function dumpRequest(type: number, bodyBytes: number): Buffer {
  const request = Buffer.alloc(NLMSG_HEADER_BYTES + bodyBytes);
  writeHeader(request, 0, request.length, type, NLM_F_REQUEST | NLM_F_DUMP);
  return request;
}
