// Manages the ipset(8) sets that our iptables rules match against.
import { err, ok, type Result } from "#agent/base/result.ts";
import { installCommand } from "#agent/io/distribution.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { type ExecError, execError } from "#agent/os/process/exec-error.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { createSets, plannedMembers, setName } from "./iptables.ts";

/**
 * Replaces protocol names with IANA numbers. ipset resolves names through /etc/protocols, which
 * minimal hosts lack.
 */
export const byNumber = (line: string): string =>
  line.replace(/,tcp:/g, ",6:").replace(/,udp:/g, ",17:");
const byName = (line: string): string => line.replace(/,6:/, ",tcp:").replace(/,17:/, ",udp:");

const SET_PREFIX = "ironmesh_";

async function ourSets(runner: Runner): Promise<Result<string[], ExecError>> {
  const argv = ["ipset", "list", "-n"];
  const result = await runner.run(argv);
  if (result.code !== 0) return err(execError(argv, result));
  return ok(result.stdout.split("\n").filter((name) => name.startsWith(SET_PREFIX)));
}

/** The commands that turn the kernel's sets into the planned ones, one element at a time. */
export async function setChanges(
  plan: RedirectPlan,
  runner: Runner,
): Promise<Result<string[], ExecError>> {
  const sets = await ourSets(runner);
  if (!sets.ok) return sets;
  const changes: string[] = [];
  for (const family of plan.families) {
    const name = setName("endpoints", family);
    const creates = createSets(plan, family);
    const members = sets.value.includes(name)
      ? await membersOf(name, runner)
      : ok(new Set<string>());
    if (!members.ok) return members;
    changes.push(...creates.filter((create) => !sets.value.includes(create.split(" ")[1] ?? "")));
    changes.push(...memberChanges(name, plannedMembers(plan, family), members.value));
  }
  return ok(changes);
}

async function membersOf(name: string, runner: Runner): Promise<Result<Set<string>, ExecError>> {
  const argv = ["ipset", "save", name];
  const saved = await runner.run(argv);
  if (saved.isKilled) return err(execError(argv, saved));
  const added = saved.stdout.split("\n").filter((line) => line.startsWith("add "));
  return ok(new Set(added.map((line) => byName(line.split(" ")[2] ?? ""))));
}

function memberChanges(
  name: string,
  wanted: readonly string[],
  now: ReadonlySet<string>,
): string[] {
  const kept = new Set(wanted);
  return [
    ...wanted.filter((element) => !now.has(element)).map((element) => `add ${name} ${element}`),
    ...[...now].filter((element) => !kept.has(element)).map((element) => `del ${name} ${element}`),
  ];
}

/** Returns the commands that were run. After a failure they are rolled back. */
export async function applySets(
  plan: RedirectPlan,
  runner: Runner,
): Promise<Result<readonly string[], ExecError>> {
  const changes = await setChanges(plan, runner);
  if (!changes.ok || changes.value.length === 0) return changes;
  const done = await restoreSets(changes.value, runner);
  if (done.ok) return changes;
  await undoSets(changes.value, runner); // undo the part that was applied
  return done;
}

/** Reverts applySets(). Rules that refer to new sets must already be removed. */
export async function undoSets(
  done: readonly string[],
  runner: Runner,
): Promise<Result<void, ExecError>> {
  const created = done.flatMap((line) =>
    line.startsWith("create ") ? [line.split(" ")[1] ?? ""] : [],
  );
  const swapped = done.flatMap((line) => {
    const [verb, name = "", element = ""] = line.split(" ");
    if (verb === "create" || created.includes(name)) return [];
    return [`${verb === "add" ? "del" : "add"} ${name} ${element}`];
  });
  // One by one, so that a set that was never created does not block the others.
  for (const name of created) await runner.run(["ipset", "destroy", name]);
  return swapped.length === 0 ? ok(undefined) : await restoreSets(swapped.reverse(), runner);
}

export async function restoreSets(
  lines: readonly string[],
  runner: Runner,
): Promise<Result<void, ExecError>> {
  const argv = ["ipset", "-exist", "restore"];
  const result = await runner.run(argv, `${lines.map(byNumber).join("\n")}\n`);
  return result.code === 0 ? ok(undefined) : err(execError(argv, result));
}

/** The kernel releases a deleted rule's sets a moment later. */
const DESTROY_TRIES_MAX = 20;
const DESTROY_RETRY_MS = 50;

/**
 * Destroys all our sets. Rules that refer to them must already be removed. Every redirect by iptables
 * has such rules, so a failure also reveals those that this process cannot read.
 */
export async function destroySets(runner: Runner): Promise<Result<void, ExecError>> {
  for (let tries = 1; ; tries++) {
    const done = await destroySetsExcept([], runner);
    if (done.ok) return done;
    if (tries === DESTROY_TRIES_MAX) {
      const message = `iptables rules that this process cannot remove still use the mesh's ipsets: ${installCommand(["iptables"])}, then run \`meshctl host redirect remove\` as root, and restart the agent (${done.error.message})`;
      return err({ ...done.error, message });
    }
    await new Promise((resolve) => setTimeout(resolve, DESTROY_RETRY_MS));
  }
}

/** A set that a rule still uses stays, and does no harm by itself. */
export async function destroyUnplannedSets(plan: RedirectPlan, runner: Runner): Promise<void> {
  const creates = plan.families.flatMap((family) => createSets(plan, family));
  await destroySetsExcept(
    creates.map((create) => create.split(" ")[1] ?? ""),
    runner,
  );
}

async function destroySetsExcept(
  kept: readonly string[],
  runner: Runner,
): Promise<Result<void, ExecError>> {
  const { code, stdout } = await runner.run(["ipset", "list", "-n"]);
  const netfilter = code === 127 ? runner.netfilter : undefined;
  const names = netfilter?.ipsets() ?? stdout.split("\n");
  const doomed = names.filter((name) => name.startsWith(SET_PREFIX) && !kept.includes(name));
  if (doomed.length === 0) return ok(undefined);
  if (netfilter === undefined)
    return await restoreSets(
      doomed.map((name) => `destroy ${name}`),
      runner,
    );
  const left = doomed.filter((name) => netfilter.destroyIpset(name) !== 0);
  const message = `cannot destroy ${left.join(", ")}`;
  return left.length === 0 ? ok(undefined) : err({ code: "failed", message, stderr: "" });
}
