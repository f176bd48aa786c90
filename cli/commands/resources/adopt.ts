// Implements `meshctl adopt`: parses the mode (observe, propose, apply) and
// dispatches to cli/adopt/.

import { type Command, Option } from "commander";
import type { Observation } from "#agent/api/operator/observation.ts";
import { STATE_DIR } from "#agent/api/options/agent-options.ts";
import { duration } from "#agent/api/options/duration-type.ts";
import { ADMIN_SOCKET } from "#agent/api/session/admin.ts";
import {
  STEP_WITHIN_MAX_MS,
  STEP_WITHIN_MIN_MS,
  WAVE_STEPS_MAX,
} from "#agent/api/session/adoption.ts";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import { ADOPTION_STEPS } from "#cli/adopt/pending-steps.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import { yesOption } from "#cli/change/change-options.ts";
import { printOutcome } from "#cli/change/outcome.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  filenameOption,
  type OptionsOf,
  outputOption,
  parser,
  recursiveOption,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { addPendingCommands } from "./pending-commands.ts";

/** Each mode is selected by an option, and accepts these other options. */
const MODES = {
  observe: ["for", "host", "save", "admin", "stateDir"],
  apply: [
    "filename",
    "recursive",
    "confirmWithin",
    "stageDuration",
    "waveSize",
    "output",
    "ignoreTraffic",
    "dryRun",
    "yes",
    "shareAccounts",
    "context",
  ],
} as const;
type Mode = keyof typeof MODES;

const WATCH_MS = 10_000;

function parseWaveSize(text: string): number {
  if (/^[1-9]\d*$/.test(text) && Number(text) <= WAVE_STEPS_MAX) return Number(text);
  throw usage(`--wave-size must be a number from 1 to ${WAVE_STEPS_MAX}`);
}

const defineAdopt = (program: Command) =>
  program
    .command("adopt")
    .summary("propose and apply resources for services that already run")
    .description(
      "Brings running services into the mesh. First, --observe records a host's listeners, clients and protocols, and a joined host sends them to the config server. Without options, the command then prints the proposed Workloads and least-privilege AuthorizationPolicies. Finally, --apply applies them in steps that each change one host, and runs those in growing waves. A wave is rolled back if a probe's result changes, or one of its hosts loses the server.",
    )
    .argument("[file...]", "observation files from --save; prints their proposal without a server")
    .option("--observe", "observe this host's traffic, as root; Ctrl-C stops early")
    .addOption(
      new Option("--for <duration>", "with --observe: how long to observe")
        .argParser(parser("--for", duration("1s")))
        .default(600_000, "10m"),
    )
    .option(
      "--host <name>",
      "with --observe: name of this host (default: its name in the mesh, or its hostname)",
    )
    .option("--save <file>", "with --observe: write the observation to this file every few seconds")
    .option(
      "--admin <path>",
      `with --observe: path of the agent's admin socket (default: ${ADMIN_SOCKET})`,
    )
    .option("--state-dir <dir>", "with --observe: state directory of the agent", STATE_DIR)
    .option("--apply", "apply the server's proposal, or the file given with -f, in steps")
    .addOption(filenameOption())
    .addOption(recursiveOption())
    .addOption(contextOption())
    .addOption(outputOption())
    .addOption(yesOption())
    .addOption(
      new Option(
        "--confirm-within <duration>",
        "with --apply: roll back a step that has not passed by then",
      )
        .argParser(parser("--confirm-within", duration("1s")))
        .default(60_000, "1m"),
    )
    .option(
      "--stage-duration <duration>",
      "with --apply: how long a step's checks must pass (default: 10s)",
      parser("--stage-duration", duration("1s")),
    )
    .option(
      "--wave-size <hosts>",
      "with --apply: the most hosts that change at once",
      parseWaveSize,
      WAVE_STEPS_MAX,
    )
    .option("--ignore-traffic", "with --apply: keep a step even if real clients are denied or fail")
    .option("--dry-run", "with --apply: list the steps and change nothing")
    .option(
      "--share-accounts <names>",
      "comma-separated users or containers that get one service account on all hosts, even if the mesh already uses it",
    )
    .enablePositionalOptions();
type AdoptOptions = OptionsOf<typeof defineAdopt>;

