// Joins the findings of all edges into incidents, each with one cause (docs/design/telemetry.md). Pure.
//
// Each finding has at most one parent, which explains it. The findings without a parent are causes.
// Causes at the same service, at the same client or after the same change are one incident.

import {
  AFFECTED_MAX,
  type AffectedEdge,
  type MeshProblem,
  type ProblemEdge,
} from "#agent/api/operator/mesh-problem.ts";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import { addTo } from "#agent/base/add-to.ts";
import { interleave } from "#agent/base/interleave.ts";
import { type Edge, INGRESS, isAnonymous } from "#registry/traffic/edge-graph.ts";
import { hasSuccess } from "#registry/traffic/edge-outcomes.ts";
import { MINUTE_MS } from "#registry/traffic/edge-record.ts";
import type { Finding } from "./edge-findings.ts";
import { changedResourceOf } from "./recent-changes.ts";

/** A problem that began much later than a dependency's has another cause. A quiet edge shows its problem late. */
const CAUSE_EARLIER_MS_MAX = 5 * MINUTE_MS;
const CAUSE_LATER_MS_MAX = 30_000;
/** A dependency must account for this share of a caller's problem. Quantiles do not add up, so it is low. */
const EXPLAINED_SHARE = 0.2;
/** Bounds the work for a node with many findings. */
const CANDIDATES_MAX = 16;
const DEPTH_MAX = 32;
/** Requests that hang behind a dependency are a problem without any timeout, from these values on. */
const HANGING = { requests: 3, slots: 3 };

export type DatedFinding = Finding & { readonly sinceMs: number };

export interface Incident {
  readonly problem: MeshProblem & { readonly sinceMs: number };
  /** The id of the node at fault. Undefined: a change has reached several. */
  readonly node: string | undefined;
  /** The findings that nothing else explains. */
  readonly causes: readonly DatedFinding[];
  /** The causes first. */
  readonly findings: readonly DatedFinding[];
}

/** The ids of the nodes with a success in the last slot. */
export interface Succeeding {
  readonly sources: ReadonlySet<string>;
  readonly destinations: ReadonlySet<string>;
}

/** Newest first, and interleaved by namespace, because the list may be truncated. */
export function findIncidents(all: readonly DatedFinding[], succeeding: Succeeding): Incident[] {
  const findings = all.toSorted(byWeight);
  const parents = findParents(findings);
  const members = findings.flatMap((finding) => {
    const severity = finding.severity ?? hangingSeverity(finding, parents.get(finding));
    return severity === undefined ? [] : { severity, path: pathToCause(finding, parents) };
  });
  const subjects = findSubjects(new Set(members.map(({ path }) => path[0])), succeeding);
  const groups = Map.groupBy(members, ({ path }) => subjects.get(path[0])?.key);
  const incidents = [...groups.values()].flatMap((group) => {
    const paths = group.map(({ path }) => path);
    // The cause that explains the most findings describes the incident.
    const causes = [...Map.groupBy(paths, (path) => path[0])]
      .map(([cause, own]) => ({ cause, count: new Set(own.flat()).size }))
      .sort((a, b) => b.count - a.count || byWeight(a.cause, b.cause))
      .map(({ cause }) => cause);
    const subject = causes[0] && subjects.get(causes[0]);
    const severity = group.some((one) => one.severity === "error") ? "error" : "warning";
    const ordered = [...new Set([...causes, ...interleave(paths)])];
    return subject ? { ...incidentAt(subject, severity, ordered), causes, subject } : [];
  });
  incidents.sort((a, b) => b.problem.sinceMs - a.problem.sinceMs);
  return interleave(Map.groupBy(incidents, ({ subject }) => subject.node?.namespace).values());
}

const WEIGHTS = { error: 2, warning: 1, none: 0 };
const weightOf = ({ severity, cause }: Finding): number =>
  cause === "stopped" ? -1 : WEIGHTS[severity ?? "none"];
