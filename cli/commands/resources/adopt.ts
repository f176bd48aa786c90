// Implements `meshctl adopt`: parses the mode (observe, propose, apply, confirm, undo, status) and
// dispatches to cli/adopt/.
import { readFileSync } from "node:fs";
import type { Observation } from "../../../agent/api/operator/observation.ts";
import { parseDuration } from "../../../agent/api/schema/duration.ts";
import { ADMIN_SOCKET } from "../../../agent/api/session/admin.ts";
import { STEP_WITHIN_MAX_MS, STEP_WITHIN_MIN_MS } from "../../../agent/api/session/adoption.ts";
import type { WatchOptions } from "../../adopt/watch.ts";
import { CommandFailure, usage } from "../../base/failure.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  examples,
  type FileOptions,
  type ServerOptions,
  withFiles,
  withServer,
} from "../../client/command-context.ts";
import { STATE_DIR } from "../../options/agent-options.ts";
import { print } from "../../output/output.ts";

interface AdoptOptions extends WatchOptions, ServerOptions, FileOptions {
  readonly confirmWithin: number;
  readonly watch?: number;
  readonly ignoreTraffic?: true;
  readonly dryRun?: true;
  readonly yes?: true;
  readonly shareAccounts?: string;
}

/** Each mode is selected by an option, and accepts these other options. */
const MODES = {
  observe: ["for", "host", "save", "admin", "stateDir"],
  apply: [
    "filename",
    "confirmWithin",
    "watch",
    "ignoreTraffic",
    "dryRun",
    "yes",
    "shareAccounts",
    "context",
  ],
  confirm: ["context"],
  undo: ["context"],
  status: ["context"],
} as const;
type Mode = keyof typeof MODES;

const WATCH_MS = 10_000;

export const addAdopt: AddCommand = (program, cli) => {
  const command = program
    .command("adopt")
    .summary("observe hosts, propose their resources, and apply them step by step")
    .description(
      "--observe watches this host and changes nothing: it records listeners, callers and protocols. A joined host sends the result to the config server. Without an option, the command prints the proposal for all observed hosts: Workloads and least AuthorizationPolicies, with the evidence. --apply applies a proposal service by service and host by host. A step is undone unless the probes answer as before and the host reaches the server.",
    )
    .argument("[file...]", "files of --save: print the proposal for them, without a server")
    .option("--observe", "watch this host, as root; Ctrl-C ends the watch sooner")
    .option("--for <duration>", "how long to watch: `10m`, `24h`", duration("--for"), 600_000)
    .option(
      "--host <name>",
      "this host's name in the mesh (default: as it joined, or its host name)",
    )
    .option("--save <file>", "write the observation to this file, every few seconds")
    .option("--admin <path>", `admin socket of the agent, if one runs (default: ${ADMIN_SOCKET})`)
    .option("--state-dir <dir>", "the agent's state, if this host has joined", STATE_DIR)
    .option("--apply", "apply the file of -f, or the server's proposal, in steps");
  withServer(withFiles(command))
    .option(
      "--confirm-within <duration>",
      "undo a step that is not kept by then",
      duration("--confirm-within"),
      60_000,
    )
    .option(
      "--watch <duration>",
      "how long the checks of a step must pass (default: 10s)",
      duration("--watch"),
    )
    .option("--ignore-traffic", "keep a step although real callers are refused or fail")
    .option("--dry-run", "list the steps and change nothing")
    .option("--yes", "apply the server's proposal without asking")
    .option(
      "--share-accounts <names>",
      "with --yes: also grant these accounts, which the mesh already uses: `a,b`",
    )
    .option("--confirm", "keep the pending step now, whatever its checks find")
    .option("--undo", "undo the pending step now")
    .option("--status", "show each host's latest step")
    .action((files: readonly string[], given: AdoptOptions) => {
      const named = Object.keys(given).filter((key) => command.getOptionValueSource(key) === "cli");
      return adopt(cli, modeOf(named, files), files, given);
    });
  examples(
    command,
    "meshctl adopt --observe --for 24h",
    "meshctl adopt > mesh.yaml",
    "meshctl adopt --apply -f mesh.yaml",
    "meshctl adopt vm1.json vm2.json > mesh.yaml",
  );
};

const duration =
  (option: string) =>
  (text: string): number => {
    const parsed = parseDuration(text);
    if (!parsed.ok) throw usage(`${option} ${parsed.error}`);
    if (parsed.value < 1_000) throw usage(`${option} must be a second or longer`);
    return Math.round(parsed.value);
  };

