// Finds the addresses for the sets of closed-containers.ts.
import type { ContainerBridge } from "#agent/os/host/container-bridges.ts";
import { closesContainers } from "#agent/policy/authz/closes-containers.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { ContainerNames } from "#agent/policy/lookup/container-networks.ts";
import { networkNamesOf } from "#agent/policy/lookup/process-selectors.ts";
import type { ContainerAddresses } from "#agent/redirect/guard/rules/closed-containers.ts";
import { isCidr } from "#agent/redirect/plan/input.ts";

/** The names that Docker and podman give their bridges. They report every container there. */
const RUNTIME_BRIDGE = /^(docker\d+|br-[0-9a-f]{12}|(cni-)?podman\d+)$/;

/**
 * A workload that selects a network closes all of it. A container that is selected by name may
 * start at any address of its runtime, so those stay closed until they are reported.
 */
export function closedAddresses(
  workloads: readonly LocalWorkload[],
  containers: ContainerNames["containers"],
  bridges: readonly Pick<ContainerBridge, "name" | "networks">[],
): ContainerAddresses {
  const closing = workloads.filter(closesContainers);
  const names = new Set(closing.flatMap(networkNamesOf));
  const named = containers.filter(([name]) => names.has(name));
  const closed = valid([
    ...closing.flatMap(({ selector }) => (selector.is === "network" ? selector.network : [])),
    ...named.map(([, address]) => address),
  ]);
  if (!closing.some(({ selector }) => selector.is === "container"))
    return { closed, doubtful: [], open: [] };
  const ofRuntimes = bridges.filter(({ name }) => RUNTIME_BRIDGE.test(name));
  const doubtful = valid(ofRuntimes.flatMap(({ networks = [] }) => networks));
  return { closed, doubtful, open: valid(containers.map(([, address]) => address)) };
}

const valid = (addresses: readonly string[]): string[] => addresses.filter(isCidr).sort();
