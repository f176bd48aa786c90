// Finds agents and servers that cannot enforce a change (version skew). The operator can upgrade
// them. An admin can force the change instead, but only where the result fails closed.

import { newFieldsIn } from "#agent/api/new-fields.ts";
import { readWorkload, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { LARGE_MESHES, SMALL_MESH_UNITS_MAX, UNITS_MAX } from "#agent/api/session/deltas.ts";
import type { Problem } from "#agent/base/result.ts";
import { mapInSlices } from "#agent/io/slices.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import { asSentToAgents } from "#registry/model/selected-hosts.ts";
import type { Hub } from "#registry/push/hub.ts";
import { hostListText, type RemoteCapabilities } from "#registry/push/mesh-sessions.ts";

const FAIL_CLOSED = "they deny more than the resource specifies until they are upgraded";
const UNCHECKED =
  "Its agents were not checked: one that cannot enforce this change denies more traffic";

export interface Fleet {
  readonly hub: Hub;
  readonly remote: RemoteCapabilities | undefined;
}

const named = (hosts: readonly string[]): string => hostListText([...new Set(hosts)].sort());

/**
 * Returns errors. With `isForced` it returns warnings instead, which state how those hosts will
 * behave. A server that did not respond causes only a warning, so that changes work in a failover.
 */
export async function versionSkewProblems(
  documents: readonly ResourceDocument[],
  fleet: Fleet,
  isForced: boolean,
): Promise<Problem[]> {
  const ofDocuments = await mapInSlices(documents, (document) => {
    const problem = (path: string, reason: string, severity: Problem["severity"]): Problem => ({
      document: titleOf(document),
      path,
      reason,
      severity,
    });
    const unsafe = [...unguardedPorts(document, fleet), ...olderServers(document, fleet)];
    if (unsafe.length > 0) return unsafe.map(([path, reason]) => problem(path, reason, "error"));
    return olderAgents(asSentToAgents(document), fleet).map(([path, reason]) =>
      isForced
        ? problem(path, `${reason}: ${FAIL_CLOSED}`, "warning")
        : problem(path, reason, "error"),
    );
  });
  const problems = ofDocuments.flat();
  for (const sentence of documents.length === 0 ? [] : (fleet.remote?.missing ?? []))
    problems.push({ path: "", reason: `${sentence} ${UNCHECKED}`, severity: "warning" });
  return problems;
}

/** The error if the mesh grows beyond the units that its agents and servers accept. */
export function sizeProblems(before: number, after: number, { hub, remote }: Fleet): Problem[] {
  const refuse = (max: number, advice = ""): Problem[] => {
    const reason = `the mesh would have more than ${max} resources, services and endpoint lists${advice}`;
    return [{ path: "", reason, severity: "error" }];
  };
  if (after > UNITS_MAX) return refuse(UNITS_MAX);
  if (after <= Math.max(before, SMALL_MESH_UNITS_MAX)) return [];
  const older = [
    ...hub.hostsThatCannotRun(LARGE_MESHES),
    ...(remote?.capabilities.without(LARGE_MESHES) ?? []),
    ...(remote?.olderServers ?? []).map(({ url }) => url),
  ];
  return older.length === 0 ? [] : refuse(SMALL_MESH_UNITS_MAX, `: upgrade ${named(older)} first`);
}

type Finding = readonly [path: string, reason: string];

function olderAgents(document: ResourceDocument, { hub, remote }: Fleet): Finding[] {
  if (document.kind === "Delegation") return []; // no agent receives it, or anything new from it
  const kind = `${document.apiVersion}/${document.kind}`;
  const without = [...hub.hostsThatCannotRun(kind), ...(remote?.capabilities.without(kind) ?? [])];
  const unable = Map.groupBy(
    [...hub.hostsThatCannotEnforce(document), ...(remote?.capabilities.unableTo(document) ?? [])],
    ([path]) => path,
  );
  const findings = [...unable].map(([path, found]): Finding => {
    const hosts = named(found.flatMap(([, some]) => some));
    return [path, `cannot be enforced by the agents of ${hosts}`];
  });
  if (without.length === 0) return findings;
  return [["kind", `the agents of ${named(without)} do not support ${kind}`], ...findings];
}

/**
 * A Workload has no safe form for its own hosts: an agent cannot guard a port that an unknown field
 * declares. So this also covers a host that is disconnected or refused, by its last announcement.
 */
function unguardedPorts(document: ResourceDocument, { hub, remote }: Fleet): Finding[] {
  if (document.kind !== "Workload") return [];
  const { hosts, hostSelector } = readWorkload(document);
  const runsOn = (host: string): boolean =>
    hosts.includes(host) ||
    (hostSelector !== undefined &&
      labelsMatch(hostSelector.matchLabels, hub.recordOf(host)?.labels ?? {}));
  const gaps = (known: Hub["capabilities"] | undefined, isCurrent: (host: string) => boolean) =>
    [
      ["kind", known?.without(`${document.apiVersion}/${document.kind}`) ?? []] as const,
      ...(known?.unableTo(asSentToAgents(document)) ?? []),
    ].flatMap(([path, some]) =>
      some.filter((host) => isCurrent(host) && runsOn(host)).map((host) => ({ path, host })),
    );
  const found = [
    ...gaps(hub.capabilities, (host) => hub.hasSession(host) || !remote?.capabilities.has(host)),
    ...gaps(remote?.capabilities, () => true),
  ];
  return [...Map.groupBy(found, ({ path }) => path)].map(([path, some]) => [
    path,
    `cannot be enforced by the agents of ${named(some.map(({ host }) => host))}, which could leave its ports unprotected: upgrade or remove those hosts`,
  ]);
}

/** An older server would refuse the store (registry/store/requirements.ts). */
function olderServers(document: ResourceDocument, { remote }: Fleet): Finding[] {
  return (remote?.olderServers ?? []).flatMap(({ url, release }) =>
    newFieldsIn(document).map(
      (path): Finding => [
        path,
        `is unknown to the config server ${url}, which runs ${release}: upgrade it first`,
      ],
    ),
  );
}
