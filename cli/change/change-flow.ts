// The flow that `apply`, `delete`, `undo` and `diff` share: dry-run the change on the server, print
// its effects, prompt for confirmation, then commit. `diff` stops after the dry run.

import type { ApplyResponse, OpenedWorkload } from "#agent/api/operator/operator-api.ts";
import { lacksPrediction, TRAFFIC_RISKS } from "#agent/api/operator/prediction.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import type { Problem } from "#agent/base/result.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { Refusal, type ServerClient } from "#cli/client/server-client.ts";
import { flag } from "#cli/client/typed-routes.ts";
import { DEFAULT_WAIT_MS, waitForDelivery } from "#cli/client/wait-for-agents.ts";
import { printProblems } from "#cli/commands/resource-files.ts";
import { print, type Table } from "#cli/output/output.ts";
import { NOTHING_CHECKED, predictionLines } from "#cli/output/prediction-text.ts";
import type { ChangeQuery } from "#registry/changes/routes.ts";
import type { ChangeOptions } from "./change-options.ts";
import { followChange } from "./follow-change.ts";
import { confirmRisks, findRisks, type Risk } from "./risks.ts";
import { inTurn, STAGED_CHANGES, throwIfFailed } from "./staged-change.ts";
import { prepareShortcut } from "./unchanged-set.ts";

const SUBJECTS_PRINTED_MAX = 20;
/** The change is stored, but `--wait` failed. So the exit code 1 means that nothing is stored. */
const EXIT_NOT_DELIVERED = 4;

export interface Change {
  /** The command line does not name the deleted resources, so they need a confirmation. */
  readonly isPrune?: boolean;
  /** The resources that the change writes, if the CLI knows them. */
  readonly resources?: readonly ResourceDocument[];
  /** Sends the request: once as a dry run, and once to commit it. */
  send(how: ChangeQuery): Promise<ApplyResponse>;
  /** Adds file and line to a problem. */
  locate?(problem: Problem): Problem;
  /** Default: one row for each resource. */
  table?(response: ApplyResponse): Table;
}

/** Throws a CommandFailure if the server rejects the change, or the operator does not confirm it. */
export async function runChange(
  terminal: Terminal,
  client: ServerClient,
  change: Change,
  options: ChangeOptions,
): Promise<void> {
  const common: ChangeQuery = {
    force: flag(options.force),
    now: flag(options.now),
    stageMs: options.stageDuration,
    // A prediction waits for agents, so a hostile host could delay an urgent change.
    predict: flag(options.prediction),
  };
  const shortcut = await prepareShortcut(client, change.resources ?? [], options);
  const plan = await dryRunChange(terminal, change, common);
  if (options.dryRun === true) {
    await print(terminal, options.output, plan, () => tableOf(plan, " (dry run)"));
    return printEffects(terminal, plan);
  }
  const risks = findRisks(plan, change.isPrune);
  if (risks.length > 0 && !options.yes) await requireRole(terminal, change, common);
  for (const { ref, change } of risks.length > 0 ? plan.results : [])
    if (change !== "unchanged") terminal.err(`${titleOfRef(ref)} will be ${change}`);
  printEffects(terminal, plan);
  await confirmRisks(terminal, risks, options);
  const how = { ...common, planId: plan.planId, confirm: confirmedRisks(risks, options) };
  const started =
    shortcut?.(plan) ??
    (await inTurn(terminal, client, () => send(terminal, change, how, plan.warnings)));
  const staged =
    started.staged && (await followChange(STAGED_CHANGES, client, terminal, started.staged));
  const applied = staged ? { ...started, staged, version: staged.version } : started;
  const result = { ...applied, prediction: plan.prediction };
  await print(terminal, options.output, result, () =>
    staged?.phase === "rolled_back"
      ? tableOf(applied, " (rolled back)")
      : (change.table?.(applied) ?? tableOf(applied)),
  );
  try {
    if (options.wait !== undefined)
      await awaitAgents(terminal, client, applied.version, options.wait);
  } finally {
    throwIfFailed(staged); // takes precedence over a slow agent
  }
}

