// The data threads get a snapshot before the firewall does. In between, the redirect still takes the
// connections to a deleted Workload's ports, and the agent would reset them.
import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { PendingConnect } from "#agent/contracts/mesh/pending-connect.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";

/** True if the SYN must be dropped, so that its retransmission meets the new rules. */
export const isToRemovedPort = (
  { view, clientChanges }: ProxyContext,
  { to }: PendingConnect,
): boolean =>
  view !== undefined &&
  !isVirtual(to.address) &&
  clientChanges.ports.includes(to.port) &&
  view.tables.inboundAt(to.address, to.port) === undefined &&
  view.isOwnAddress(to.address) &&
  !view.snapshot.workloads.some(({ ports }) =>
    ports.some(({ appPort, protocol }) => appPort === to.port && protocol !== "udp"),
  );
