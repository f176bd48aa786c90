// Resolves the workloads' process selectors for the data threads, and publishes each change.
import { join } from "node:path";
import { cgroupMounts, type Owner } from "#agent/os/host/cgroup.ts";
import { cgroupIdsBelow } from "#agent/os/host/process-cgroup.ts";
import { slicePath } from "#agent/os/host/slice.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type {
  AppliedSelectors,
  AppliedTasks,
  OwnerRule,
  Unmatched,
} from "#agent/policy/lookup/applied-selectors.ts";
import { isNamed, taskIdsOf } from "#agent/policy/lookup/process-selectors.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { ownersOf, type RedirectWorkload } from "#agent/redirect/plan/input.ts";
import { type HostOwners, ownersInOrder, usersOf } from "#agent/redirect/redirect-input.ts";

interface SelectorPublisherDeps {
  readonly owners: HostOwners;
  publish(selectors: AppliedSelectors): void;
}

export class SelectorPublisher {
  readonly #deps: SelectorPublisherDeps;
  #published = "";
  #newest: Snapshot | undefined;

  constructor(deps: SelectorPublisherDeps) {
    this.#deps = deps;
  }

  /** Call after the redirect has applied this snapshot. */
  update(snapshot: Snapshot, redirected: readonly RedirectWorkload[] = []): void {
    const owners = ownersInOrder(snapshot, this.#deps.owners, process.getuid?.() ?? 0).map(
      ({ owner, workload }) => ({ owner, workload: nameOf(workload) }),
    );
    const definitions = snapshot.workloads.map(
      (workload) => [nameOf(workload), definitionOf(workload)] as const,
    );
    const tasks = snapshot.taskHost && appliedTasks(snapshot, redirected);
    const ports = redirected.flatMap(({ appPorts }) => appPorts);
    const udpPorts = redirected.flatMap((workload) => workload.udpPorts ?? []);
    const unmatched = snapshot.workloads.flatMap((one, at) => unmatchedOf(one, redirected[at]));
    const text = JSON.stringify([owners, definitions, ports, udpPorts, tasks, unmatched]);
    if (text === this.#published) return;
    this.#published = text;
    const { unified } = cgroupMounts();
    const rules = owners.map(({ owner, workload }) => ({
      key: JSON.stringify(owner),
      workload,
      ...criterionOf(owner, unified),
    }));
    this.#deps.publish({
      rules,
      definitions: new Map(definitions),
      ports,
      udpPorts,
      tasks,
      unmatched,
    });
  }

  /** For an old process, whose successor applies the redirect. */
  async follow(snapshot: Snapshot): Promise<void> {
    this.#newest = snapshot;
    await this.#deps.owners.prefetchUsers?.(usersOf(snapshot));
    this.update(this.#newest);
  }
}

function unmatchedOf({ selector, task }: LocalWorkload, rules?: RedirectWorkload): Unmatched[] {
  if (!isNamed(selector) || rules === undefined) return [];
  if (rules.owner === undefined) return [{ selector, task }];
  const ruled = ownersOf(rules).flatMap((owner): [string, number][] => {
    if (owner.is === "cgroup") return [[owner.path, owner.inode]];
    return owner.is === "slice" && owner.cgroup ? [[slicePath(owner.slice), owner.cgroup]] : [];
  });
  // NewTasks watches the cgroups of tasks.
  return ruled.length === 0 || taskIdsOf([{ selector, task }]).length > 0
    ? []
    : [{ selector, task, ruled }];
}

/** Uses the owners of the applied rules, because a cgroup may have appeared since their planning. */
function appliedTasks(
  { workloads }: Snapshot,
  redirected: readonly RedirectWorkload[],
): AppliedTasks {
  const owners = redirected.flatMap(ownersOf);
  return {
    ids: taskIdsOf(workloads),
    workloads: workloads.map(nameOf),
    cgroupIds: owners.flatMap((owner) => (owner.is === "cgroup" ? owner.inode : [])),
    classIds: owners.flatMap((owner) => (owner.is === "class" ? owner.classId : [])),
  };
}

const nameOf = ({ namespace, name }: LocalWorkload): string => `${namespace}/${name}`;

/** A task's selector follows its platform, which is no edit. */
const definitionOf = ({ identity, selector, task }: LocalWorkload): string =>
  JSON.stringify([identity, task !== undefined || selector.is === "agent" || selector]);

function criterionOf(owner: Owner, root: string | undefined): Omit<OwnerRule, "key" | "workload"> {
  if (owner.is === "uid") return { uid: owner.uid };
  if (owner.is === "class") return { classId: owner.classId };
  if (owner.is === "gid" || root === undefined) return {};
  const path = owner.is === "slice" ? slicePath(owner.slice) : owner.path;
  return { cgroupIds: cgroupIdsBelow(join(root, path)) };
}