/** The accepted risks that the server checks too, separated by commas. */
function confirmedRisks(risks: readonly Risk[], { yes, confirm = [] }: ChangeOptions) {
  const accepted = [...risks, ...confirm];
  const confirmed = [
    ...TRAFFIC_RISKS.filter((risk) => yes || accepted.includes(risk)),
    ...(accepted.includes("no-effect") ? ["no-effect"] : []),
  ];
  return confirmed.join(",") || undefined;
}

/** A dry run needs no role. A commit of a plan that cannot match checks the role, and stores nothing. */
async function requireRole(terminal: Terminal, change: Change, { force }: ChangeQuery) {
  await send(terminal, change, { force, now: "1", planId: "none" }, []).catch((error: unknown) => {
    if (!(error instanceof Refusal && error.code === "plan_changed")) throw error;
  });
}

/** Runs the change on the server without storing it, and prints its warnings. */
export const dryRunChange = (terminal: Terminal, change: Change, how: ChangeQuery = {}) =>
  send(terminal, change, { ...how, dryRun: "1" }, []);

/** Prints the predicted effect on traffic, and the lost protections, to standard error. */
export function printEffects(terminal: Terminal, plan: ApplyResponse): void {
  const { prediction, opened = [], weakened = [], unverifiable = [] } = plan;
  if (lacksPrediction(plan)) terminal.err(NOTHING_CHECKED);
  for (const line of prediction ? predictionLines(prediction) : []) terminal.err(line);
  for (const text of unverifiable.slice(0, SUBJECTS_PRINTED_MAX))
    terminal.err(`cannot verify ${text}`);
  for (const one of opened) terminal.err(`warning: ${openedText(one)}`);
  for (const [protection, losses] of Map.groupBy(weakened, (loss) => loss.protection)) {
    const subjects = formatList(
      losses.map(({ subject }) => subject),
      SUBJECTS_PRINTED_MAX,
    );
    terminal.err(`warning: removes ${protection} from ${subjects}`);
  }
}

function openedText({ workload, ports, isUndeclared }: OpenedWorkload): string {
  const where = `${ports.length === 1 ? "port" : "ports"} ${ports.join(", ")}`;
  return isUndeclared
    ? `workload ${workload} becomes open: it no longer declares ${where}, so its policies no longer apply there`
    : `workload ${workload} becomes open: no ALLOW policy restricts the clients of ${where}`;
}

async function send(
  terminal: Terminal,
  { send: request, locate = (problem) => problem }: Change,
  how: ChangeQuery,
  printed: readonly Problem[],
): Promise<ApplyResponse> {
  const response = await request(how).catch((error: unknown) => {
    throw error instanceof Refusal ? error.located(locate) : error;
  });
  const known = new Set(printed.map((one) => JSON.stringify(one)));
  const fresh = response.warnings.filter((one) => !known.has(JSON.stringify(one)));
  await printProblems(fresh.map(locate), terminal);
  return response;
}

async function awaitAgents(
  terminal: Terminal,
  client: ServerClient,
  version: number,
  wait: number | true,
): Promise<void> {
  const timeoutMs = wait === true ? DEFAULT_WAIT_MS : wait;
  const { agents, tookMs, missing } = await waitForDelivery(client, terminal, {
    version,
    timeoutMs,
  }).catch((error: unknown) => {
    if (!(error instanceof CommandFailure)) throw error;
    throw new CommandFailure(error.message.split("\n"), error.hint, EXIT_NOT_DELIVERED);
  });
  terminal.err(
    `${agents} connected ${agents === 1 ? "agent runs" : "agents run"} version ${version} after ${tookMs} ms`,
  );
  for (const text of missing) terminal.err(`warning: ${text}`);
}

/** Turns `GROUP/KIND/NAMESPACE/NAME` into `KIND NAMESPACE/NAME`. */
export const titleOfRef = (ref: string): string => ref.replace(/^[^/]*\/([^/]*)\//, "$1 ");

const tableOf = ({ results }: ApplyResponse, suffix = ""): Table => ({
  columns: ["kind", "namespace", "name", "change"],
  rows: results.map(({ ref, change }) => [...ref.split("/").slice(1), `${change}${suffix}`]),
  empty: "nothing to do",
});
