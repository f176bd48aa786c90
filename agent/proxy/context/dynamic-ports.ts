// Finds the workloads that may listen on a dynamic port (docs/design/redirect.md).
import { isVirtual } from "#agent/base/net/ip-text.ts";
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { isInRanges } from "#agent/base/net/port-ranges.ts";
import type { DynamicPeer } from "#agent/policy/snapshot.ts";
import type { MeshView } from "./mesh-view.ts";
import type { ProxyContext } from "./proxy-context.ts";

/** True for an undeclared port of this host within the `dynamicPorts` of some workload. */
export const isInOwnRanges = (view: MeshView, { address, port }: OriginalDestination): boolean =>
  isInRanges(view.tables.dynamicRanges, port) &&
  !isVirtual(address) &&
  view.tables.inboundAt(address, port) === undefined &&
  view.isOwnAddress(address);

/** Returns `NAMESPACE/NAME` of the local workload that has a dynamic port there now. */
export function dynamicOwnerAt(
  { view, deps, clientChanges }: ProxyContext,
  to: OriginalDestination,
): string | undefined {
  if (view === undefined || !isInOwnRanges(view, to)) return undefined;
  const uid = deps.listenerUidAt(to);
  if (uid === undefined) return undefined;
  const name = clientChanges.rules.find((rule) => rule.uid === uid)?.workload;
  return name !== undefined && view.tables.dynamicInbound(name, to.port) ? name : undefined;
}

/** The workloads of another host that may listen there. Undefined: none, or the port is declared. */
export function dynamicPeersAt(
  view: MeshView,
  to: OriginalDestination,
): readonly DynamicPeer[] | undefined {
  const { tables } = view;
  const { address, port } = to;
  const peers = tables.dynamicPeers.get(address)?.filter(({ ranges }) => isInRanges(ranges, port));
  if (peers === undefined || peers.length === 0 || view.isOwnAddress(address)) return undefined;
  // A cluster can report a pod at any address, so only the endpoints of agents count.
  const isDeclared =
    tables.serviceAt(address, port) !== undefined ||
    tables.endpointsAt(address, port).some((index) => {
      const { mesh, host } = view.snapshot.endpoints[index] ?? {};
      return mesh !== undefined && host !== undefined;
    });
  return isDeclared ? undefined : peers;
}
