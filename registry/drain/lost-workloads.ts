// Finds the live calls that fail if a host stops running some of its Workloads. It runs the check of
// a drain, and reads the host's record of calls for the clients that run nowhere else.

import { parseCallRecord } from "#agent/api/messages/call-record.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { queryHosts } from "#registry/push/host-queries.ts";
import { type CheckDeps, findAffectedClusters, findEmptied } from "./last-endpoints.ts";

const NAMES_MAX = 5;

/** Each Workload is `NAMESPACE/NAME`. Returns one line for each effect. */
export async function findBrokenCalls(
  current: Candidate,
  host: string,
  lost: readonly string[],
  core: CheckDeps,
): Promise<string[]> {
  // A host that is down serves and makes no calls.
  if (lost.length === 0 || core.members().some(({ name, isDown }) => name === host && isDown))
    return [];
  const hosts = current.state.hosts.map((one) =>
    one.name === host ? { ...one, drained: [...(one.drained ?? []), ...lost] } : one,
  );
  const [clusters, ofClients] = await Promise.all([
    findAffectedClusters(current, hosts, core, "before_drain"),
    findLastClients(current, host, lost, core),
  ]);
  const ofServices =
    clusters === undefined
      ? [`cannot predict: the check for last endpoints on ${host} exceeded its time limit`]
      : findEmptied(current, clusters, hosts).map(
          (title) => `fails the calls to ${title} (${host} has its last healthy endpoint)`,
        );
  return [...ofServices, ...ofClients];
}

async function findLastClients(
  { publication: { facts } }: Candidate,
  host: string,
  lost: readonly string[],
  core: CheckDeps,
): Promise<string[]> {
  const last = lost.filter((name) => facts.workloadNamed(name)?.hosts.size === 1);
  if (last.length === 0) return [];
  const reply = (await queryHosts(core, "calls", [{ host }])).replies.get(host);
  const { groups = [] } = parseCallRecord(reply?.ok ? reply.value : undefined) ?? {};
  return last.flatMap((name) => {
    const called = groups.flatMap(({ connection: { side, workload, service = "" } }) =>
      side === "outbound" && workload === name && facts.services.has(service) ? service : [],
    );
    if (called.length === 0) return [];
    return `fails the calls of ${name} to ${formatList([...new Set(called)], NAMES_MAX)} (${host} is its last host)`;
  });
}
