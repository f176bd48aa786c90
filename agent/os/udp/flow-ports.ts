// Chooses the source port at which an app sees another host's UDP flow. The guard diverts this
// host's new datagrams to that address and port, because they may be the app's replies
// (agent/redirect/guard/rules/udp-replies.ts). The ports therefore lie above Linux's default
// ip_local_port_range, from which the other host's programs get theirs.
import type { Clock } from "#agent/base/clock.ts";

export const FLOW_PORTS = { first: 61_000, count: 4_536 } as const;
const ATTEMPTS_MAX = 16;
/** A further address clears the table. */
const ADDRESSES_MAX = 4_096;

/** By address. The ports are used in turn, so the next one has been free for the longest time. */
const nextOffsets = new Map<string, number>();

/**
 * `open` returns a socket or an errno's name. If too many ports are in use, it gets port 0, so that
 * the kernel chooses.
 */
export function withFlowPort<T>(
  clock: Pick<Clock, "nowMs">,
  address: string,
  open: (port: number) => T | string,
): T | string {
  // Other threads and processes begin elsewhere.
  let offset = nextOffsets.get(address) ?? Math.floor(clock.nowMs() * 1_000) % FLOW_PORTS.count;
  if (nextOffsets.size >= ADDRESSES_MAX) nextOffsets.clear();
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    const opened = open(FLOW_PORTS.first + offset);
    offset = (offset + 1) % FLOW_PORTS.count;
    nextOffsets.set(address, offset);
    if (opened !== "EADDRINUSE") return opened;
  }
  return open(0);
}
