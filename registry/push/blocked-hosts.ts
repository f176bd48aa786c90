// Joins the agents' reports of mesh ports that they cannot reach into problems. Pure.

import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { HostStatus } from "#agent/api/operator/operator-api.ts";
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { formatList } from "#agent/base/format/list-format.ts";

const LISTED_MAX = 3;

export interface BlockedPath {
  readonly from: string;
  readonly to: string;
  readonly error: string;
}

/** A host without a session is down or disconnected, which is a problem of its own. */
export function blockedPaths(hosts: readonly HostStatus[]): BlockedPath[] {
  const connected = hosts.filter(({ isConnected }) => isConnected);
  const names = new Set(connected.map(({ name }) => name));
  return connected.flatMap(({ name: from, warnings = [] }) =>
    warnings
      .flatMap(({ peers = [] }) => peers)
      .flatMap(({ host: to, error }) => (names.has(to) ? { from, to, error } : [])),
  );
}

export const describeInbound = (
  paths: readonly BlockedPath[],
): Pick<MeshProblem, "message" | "hint"> => ({
  message: `its agent runs, but its mesh port, TCP ${MESH_PORT}, is unreachable from ${listOf(paths, "from")}`,
  hint: `open TCP ${MESH_PORT} to this host, in both hosts' firewalls and between them`,
});

const listOf = (paths: readonly BlockedPath[], end: "from" | "to"): string =>
  formatList(paths.map((path) => `${path[end]} (${path.error})`).sort(), LISTED_MAX);

/** The place of a path is the end that has more blocked paths, or else its destination. */
export function blockedHosts(
  all: readonly BlockedPath[],
): Map<MeshProblem, readonly BlockedPath[]> {
  const [outbound, inbound] = [
    Map.groupBy(all, ({ from }) => from),
    Map.groupBy(all, ({ to }) => to),
  ];
  const isOutbound = ({ from, to }: BlockedPath): boolean =>
    (outbound.get(from)?.length ?? 0) > (inbound.get(to)?.length ?? 0);
  const groups = Map.groupBy(all, (path) =>
    isOutbound(path) ? `from ${path.from}` : `to ${path.to}`,
  );
  return new Map(
    [...groups].map(([key, paths]) => {
      const [end, host] = key.split(" ");
      const texts =
        end === "to"
          ? describeInbound(paths)
          : {
              message: `it cannot reach the mesh port, TCP ${MESH_PORT}, of ${listOf(paths, "to")}`,
              hint: `open TCP ${MESH_PORT} from this host, in its firewall and in the network's`,
            };
      return [
        { severity: "error", code: "host_unreachable", place: `host ${host}`, ...texts },
        paths,
      ];
    }),
  );
}
