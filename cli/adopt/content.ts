// Compares stored resources with those of a proposal, so that no step overwrites an operator's edit. Pure.

import { withApplySet } from "#agent/api/operator/apply-set.ts";
import { readWorkload, refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { StepRequest } from "#agent/api/session/adoption.ts";
import type { Service } from "./step-checks.ts";

export const isWorkload = ({ kind }: ResourceDocument): boolean => kind === "Workload";
export const servicesOf = (workload: ResourceDocument | undefined): readonly Service[] =>
  (workload && readWorkload(workload).services) ?? [];

export const hasSameContent = (a: ResourceDocument, b: ResourceDocument): boolean =>
  isWithin(a, b) && isWithin(b, a);

/**
 * Returns a resource of the last step or wave that was edited since planning, if any. `planned` holds the
 * stored resources at planning time.
 */
export function editedSince(
  planned: readonly ResourceDocument[],
  steps: readonly Pick<StepRequest, "put">[],
  now: readonly ResourceDocument[],
): ResourceDocument | undefined {
  const puts = steps.map(({ put }) => put as readonly ResourceDocument[]);
  const earlier = [...planned, ...puts.slice(0, -1).flat()];
  return puts.at(-1)?.find((document) => {
    const [expected, stored] = [earlier, now].map((all) =>
      all.findLast((one) => refOf(one) === refOf(document)),
    );
    return expected && stored ? !hasSameContent(expected, stored) : expected !== stored;
  });
}

/**
 * True if replacing `part` by `whole` only adds items to lists: hosts, services, ports, rules,
 * clients.
 */
export function isWithin(part: ResourceDocument, whole: ResourceDocument): boolean {
  const contentOf = (document: ResourceDocument) => {
    const { metadata, spec } = withApplySet(document);
    const services = isWorkload(document) ? { services: servicesOf(document) } : {};
    const { labels = {}, annotations = {} } = metadata;
    return { labels, annotations, spec: { ...(spec as object), ...services } };
  };
  return within(contentOf(part), contentOf(whole));
}

/**
 * True if `whole` extends a Workload that has no services, and may also add labels. A new label on
 * a Workload with services could make policies apply to ports that no step probes.
 */
export function isClientWithin(part: ResourceDocument, whole: ResourceDocument): boolean {
  if (!isWorkload(part) || servicesOf(part).length > 0) return false;
  const labels = { ...whole.metadata.labels, ...part.metadata.labels };
  return isWithin({ ...part, metadata: { ...part.metadata, labels } }, whole);
}

export function within(part: unknown, whole: unknown): boolean {
  if (Array.isArray(part))
    return Array.isArray(whole) && part.every((one) => whole.some((other) => within(one, other)));
  if (typeof part !== "object" || typeof whole !== "object" || !part || !whole)
    return part === whole;
  const [a, b] = [new Map(Object.entries(part)), new Map(Object.entries(whole))];
  return a.size === b.size && [...a].every(([key, value]) => within(value, b.get(key)));
}
