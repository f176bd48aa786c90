// Decides whether a change may proceed beside the pending ones, or must wait for one of them. Pure.
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import type { ChangeScope } from "#agent/api/staging/stage-report.ts";
import { PENDING_MAX } from "#agent/api/staging/staged-change.ts";
import { pendingOf } from "#registry/pending/current.ts";
import type { PendingChange } from "#registry/pending/pending-change.ts";
import type { MeshState } from "#registry/store/store.ts";
import { stagedIn } from "./staged-changes.ts";

export interface NewChange {
  readonly results: ApplyResponse["results"];
  /** The traffic that its stages watch. Absent: it has no stages, or they are not yet planned. */
  readonly scope?: ChangeScope;
}

/** A pending change for which `change` must wait, if any. */
export function blockingChange(
  change: NewChange,
  state: MeshState,
  rootNamespace: string,
): PendingChange | undefined {
  const { results, scope } = change;
  const all = pendingOf(state);
  return all.find((pending) => {
    if (sharesNamespace(results, pending, rootNamespace)) return true;
    if (scope === undefined) return false;
    // A wave of an adoption has no scope. It runs alone, because its hosts persist all that they run.
    const other = stagedIn(state).find(({ id }) => id === pending.record.id)?.checks.scope;
    return other === undefined || all.length >= PENDING_MAX || sharesTraffic(scope, other);
  });
}

/**
 * A prediction assumes that the pending changes will be promoted. Resources of other namespaces
 * rarely depend on that, so only they need not wait. Unchanged resources count, because the request
 * may repeat the stored form of a pending one.
 */
function sharesNamespace(
  results: NewChange["results"],
  { record: { put, remove }, mayAffect }: PendingChange,
  rootNamespace: string,
): boolean {
  const keys = [...put.map(({ metadata }) => metadata), ...remove];
  const pending = new Set<string | undefined>(keys.map(({ namespace }) => namespace));
  return results.some(({ ref, change }) => {
    const [, kind = "", namespace] = ref.split("/");
    // A wave's own resources need no rule here: conflictWith() makes their changes wait.
    if (mayAffect && (change === "unchanged" || !mayAffect(kind))) return false;
    const isMeshWide = pending.has(rootNamespace) || namespace === rootNamespace;
    return pending.has(namespace) || (isMeshWide && change !== "unchanged");
  });
}

/** The harm of one change would roll back the other, or enter its baseline. */
function sharesTraffic(a: ChangeScope, b: ChangeScope): boolean {
  const services = (scope: ChangeScope) => [...scope.services, ...scope.backed];
  const workloads = ({ clients, destinations, callers = [] }: ChangeScope) => [
    ...clients,
    ...destinations,
    ...callers,
  ];
  return [services, workloads].some((namesIn) => {
    const [mine, theirs] = [namesIn(a), namesIn(b)];
    return [...mine, ...theirs].includes("*") || mine.some((name) => theirs.includes(name));
  });
}
