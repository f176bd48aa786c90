// Implements `meshctl adopt --apply`. This process only starts waves of steps and
// prints their outcome. The hosts and the server promote or roll back each wave without it.

import type { ProposedWorkload } from "#agent/api/operator/proposal.ts";

import { readResources } from "#agent/api/read-yaml.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import {
  type StepRequest,
  type StepView,
  stepTitle,
  WAVE_FAILED,
} from "#agent/api/session/adoption.ts";
import { separatedText } from "#agent/policy/adopt/accounts.ts";
import { SharedAccounts } from "#agent/policy/adopt/shared-accounts.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { followChange } from "#cli/change/follow-change.ts";
import { TURN_POLL_MS, TURN_WAIT_MS } from "#cli/change/staged-change.ts";
import { Refusal, type ServerClient } from "#cli/client/server-client.ts";
import { printProblems, readValidFiles } from "#cli/commands/resource-files.ts";
import { editedSince } from "./content.ts";
import { ADOPTION_STEPS, throwIfUnverified } from "./pending-steps.ts";
import { planSteps, type Timing } from "./plan.ts";
import { planWaves, type Wave } from "./waves.ts";

export interface ApplyOptions extends Timing {
  /** If empty, the server's proposal is applied. */
  readonly files: readonly string[];
  readonly recursive?: true | undefined;
  /** The most steps in one wave. */
  readonly waveSize: number;
  readonly isDryRun: boolean;
  readonly isApproved: boolean;
  /** Names that are one account on all hosts. `isApproved` may grant them although the mesh uses them. */
  readonly sharedAccounts: readonly string[];
}

export async function applySteps(
  client: ServerClient,
  terminal: Terminal,
  { files, recursive, isDryRun, isApproved, sharedAccounts, waveSize, ...timing }: ApplyOptions,
): Promise<{ steps: string[]; waveSizes: number[] }> {
  const wanted =
    files.length > 0
      ? (await readValidFiles({ filename: files, recursive }, terminal)).resources
      : await proposed(client, terminal, sharedAccounts);
  const [{ resources }, { hosts }, grants, { waveStepsMax = 1 }] = await Promise.all([
    client.v1.resources.$get({ query: {} }),
    client.v1.status.$get(),
    client.v1.grants.$get(),
    client.v1.adoption.steps.$get(),
  ]);
  const connected = hosts.filter(({ isConnected }) => isConnected);
  const addresses = new Map(connected.map(({ name, address }) => [name, address]));
  const steps = planSteps(wanted, resources, addresses, timing);
  const waves = planWaves(steps, Math.min(waveSize, waveStepsMax));
  const result = {
    steps: waves.flat().map(planText),
    waveSizes: waves.map(({ length }) => length),
  };
  if (steps.length === 0) terminal.out("nothing to do: the mesh already has all these resources");
  if (waveStepsMax === 1 && Math.min(waveSize, steps.length) > 1)
    terminal.err("warning: the steps run one at a time until all config servers are upgraded");
  const waveOf = waves.flatMap((wave, at) => wave.map(() => at + 1));
  for (const [i, text] of result.steps.entries())
    terminal.out(`${i + 1}. ${text} (wave ${waveOf[i]})`);
  const shared = warnOfShared(steps, new SharedAccounts(grants.hosts, resources), terminal);
  if (isDryRun || steps.length === 0) return result;
  if (files.length === 0)
    await (isApproved ? refuseShared(shared, sharedAccounts) : promptForApproval(terminal));
  terminal.err(
    `A step is rolled back within ${timing.withinMs / 1_000} s unless its checks pass, even if this command ends. \`meshctl adopt promote ID\` or \`abort\` decides sooner.`,
  );
  await runWaves(client, terminal, resources, waves);
  return result;
}

/** `planned` holds the stored resources at planning time. */
async function runWaves(
  client: ServerClient,
  terminal: Terminal,
  planned: readonly ResourceDocument[],
  waves: readonly Wave[],
): Promise<void> {
  const steps = waves.flat();
  const unprobed: StepView[] = [];
  let count = 0;
  for (const [i, wave] of waves.entries()) {
    const started = await startInTurn(client, terminal, planned, waves.slice(0, i + 1));
    for (const step of wave) terminal.out(`[${++count}/${steps.length}] ${stepTitle(step)}`);
    const later = waves.slice(i + 1).flat();
    for (const view of await followWave(client, terminal, started))
      if (!wave.some((step) => step.host === view.host && isProbedBy(later, step)))
        unprobed.push(view);
  }
  terminal.out(`all ${steps.length} steps are promoted. \`meshctl dashboard\` shows the traffic.`);
  throwIfUnverified(unprobed);
}

/** Starts the last of `waves`, after the changes that have waited for the previous one. */
async function startInTurn(
  client: ServerClient,
  terminal: Terminal,
  planned: readonly ResourceDocument[],
  waves: readonly Wave[],
): Promise<StepView> {
  const untilMs = terminal.nowMs() + TURN_WAIT_MS;
  const mustWait = async () =>
    terminal.nowMs() < untilMs && (await client.v1.adoption.steps.$get()).hasOtherChanges === true;
  const [first, ...others] = waves.at(-1) as Wave;
  const puts = waves.map((wave) => ({ put: wave.flatMap(({ put }) => put) }));
  for (;;) {
    if (await mustWait()) terminal.err("waiting for another operator's change");
    while (await mustWait()) await terminal.sleep(TURN_POLL_MS);
    const { resources } = await client.v1.resources.$get({ query: {} });
    const edited = editedSince(planned, puts, resources);
    if (edited !== undefined)
      throw new CommandFailure(
        `${titleOf(edited)} has changed since the steps were planned`,
        "run this command again: it plans the remaining steps anew",
      );
    try {
      const json = others.length === 0 ? first : { ...first, others };
      return await client.v1.adoption.steps.$post({ json });
    } catch (error) {
      if (!(error instanceof Refusal && (await mustWait()))) throw error;
    }
  }
}