const byWeight = (a: Finding, b: Finding): number =>
  weightOf(b) - weightOf(a) ||
  a.cause.localeCompare(b.cause) ||
  b.size - a.size ||
  (a.edge.id < b.edge.id ? -1 : 1);

/** The graph draws a client as its first service, so a workload with several needs its name too. */
const keysOf = (node: Edge["source"], workloads: ReadonlySet<string>): string[] =>
  isAnonymous(node)
    ? []
    : [node.id, ...[...workloads].filter((one) => !one.endsWith(`/${UNKNOWN}`))];
const clientKeys = ({ edge }: Finding) => keysOf(edge.source, edge.clients);
const serverKeys = ({ edge }: Finding) => keysOf(edge.destination, edge.servers);

/** `findings` is sorted, the most likely cause first. */
function findParents(findings: readonly DatedFinding[]): Map<DatedFinding, DatedFinding> {
  const [outbound, inbound] = [clientKeys, serverKeys].map((keys) => {
    const index = new Map<string, DatedFinding[]>();
    for (const finding of findings) for (const key of keys(finding)) addTo(index, key, finding);
    return (key: string) => index.get(key)?.slice(0, CANDIDATES_MAX) ?? [];
  }) as [(key: string) => DatedFinding[], (key: string) => DatedFinding[]];
  const parents = new Map<DatedFinding, DatedFinding>();
  for (const finding of findings) {
    const isStopped = finding.cause === "stopped";
    const candidates = isStopped
      ? [inbound, outbound].flatMap((index) => clientKeys(finding).flatMap(index))
      : serverKeys(finding).flatMap(outbound);
    const parent = candidates.find(
      (other) =>
        other !== finding &&
        finding.sinceMs - other.sinceMs <= CAUSE_EARLIER_MS_MAX &&
        other.sinceMs - finding.sinceMs <= CAUSE_LATER_MS_MAX &&
        (isStopped ? hasStoppedCalls(other, finding) : explains(other, finding)),
    );
    if (parent !== undefined) parents.set(finding, parent);
  }
  return parents;
}

/** Whether a finding on an edge from a service explains one on an edge to it. */
function explains(deeper: Finding, caller: Finding): boolean {
  const isRefusal = ({ cause }: Finding) => cause === "denied" || cause === "rejected";
  const isAtGateway = caller.edge.source === INGRESS;
  if (isAtGateway ? deeper.edge.protocol !== caller.edge.protocol : caller.isUnreachable)
    return false;
  if (deeper.cause === "stopped") return isOnlyChanged(deeper, caller);
  if (isRefusal(caller) && !isRefusal(deeper)) return false;
  const isDelay = ({ cause }: Finding) => cause === "slow" || cause === "waiting";
  if (isDelay(caller) && isRefusal(deeper)) return false;
  // A few failed dials can starve a pool, and a few waiting connections can fill it.
  const isComparable =
    isDelay(deeper) || isDelay(caller)
      ? deeper.cause === "slow" && caller.cause === "slow"
      : deeper.edge.protocol === "http" && deeper.cause !== "unanswered";
  return !isComparable || deeper.size >= EXPLAINED_SHARE * caller.size;
}

/** A service stops calling when it gets no requests, is down, or waits for another dependency. */
function hasStoppedCalls(other: Finding, stopped: Finding): boolean {
  const isSibling = other.edge.source.id === stopped.edge.source.id;
  return !(isSibling && other.cause === "stopped") && !isOnlyChanged(stopped, other);
}

const isOnlyChanged = (one: Finding, other: Finding): boolean =>
  one.change !== undefined && other.change === undefined;

/** Long polls wait, and so do blocking reads. More of them than usual on two edges in a row are a hang. */
function hangingSeverity(finding: Finding, parent: Finding | undefined): Finding["severity"] {
  const isHanging =
    finding.cause === "waiting" &&
    finding.edge.protocol === "http" &&
    finding.size >= HANGING.requests &&
    parent?.cause === "waiting" &&
    (parent.edge.protocol === "tcp" || !hasSuccess(parent.edge.sum)) &&
    Math.min(finding.slots, parent.slots) >= HANGING.slots;
  if (!isHanging) return undefined;
  return hasSuccess(finding.edge.sum) ? "warning" : "error";
}

