// What a member of the pool needs of the network; agent/os/udp/gossip-socket.ts has it.
import type { MemberAddress } from "./roster.ts";

export interface GossipNet {
  /** May be lost. */
  send(to: MemberAddress, datagram: Uint8Array): void;
  /** One question, one answer, on a connection of its own; undefined: none came. */
  request(
    to: MemberAddress,
    payload: Uint8Array,
    onResponse: (bytes: Uint8Array | undefined) => void,
  ): void;
}