/** Resolves to the promoted steps. Throws for the step that caused a rollback. */
async function followWave(client: ServerClient, terminal: Terminal, started: StepView) {
  const log = (line: string) => terminal.out(`  ${line}`);
  const ended = await followChange(ADOPTION_STEPS, client, terminal, started, log);
  const all = started.wave === undefined ? [] : await ADOPTION_STEPS.list(client);
  const others = all.filter(({ id, wave }) => wave === started.wave && id !== started.id);
  const views = [ended, ...others];
  if (ended.phase !== "promoted")
    ADOPTION_STEPS.throwIfFailed(views.find(({ notes }) => notes[0] !== WAVE_FAILED) ?? ended);
  for (const { id, title, notes } of others)
    for (const line of [`step ${id}: promoted, ${title}`, ...notes.map((note) => `  ${note}`)])
      log(line);
  return views;
}

/** A later step's probe tests the identity of a client that was idle during its own step. */
const isProbedBy = (later: readonly StepRequest[], { host, workload }: StepRequest): boolean =>
  later
    .flatMap(({ probes }) => probes)
    .some(
      (probe) =>
        probe.host === host && probe.account === `${workload.namespace}/${workload.serviceAccount}`,
    );

async function proposed(
  client: ServerClient,
  terminal: Terminal,
  sharedAccounts: readonly string[],
): Promise<readonly ResourceDocument[]> {
  const { workloads, observed, separated, yaml } = await client.v1.adoption.proposal.$get({
    query: { shared: sharedAccounts.join() },
  });
  refuseUnusedNames(sharedAccounts, workloads);
  if (workloads.length === 0)
    throw new CommandFailure(
      observed.length === 0 ? "no host has sent an observation" : "the proposal has no Workload",
      "run `meshctl adopt --observe` on joined hosts while their services are called",
    );
  const { resources, problems } = readResources(yaml, "the proposal");
  await printProblems(problems, terminal);
  if (problems.some(({ severity }) => severity === "error"))
    throw new CommandFailure(
      "the proposal has errors",
      "write it to a file (`meshctl adopt > mesh.yaml`), correct it, and apply that with -f",
    );
  for (const { host, from, until } of observed)
    terminal.err(`observed ${host}: ${from} to ${until}`);
  for (const one of separated) terminal.err(separatedText(one));
  return resources;
}

/** Throws if a name of `--share-accounts` is not among the proposed accounts, as with a typo. */
export function refuseUnusedNames(
  names: readonly string[],
  workloads: readonly ProposedWorkload[],
): void {
  const unused = names.filter((name) => !workloads.some(({ account }) => account === name));
  if (unused.length > 0)
    throw new CommandFailure(
      `--share-accounts: the proposal has no user or container ${unused.join(", ")}`,
      "`meshctl adopt` prints the names that several hosts have",
    );
}

/** Returns the names of the accounts that it warned of. */
function warnOfShared(
  steps: readonly StepRequest[],
  accounts: SharedAccounts,
  terminal: Terminal,
): readonly string[] {
  const found = new Map<string, string>();
  for (const { host, workload } of steps) {
    const warning = accounts.warning(host, `${workload.namespace}/${workload.serviceAccount}`);
    if (warning !== undefined) found.set(warning, workload.serviceAccount);
  }
  for (const warning of found.keys()) terminal.err(`warning: ${warning}`);
  return [...new Set(found.values())];
}

function refuseShared(shared: readonly string[], allowed: readonly string[]): void {
  if (shared.every((one) => allowed.includes(one))) return;
  throw new CommandFailure(
    "nothing was changed: --yes does not grant accounts that the mesh already uses",
    `a host can claim any user's name; if you trust these hosts, add --share-accounts ${[...new Set([...allowed, ...shared])].join(",")}`,
  );
}

function planText(step: StepRequest): string {
  const { namespace, serviceAccount } = step.workload;
  const probers = [...new Set(step.probes.map(({ host }) => host))];
  const probed = probers.length === 0 ? "" : `, probed from ${probers.join(", ")}`;
  return `${stepTitle(step)}: grants ${namespace}/${serviceAccount}${probed}`;
}

/**
 * Hosts wrote the observations, and a hostile host could claim any user's name. An operator must
 * therefore review the grants first.
 */
async function promptForApproval(terminal: Terminal): Promise<void> {
  if (terminal.confirm === undefined)
    throw new CommandFailure(
      "nothing was changed: these steps need your approval",
      "add --yes; if you distrust a host, read `meshctl adopt > mesh.yaml` and apply that with -f",
    );
  if (!(await terminal.confirm("Callers that were not observed will be refused. Apply?")))
    throw new CommandFailure("nothing was changed");
}
