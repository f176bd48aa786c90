// Finds the floating addresses that this host has, while clients expect a replica there
// (docs/design/sources.md).
import { allEndpointsOf } from "#agent/policy/clusters.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { OpenedSnapshot, PART_KEYS } from "./snapshot-parts.ts";

/**
 * Returns those of the host's `addresses` at which a local workload's port belongs to another host's
 * Workload with the same service or identity. Calls that arrive here fail their handshake.
 */
export function contestedAddresses(
  snapshot: Snapshot,
  addresses: readonly string[],
): readonly string[] {
  const own = snapshot.workloads.flatMap((workload) =>
    workload.ports.map((port) => ({ workload, port })),
  );
  const opened = new OpenedSnapshot(snapshot);
  for (const address of addresses)
    for (const { port } of own) opened.open(PART_KEYS.endpoint(address, port.appPort));
  const { clusters, endpoints, host } = opened.snapshot;
  const contested = clusters.flatMap((cluster) =>
    allEndpointsOf(cluster).flatMap((index) => {
      const endpoint = endpoints[index];
      if (endpoint?.otherAddresses === undefined || endpoint.host === host.name) return [];
      const isReplica = own.some(
        ({ workload, port }) =>
          port.appPort === endpoint.port &&
          (port.protocol === "udp") === (endpoint.isUdp === true) &&
          workload.name !== endpoint.workload &&
          (workload.identity === endpoint.mesh?.identity ||
            port.services.some(({ service }) => service === cluster.service)),
      );
      const { otherAddresses, conflictAddresses = [] } = endpoint;
      return isReplica
        ? otherAddresses.filter((address) => !conflictAddresses.includes(address))
        : [];
    }),
  );
  return addresses.filter((address) => contested.includes(address));
}
