// Groups the steps of an adoption into waves, whose steps run at once and end together. Pure.
//
// The identities come first, and then the services. In both parts, the first wave has one step, and
// each further one may be twice as large. A wave changes no more hosts of one service or account
// than earlier waves have, so the first runs alone, and at least half stay as they are.

import { refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { StepRequest } from "#agent/api/session/adoption.ts";
import { isWorkload } from "./content.ts";
import { selects } from "./plan.ts";

export type Wave = readonly [StepRequest, ...StepRequest[]];

/** Steps of one host, service, account or resource keep their order, because each builds on the last. */
export function planWaves(steps: readonly StepRequest[], stepsMax: number): Wave[] {
  const waves: StepRequest[][] = [];
  /** By a host, a group or a resource: the first wave that a later step may join. */
  const earliest = new Map<string, number>();
  /** By a group: the wave of each of its hosts. */
  const placed = new Map<string, Map<string, number>>();
  const policies: ResourceDocument[] = [];
  let start = 0;
  for (const [i, step] of steps.entries()) {
    if (hasServices(step) !== hasServices(steps[i - 1] ?? step)) start = waves.length;
    const put = step.put as readonly ResourceDocument[];
    const groups = groupsOf(step);
    const needed = policies.filter((one) =>
      put.some((own) => isWorkload(own) && selects(one, own)),
    );
    const shared = [...groups, ...put.map(refOf)];
    const fits = (at: number) =>
      (waves[at]?.length ?? 0) < Math.min(stepsMax, 2 ** (at - start)) &&
      groups.every((group) => hasRoom([...(placed.get(group)?.values() ?? [])], at));
    const keys = [step.host, ...shared, ...needed.map(refOf)];
    let at = Math.max(start, ...keys.map((key) => earliest.get(key) ?? 0));
    while (!fits(at)) at++;
    waves[at] = [...(waves[at] ?? []), step];
    earliest.set(step.host, at + 1);
    for (const key of shared) earliest.set(key, at);
    for (const group of groups) placed.getOrInsert(group, new Map()).set(step.host, at);
    policies.push(...put.filter((one) => !isWorkload(one)));
  }
  return waves as unknown as Wave[];
}

const hasServices = ({ services }: StepRequest): boolean => services.length > 0;

const groupsOf = ({ services, workload: { namespace, serviceAccount } }: StepRequest): string[] =>
  services.length === 0
    ? [`account ${namespace}/${serviceAccount}`]
    : services.map((name) => `service ${namespace}/${name}`);

/** `waves` has the wave of each earlier host of a group. None is later than `at`. */
function hasRoom(waves: readonly number[], at: number): boolean {
  const here = waves.filter((one) => one === at).length;
  return here < Math.max(1, waves.length - here);
}