type Path = [cause: DatedFinding, ...DatedFinding[]];

/** All members of a cycle choose the same one as its cause. */
function pathToCause(finding: DatedFinding, parents: Map<DatedFinding, DatedFinding>): Path {
  const path: Path = [finding];
  for (let parent = parents.get(finding); parent && path.length < DEPTH_MAX; ) {
    const at = path.indexOf(parent);
    if (at >= 0) {
      const [first = parent] = path.slice(0, at + 1).sort(byWeight);
      return path.slice(path.indexOf(first)) as Path;
    }
    path.unshift(parent);
    parent = parents.get(parent);
  }
  return path;
}

interface Subject {
  readonly key: string;
  readonly place: string;
  readonly node: Edge["source"] | undefined;
}

function findSubjects(causes: ReadonlySet<DatedFinding>, succeeding: Succeeding) {
  const mayBeClient = ({ edge, cause }: Finding): boolean =>
    !isAnonymous(edge.source) &&
    !succeeding.sources.has(edge.source.id) &&
    (cause === "stopped" || succeeding.destinations.has(edge.destination.id));
  const byClient = Map.groupBy([...causes].filter(mayBeClient), ({ edge }) => edge.source.id);
  const nodeOf = (finding: Finding): Edge["source"] => {
    const { source, destination } = finding.edge;
    if (finding.reason === "registry_only" && !isAnonymous(source)) return source;
    return mayBeClient(finding) && byClient.get(source.id)?.length !== 1 ? source : destination;
  };
  const changedNodes = new Map<string | undefined, Set<string>>();
  for (const finding of causes) {
    changedNodes.getOrInsert(finding.change, new Set()).add(nodeOf(finding).id);
  }
  const subjectOf = (finding: Finding): Subject => {
    const { change } = finding;
    if (change !== undefined && changedNodes.get(change)?.size !== 1)
      return { key: change, place: changedResourceOf(change), node: undefined };
    const node = nodeOf(finding);
    return { key: node.id, place: titleOf(node), node };
  };
  return new Map([...causes].map((finding) => [finding, subjectOf(finding)]));
}

function incidentAt(
  { place, node }: Subject,
  severity: MeshProblem["severity"],
  findings: readonly DatedFinding[],
): Omit<Incident, "causes"> {
  const [{ edge, code, reason, message, hint, sinceMs, change }, ...others] = findings as Path;
  const { source, destination } = edge;
  const from = source.id === node?.id && source !== destination ? "" : ` from ${titleOf(source)}`;
  const to = destination.id === node?.id ? "" : ` to ${titleOf(destination)}`;
  const problem = {
    ...{ severity, code, reason, place, sinceMs, change },
    message: `calls${from}${to}: ${message}`,
    hint: change ? `revert that change, which \`meshctl auth audit\` lists; or ${hint}` : hint,
    edge: idsOf(edge),
    ...affectedBy(others),
  };
  return { problem, node: node?.id, findings };
}

export function affectedBy(
  findings: readonly Finding[],
): Pick<MeshProblem, "affected" | "affectedOmitted"> {
  const affected = findings.slice(0, AFFECTED_MAX).map(
    ({ edge, message }): AffectedEdge => ({
      ...idsOf(edge),
      place: `${titleOf(edge.source)} → ${titleOf(edge.destination)} (${edge.protocol})`,
      message,
    }),
  );
  return { affected, affectedOmitted: findings.length - affected.length || undefined };
}

const idsOf = ({ id, source, destination }: Edge): ProblemEdge => ({
  id,
  source: source.id,
  destination: destination.id,
});

const titleOf = ({ kind, name, namespace }: Edge["source"]): string =>
  kind === "host" ? `host ${name}` : [namespace, name].filter(Boolean).join("/");
