// The process selectors as the redirect applies them. The main thread sends them to the data threads,
// which find the open connections that a change concerns (ADR 100).
import type { SocketOwner } from "#agent/base/net/net.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";

export interface AppliedSelectors {
  /** The first match decides. */
  readonly rules: readonly OwnerRule[];
  /** By `NAMESPACE/NAME`: a text that changes when an operator edits the selector or the account. */
  readonly definitions: ReadonlyMap<string, string>;
  /** The redirected TCP ports of all workloads. */
  readonly ports: readonly number[];
  readonly udpPorts?: readonly number[] | undefined;
  readonly tasks?: AppliedTasks | undefined;
  readonly unmatched?: readonly Unmatched[];
}

/** A workload whose processes may run without a rule that matches them. */
export interface Unmatched extends Pick<LocalWorkload, "selector" | "task"> {
  /** It has rules for these cgroups v2, which hold until one is created again with another inode. */
  readonly ruled?: readonly (readonly [path: string, inode: number])[];
}

/** The tasks whose ports are redirected, and the cgroups whose sockets have a rule. */
export interface AppliedTasks {
  /** As from taskIdOf(). */
  readonly ids: readonly string[];
  /** `NAMESPACE/NAME` of all workloads. */
  readonly workloads: readonly string[];
  readonly cgroupIds: readonly number[];
  readonly classIds: readonly number[];
}

/** A rule for a gid has no optional field, because the kernel does not report a socket's group. */
export interface OwnerRule {
  /** Equal for rules that match the same sockets. */
  readonly key: string;
  /** `NAMESPACE/NAME` */
  readonly workload: string;
  readonly uid?: number;
  readonly classId?: number;
  /** Of a cgroup and its descendants. */
  readonly cgroupIds?: ReadonlySet<number> | undefined;
}

/**
 * Returns the workloads that `rules` may select for a socket: exactly one if enough is known.
 * Undefined stands for no rule. `known` is the result of matchesImpliedBy().
 */
export function possibleWorkloads(
  rules: readonly OwnerRule[],
  owner: SocketOwner | undefined,
  known: ReadonlyMap<string, boolean>,
): (string | undefined)[] {
  const possible: string[] = [];
  for (const rule of rules) {
    // A list of cgroups lacks the removed and the newest ones, so the kernel's own match comes first.
    const isMatch =
      rule.cgroupIds === undefined
        ? (matches(rule, owner) ?? known.get(rule.key))
        : (known.get(rule.key) ?? matches(rule, owner));
    if (isMatch !== false) possible.push(rule.workload);
    if (isMatch === true) return possible;
  }
  return [...possible, undefined];
}

function matches(rule: OwnerRule, owner: SocketOwner | undefined): boolean | undefined {
  if (owner === undefined) return undefined;
  if (rule.uid !== undefined) return rule.uid === owner.uid;
  if (rule.classId !== undefined && owner.classId !== undefined)
    return rule.classId === owner.classId;
  return owner.cgroupId === undefined ? undefined : rule.cgroupIds?.has(owner.cgroupId);
}

/** By key, whether each rule matched a socket that reached this workload's listener, as far as that shows. */
export function matchesImpliedBy(
  rules: readonly OwnerRule[],
  workload: string | undefined,
): ReadonlyMap<string, boolean> {
  if (workload === undefined) return new Map(rules.map(({ key }) => [key, false]));
  const [first, second] = rules.filter((rule) => rule.workload === workload);
  if (first === undefined) return new Map();
  const end = rules.indexOf(first) + (second === undefined ? 1 : 0);
  return new Map(rules.slice(0, end).map((rule) => [rule.key, rule === first]));
}

/**
 * Like possibleWorkloads(), for a socket that one of the rule sets in `before` sent to the listener
 * of `workload`. Without `owner`, the result rests only on the kernel's own match.
 */
export function possibleSuccessors(
  rules: readonly OwnerRule[],
  before: readonly (readonly OwnerRule[])[],
  workload: string,
  owner?: SocketOwner,
): Set<string | undefined> {
  const candidates = before.filter((set) => set.some((rule) => rule.workload === workload));
  return new Set(
    (candidates.length === 0 ? [[]] : candidates).flatMap((set) => {
      const own = set.filter((rule) => rule.workload === workload);
      const others = rules.filter((rule) => {
        // Only lists of cgroups from the same time can be compared.
        const then = set.find(({ key }) => key === rule.key) ?? { ...rule, cgroupIds: undefined };
        return own.length === 0 || !own.every((one) => areDisjoint(one, then));
      });
      return possibleWorkloads(others, owner, matchesImpliedBy(set, workload));
    }),
  );
}

/** True if certainly no socket matches both rules. */
function areDisjoint(one: OwnerRule, other: OwnerRule): boolean {
  if (one.key === other.key) return false;
  if (one.uid !== undefined && other.uid !== undefined) return true;
  if (one.classId !== undefined && other.classId !== undefined) return true;
  const [ours, theirs] = [one.cgroupIds, other.cgroupIds];
  if (ours === undefined || theirs === undefined) return false;
  return ours.size > 0 && theirs.size > 0 && ours.isDisjointFrom(theirs);
}