export const addAdopt: AddCommand = (program, cli) => {
  const command = defineAdopt(program).action((files, given) =>
    adopt(cli, modeOf(named(), files), files, given),
  );
  const named = (): string[] =>
    Object.keys(command.opts()).filter((key) => command.getOptionValueSource(key) === "cli");
  command.hook("preSubcommand", (_, verb) => {
    if (named().length > 0) throw usage(`write the options after \`${verb.name()}\``);
  });
  addPendingCommands(command, cli, ADOPTION_STEPS);
  examples(
    command,
    "meshctl adopt --observe --for 24h",
    "meshctl adopt > mesh.yaml",
    "meshctl adopt --apply -f mesh.yaml",
    "meshctl adopt vm1.json vm2.json > mesh.yaml",
  );
};

/**
 * Returns undefined if no mode is given, which means printing the proposal. `named` lists the
 * options on the command line.
 */
function modeOf(named: readonly string[], files: readonly string[]): Mode | undefined {
  const mode = named.find((key): key is Mode => Object.hasOwn(MODES, key));
  const allowed: readonly string[] =
    mode === undefined ? ["context", "shareAccounts"] : [mode, ...MODES[mode]];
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
  const shared = given.shareAccounts?.split(",") ?? [];
  const { refuseUnusedNames } = await import("#cli/adopt/apply.ts");
  if (mode === "observe" || files.length > 0) {
    const { watch } = await import("#cli/adopt/watch.ts");
    const seen = files.length > 0 ? await read(files) : [await watch(cli, given)];
    const [{ propose }, { writeProposal }] = await Promise.all([
      import("#agent/policy/adopt/proposal.ts"),
      import("#agent/policy/adopt/write.ts"),
    ]);
    const proposal = propose(seen, { shared });
    refuseUnusedNames(shared, proposal.workloads);
    return terminal.out(linesOf(writeProposal(proposal, seen)));
  }
  if (mode === "apply") return await apply(cli, given);
  const { observed, workloads, yaml } = await clientOf(cli, given).v1.adoption.proposal.$get({
    query: { shared: shared.join() },
  });
  if (observed.length === 0)
    throw new CommandFailure(
      "no host has sent an observation",
      "run `meshctl adopt --observe` on joined hosts, or name the files of --save",
    );
  refuseUnusedNames(shared, workloads);
  terminal.out(linesOf(yaml));
}

async function apply(cli: CommandContext, given: AdoptOptions): Promise<void> {
  const {
    confirmWithin: withinMs,
    stageDuration: watchMs = Math.min(WATCH_MS, Math.floor(withinMs / 2)),
  } = given;
  if (withinMs < STEP_WITHIN_MIN_MS || withinMs > STEP_WITHIN_MAX_MS)
    throw usage("--confirm-within must be from 10s to 1h");
  if (watchMs * 2 > withinMs)
    throw usage(
      "--stage-duration must be at most half of --confirm-within",
      "raise --confirm-within",
    );
  if (given.shareAccounts !== undefined && given.filename.length > 0)
    throw usage("--share-accounts has no effect with -f", "give it when you write the file");
  const { applySteps } = await import("#cli/adopt/apply.ts");
  await printOutcome(cli.terminal, given, (terminal) =>
    applySteps(clientOf(cli, given), terminal, {
      files: given.filename,
      recursive: given.recursive,
      withinMs,
      watchMs,
      waveSize: given.waveSize,
      ignoresTraffic: given.ignoreTraffic === true,
      isDryRun: given.dryRun === true,
      isApproved: given.yes === true,
      sharedAccounts: given.shareAccounts?.split(",") ?? [],
    }),
  );
}

const OBSERVATION_BYTES_MAX = 32 * 1_048_576;

async function read(files: readonly string[]): Promise<readonly Observation[]> {
  const { parseObservation } = await import("#agent/api/operator/observation.ts");
  const all = files.map((file) => {
    const parsed = parseObservation(readBoundedText(file, OBSERVATION_BYTES_MAX));
    if (parsed.ok) return parsed.value;
    throw new CommandFailure(
      `${file}: ${parsed.error}`,
      "give files that `meshctl adopt --observe --save` wrote",
    );
  });
  const twice = all.find(({ host }, i) => all.findIndex((one) => one.host === host) !== i);
  if (twice !== undefined)
    throw usage(`two files are of host ${twice.host}`, "give one a host, or observe with --host");
  return all;
}
