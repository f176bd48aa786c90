// Host-level health, in one shared slot per host. The gossip session writes it
// (agent/control/gossip/gossip-session.ts), and every balancer on every thread reads it. Gossip
// only marks a host down, and a successful connection of ours overrides that.
//
//   up --gossip--> down --our connection succeeds--> vouched --VOUCHED_MS later, unless gossip retracted it--> down
//   any --the host declines traffic (shutdown, or clock skew)--> leaving, which no success overrides
//   any --the host replies again--> up
import {
  HEALTH_GENERATION_SLOT,
  HOST_DOWN,
  HOST_LEAVING,
  HOST_VOUCHED,
  HOSTS_DOWN_SLOT,
  type Slots,
} from "#agent/base/slots.ts";
import type { Endpoint } from "#agent/policy/clusters.ts";

export function isDown(slots: Slots, { slots: { hostHealth } }: Endpoint): boolean {
  if (hostHealth === undefined) return false;
  const health = slots.read(hostHealth);
  return health === HOST_DOWN || health === HOST_LEAVING;
}

export const isLeaving = (slots: Slots, { slots: { hostHealth } }: Endpoint): boolean =>
  hostHealth !== undefined && slots.read(hostHealth) === HOST_LEAVING;

/** Records a successful connection to the endpoint. Costs one read while every host is up. */
export function vouchFor(slots: Slots, endpoint: Endpoint): void {
  if (slots.read(HOSTS_DOWN_SLOT) === 0) return;
  const { hostHealth } = endpoint.slots;
  if (hostHealth === undefined || slots.read(hostHealth) !== HOST_DOWN) return;
  if (slots.exchange(hostHealth, HOST_DOWN, HOST_VOUCHED) !== HOST_DOWN) return;
  slots.add(HEALTH_GENERATION_SLOT, 1);
}