/**
 * Returns undefined if no mode is given, which means printing the proposal. `named` lists the
 * options on the command line.
 */
function modeOf(named: readonly string[], files: readonly string[]): Mode | undefined {
  const mode = named.find((key): key is Mode => Object.hasOwn(MODES, key));
  const allowed: readonly string[] = mode === undefined ? ["context"] : [mode, ...MODES[mode]];
  const stray = named.find((key) => !allowed.includes(key));
  const flag = (key: string): string => `--${key.replace(/[A-Z]/g, (c) => `-${c.toLowerCase()}`)}`;
  if (stray !== undefined)
    throw usage(
      `${flag(stray)} has no effect ${mode === undefined ? "without --observe or --apply" : `with ${flag(mode)}`}`,
      "meshctl adopt --help",
    );
  if (mode !== undefined && files.length > 0)
    throw usage(
      `${flag(mode)} takes no files of --save`,
      "meshctl adopt FILE... > mesh.yaml, then meshctl adopt --apply -f mesh.yaml",
    );
  return mode;
}

async function adopt(
  cli: CommandContext,
  mode: Mode | undefined,
  files: readonly string[],
  given: AdoptOptions,
): Promise<void> {
  const { terminal } = cli;
  if (mode === "observe" || files.length > 0) {
    const { watch } = await import("../../adopt/watch.ts");
    const seen = files.length > 0 ? await read(files) : [await watch(cli, given)];
    const [{ propose }, { writeProposal }] = await Promise.all([
      import("../../../agent/policy/adopt/proposal.ts"),
      import("../../../agent/policy/adopt/write.ts"),
    ]);
    return terminal.out(writeProposal(propose(seen), seen));
  }
  if (mode === "apply") return await apply(cli, given);
  const client = clientOf(cli, given);
  if (mode === "confirm" || mode === "undo")
    return await (await import("../../adopt/apply.ts")).decideStep(client, terminal, mode);
  if (mode === "status") {
    const { steps } = await client.steps();
    return await print(terminal, "table", steps, () => ({
      columns: ["step", "by", "state", "notes"],
      rows: steps.map(({ title, by, phase, leftMs, notes }) => [
        ...[title, by, leftMs === 0 ? phase : `${phase}, ${Math.ceil(leftMs / 1_000)} s left`],
        notes.join("; "),
      ]),
      empty: "no step was started yet",
    }));
  }
  const { observed, yaml } = await client.proposal();
  if (observed.length === 0)
    throw new CommandFailure(
      "no host has sent an observation",
      "run `meshctl adopt --observe` on joined hosts, or name the files of --save",
    );
  terminal.out(yaml);
}

async function apply(cli: CommandContext, given: AdoptOptions): Promise<void> {
  const { confirmWithin: withinMs, watch: watchMs = Math.min(WATCH_MS, Math.floor(withinMs / 2)) } =
    given;
  if (withinMs < STEP_WITHIN_MIN_MS || withinMs > STEP_WITHIN_MAX_MS)
    throw usage("--confirm-within must be from 10s to 1h");
  if (watchMs * 2 > withinMs)
    throw usage("--watch must be at most half of --confirm-within", "raise --confirm-within");
  if (given.shareAccounts !== undefined && (given.yes !== true || given.filename.length > 0))
    throw usage("--share-accounts has no effect without --yes, or with -f", "leave it out");
  const { applySteps } = await import("../../adopt/apply.ts");
  await applySteps(clientOf(cli, given), cli.terminal, {
    ...{ files: given.filename, withinMs, watchMs, ignoresTraffic: given.ignoreTraffic === true },
    ...{ isDryRun: given.dryRun === true, isApproved: given.yes === true },
    sharedAccounts: given.shareAccounts?.split(",") ?? [],
  });
}

async function read(files: readonly string[]): Promise<readonly Observation[]> {
  const { parseObservation } = await import("../../../agent/api/operator/observation.ts");
  const all = files.map((file) => {
    const parsed = parseObservation(readFileSync(file, "utf8"));
    if (parsed.ok) return parsed.value;
    throw new CommandFailure(
      `${file}: ${parsed.error}`,
      "give files that `meshctl adopt --observe --save` wrote",
    );
  });
  const twice = all.find(({ host }, i) => all.findIndex((one) => one.host === host) !== i);
  if (twice !== undefined)
    throw usage(`two files are of host ${twice.host}`, "give one a host, or watch with --host");
  return all;
}
