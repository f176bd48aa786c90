// Checks the programs that call mesh services: whether their connections can be redirected, and are
// attributed to the right workload.

import { isVirtual } from "#agent/base/net/ip-text.ts";
import { addressesOf } from "#agent/policy/clusters.ts";
import { agentOf, type Facts } from "#cli/check/facts.ts";
import { type Finding, findingsFor } from "#cli/host/finding.ts";

const { warning } = findingsFor("workloads");
const ALLOWED = "127.0.0.0/8 ::1/128 240.240.0.0/16 2001:2::/48";

export function checkCallers(facts: Facts): readonly Finding[] {
  const { callers, options } = facts;
  const snapshot = agentOf(facts)?.snapshot;
  if (snapshot === undefined || options.redirect === "none") return [];
  const ofMesh = new Set(
    snapshot.endpoints.flatMap((endpoint) =>
      addressesOf(endpoint, snapshot.host).map((address) => `${address} ${endpoint.port}`),
    ),
  );
  const isOfMesh = (address: string, port: number): boolean =>
    isVirtual(address) || ofMesh.has(`${address} ${port}`);
  const ownSlices = new Set(
    snapshot.workloads.flatMap(({ selector }) => (selector.is === "slice" ? selector.slice : [])),
  );
  return [
    ...callers.confined.map((unit) =>
      warning(
        "confined",
        `${unit} may not connect to the local agent (IPAddressDeny=), so its calls to mesh services hang`,
        `systemctl set-property ${unit} IPAddressAllow="${ALLOWED}"`,
      ),
    ),
    ...callers.rootCalls
      .filter(({ address, port }) => isOfMesh(address, port))
      .filter(({ slices }) => !slices.some((slice) => ownSlices.has(slice)))
      .map(({ address, port, process: { name, pid, uid } }) =>
        warning(
          "opened-as-root",
          `${name} (pid ${pid}) runs as uid ${uid} and calls ${address}:${port} through a socket that root opened: policies see root, not a Workload of uid ${uid}`,
          "name its slice in the Workload (`process: { slice: NAME.slice }`), write `Slice=NAME.slice` into its unit, enable the slice and restart the unit: /usr/share/doc/ironmesh/docs/tasks/workloads.md",
        ),
      ),
  ];
}
