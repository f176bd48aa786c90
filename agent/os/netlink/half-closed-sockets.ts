// Lists this host's TCP sockets that have ended one direction or both, but are not done (sock_diag(7)).
import { AF_INET } from "#agent/os/sys/libc.ts";
import { type End, readEnd } from "./conntrack-socket.ts";
import { tcpDumpRequest } from "./sock-diag.ts";
import { NETLINK_SOCK_DIAG, NetlinkSocket, NLMSG_HEADER_BYTES } from "./socket.ts";

/** FIN_WAIT1, FIN_WAIT2, CLOSE_WAIT, LAST_ACK and CLOSING. */
const STATES = (1 << 4) | (1 << 5) | (1 << 8) | (1 << 9) | (1 << 11);
const REQUEST_BYTES = 128;
const RESPONSE_BYTES = 32_768;

export class HalfClosedSockets {
  readonly #socket = new NetlinkSocket({
    protocol: NETLINK_SOCK_DIAG,
    requestBytes: REQUEST_BYTES,
    responseBytes: RESPONSE_BYTES,
  });

  /** Lets other work run after every few hundred sockets. Only one listing may run at a time. */
  async list(visit: (own: End, peer: End) => void): Promise<void> {
    const socket = this.#socket;
    socket.send(tcpDumpRequest(STATES));
    const onMessage = (at: number): void => {
      const size = socket.bytes[at + NLMSG_HEADER_BYTES] === AF_INET ? 4 : 16;
      const id = socket.bytes.subarray(at + NLMSG_HEADER_BYTES + 4); // struct inet_diag_sockid
      const own = readEnd(id.subarray(4, 4 + size), id.subarray(0, 2));
      const peer = readEnd(id.subarray(20, 20 + size), id.subarray(2, 4));
      if (own !== undefined && peer !== undefined) visit(own, peer);
    };
    while (!socket.receiveDump(onMessage, 1)) await new Promise((resolve) => setImmediate(resolve));
  }
}
