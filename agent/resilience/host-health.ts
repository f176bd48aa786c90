// Whether a host takes traffic at all: one shared slot a host, written by the gossip session (agent/control/gossip/gossip-session.ts), read by
// every balancer of every thread. Gossip only ever lowers it; a connection of ours that succeeds outweighs that.
//
//   up --gossip--> down --a success of ours--> vouched --VOUCHED_MS later, unless gossip took it back--> down
//   any --the host asks for no traffic itself (it ends, or its clock is wrong)--> leaving, which no success outweighs
//   any --the host answers again--> up
import {
  HEALTH_GENERATION_SLOT,
  HOST_DOWN,
  HOST_LEAVING,
  HOST_VOUCHED,
  HOSTS_DOWN_SLOT,
  type Slots,
} from "../base/slots.ts";
import type { Endpoint } from "../policy/clusters.ts";

export function isDown(slots: Slots, { slots: { hostHealth } }: Endpoint): boolean {
  if (hostHealth === undefined) return false;
  const health = slots.read(hostHealth);
  return health === HOST_DOWN || health === HOST_LEAVING;
}

/** A connection to the endpoint succeeded. One read as long as every host is up. */
export function vouchFor(slots: Slots, endpoint: Endpoint): void {
  if (slots.read(HOSTS_DOWN_SLOT) === 0) return;
  const { hostHealth } = endpoint.slots;
  if (hostHealth === undefined || slots.read(hostHealth) !== HOST_DOWN) return;
  if (slots.exchange(hostHealth, HOST_DOWN, HOST_VOUCHED) !== HOST_DOWN) return;
  slots.add(HEALTH_GENERATION_SLOT, 1);
}
