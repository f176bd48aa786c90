// Removes a pending step of `meshctl adopt` from a version. Agents persist the result and revert to
// it, so an undo or restart loses no other change made during the step. Pure.

import type { WorkloadSpec } from "../../api/ironmesh/workload.ts";
import { refOf } from "../../api/resource.ts";
import type { PendingStep } from "../../api/session/adoption.ts";
import type { ConfigUnit, UnitBody } from "../../api/session/session.ts";

/**
 * `settled` holds the last units without the step. Returns undefined if only the step differs from
 * them.
 */
export function withoutStep(
  step: PendingStep,
  pending: readonly ConfigUnit[],
  settled: readonly ConfigUnit[],
): readonly ConfigUnit[] | undefined {
  const [added, gone] = [onlyIn(pending, settled), onlyIn(settled, pending)];
  const changed = [...added, ...gone];
  const keys = new Set(changed.flatMap(({ body }) => (isOfStep(body, step) ? keyOf(body) : [])));
  const ofStep = (some: typeof changed): readonly ConfigUnit[] =>
    some.flatMap(({ unit, body }) => (keys.has(keyOf(body)) ? unit : []));
  const [dropped, restored] = [new Set(ofStep(added)), ofStep(gone)];
  if (dropped.size + restored.length === changed.length) return undefined;
  return [...pending.filter((unit) => !dropped.has(unit)), ...restored];
}

function onlyIn(units: readonly ConfigUnit[], others: readonly ConfigUnit[]) {
  const known = new Set(others.map(({ hash }) => hash));
  return units
    .filter(({ hash }) => !known.has(hash))
    .map((unit) => ({ unit, body: JSON.parse(unit.body) as UnitBody }));
}

/** A key that is the same for all versions of one unit. */
function keyOf(body: UnitBody): string {
  if (body.is === "resource") return refOf(body.resource);
  if (body.is === "service") return `service ${body.service.host}`;
  return body.is === "endpoints" ? `endpoints ${body.service}` : body.is;
}

/** The step's grant also activates other Workloads and WorkloadGroups of its account on its host. */
function isOfStep(body: UnitBody, { host, workload, content }: PendingStep): boolean {
  const isGranted = (namespace: string, serviceAccount: string): boolean =>
    namespace === workload.namespace && serviceAccount === workload.serviceAccount;
  const isOwn = (service: string): boolean =>
    content.services.some((name) => service.startsWith(`${name}.${workload.namespace}.`));
  switch (body.is) {
    case "resource": {
      const { kind, metadata, spec } = body.resource;
      if (content.resources.includes(refOf(body.resource))) return true;
      if (kind !== "Workload") return false;
      const { hosts, serviceAccount } = spec as WorkloadSpec;
      return hosts?.includes(host) === true && isGranted(metadata.namespace, serviceAccount);
    }
    case "service":
      return isOwn(body.service.host);
    case "endpoints":
      return (
        isOwn(body.service) ||
        body.endpoints.some(
          (one) => one.host === host && isGranted(one.namespace, one.serviceAccount),
        )
      );
    default:
      return body.is === "step";
  }
}
