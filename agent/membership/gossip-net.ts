// The network interface of a gossip member, implemented by agent/os/udp/gossip-socket.ts.
import type { MemberAddress } from "./roster.ts";

export interface GossipNet {
  /** The datagram may be lost. */
  send(to: MemberAddress, datagram: Uint8Array): void;
  /** One request and one response on a new connection. The response is undefined on failure. */
  request(
    to: MemberAddress,
    payload: Uint8Array,
    onResponse: (bytes: Uint8Array | undefined) => void,
  ): void;
}
