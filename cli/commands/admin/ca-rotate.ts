// Implements `meshctl ca rotate`. The servers drive the rotation: this command starts and watches it.

import { type Command, Option } from "commander";
import {
  ROTATION_PHASES,
  type RotationRequest,
  type RotationStatus,
} from "#agent/api/operator/rotation.ts";
import { SERVER_OPTIONS } from "#agent/api/options/server-options.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { yesOption } from "#cli/change/change-options.ts";
import type { AddCommand, CommandContext, OptionsOf } from "#cli/client/command-context.ts";
import { localAccess } from "#cli/client/contexts.ts";
import { ServerClient } from "#cli/client/server-client.ts";
import { confirmForClusters } from "#cli/commands/cluster/rotation-risk.ts";
import { examples } from "#cli/help/help.ts";
import { backupAdvice } from "#cli/output/backup-advice.ts";
import type { ServerOptions } from "#registry/main.ts";
import { caCommand, readCaOptions } from "./ca-command.ts";

const POLL_MS = 500;
/** The command stops watching after its server has been unavailable for this long. */
const UNAVAILABLE_MAX_MS = 120_000;
const HINT_AFTER_MS = 15_000;
const NAMES_MAX = 10;
const START = ["cacerts", "vault", "rootKeyOut", "builtIn", "compromised", "pause"];
const RESUME = "the servers continue the rotation: watch it with `meshctl ca rotate --resume`";

type Call = (request?: RotationRequest) => Promise<RotationStatus>;

const defineRotate = (ca: Command) =>
  caCommand(ca, "rotate", SERVER_OPTIONS.advertise)
    .summary("move the mesh to a new root")
    .description(
      "Distributes a new root, renews all certificates under it, and retires the old root. Each phase waits for all hosts. Run it on one running config server. The servers continue if you interrupt the command.",
    )
    .option("--cacerts <dir>", "rotate to your own CA, from a directory as for `meshctl ca import`")
    .addOption(
      new Option("--vault", "rotate to the root of the Vault in the server's options").conflicts([
        "cacerts",
        "rootKeyOut",
        "builtIn",
      ]),
    )
    .addOption(
      new Option(
        "--root-key-out <file>",
        "create a built-in root, and write its key only to this new file",
      ).conflicts(["cacerts"]),
    )
    .addOption(
      new Option(
        "--built-in",
        "create a built-in root whose key stays on the servers (default, if this server has a root key)",
      ).conflicts(["cacerts", "rootKeyOut"]),
    )
    .option(
      "--compromised",
      "distrust the old root at once, which interrupts traffic and revokes all tokens and sessions",
    )
    .addOption(
      new Option("--pause", "print the new root, and only distribute it until --resume").conflicts([
        "compromised",
      ]),
    )
    .addOption(yesOption())
    .addOption(new Option("--resume", "continue and watch the running rotation").conflicts(START))
    .addOption(
      new Option("--skip-check", "resume although a connected cluster fails its check")
        .implies({ resume: true })
        .conflicts([...START, "abort", "status"]),
    )
    .addOption(
      new Option("--skip <host...>", "continue the running rotation without these hosts").conflicts(
        START,
      ),
    )
    .addOption(
      new Option("--abort", "return to the old root, unless it is already retired").conflicts([
        ...START,
        "resume",
      ]),
    )
    .addOption(
      new Option("--status", "print the phase and all hosts that lag, and exit").conflicts([
        ...START,
        "resume",
        "skip",
        "abort",
      ]),
    );
type RotateOptions = OptionsOf<typeof defineRotate>;

export const addRotate: AddCommand = (ca, cli) => {
  const command = defineRotate(ca).action(async (given, own) =>
    rotate(cli, await readCaOptions(cli, own), given),
  );
  examples(
    command,
    "meshctl ca rotate",
    "meshctl ca rotate --cacerts ./cacerts",
    "meshctl ca rotate --skip vm-7",
  );
};

async function rotate(
  cli: CommandContext,
  server: ServerOptions,
  options: RotateOptions,
): Promise<void> {
  const { terminal } = cli;
  // The server rewrites its access file at each start, and when its roots change.
  const call: Call = async (json) => {
    const { rotation } = new ServerClient(localAccess(server.stateDir)).v1.ca;
    return json === undefined ? rotation.$get() : rotation.$post({ json });
  };
  let status = await call();
  if (options.status) return terminal.out([progressText(status, Infinity), rootText(status)]);
  const step = riskyStep(options, status);
  if (step)
    await confirmForClusters(
      terminal,
      new ServerClient(localAccess(server.stateDir)),
      step,
      options,
    );
  if (options.abort) status = await call({ action: "abort" });
  if (options.skip) status = await call({ action: "skip", hosts: options.skip });
  if (options.resume && status.isPaused) status = await call({ action: "resume" });
  if (!(options.abort || options.skip || options.resume))
    status = await call(await startRequest(cli, server, options, status));
  if (status.isPaused) {
    terminal.err(backupAdvice("lack the new root"));
    return terminal.err(
      "next: add the new root to systems outside the mesh, and run `meshctl ca rotate --resume`",
    );
  }
  reportEnd(terminal, status, await watch(terminal, call, status), options);
}

/** The step, if it leads to the removal of a root. */
function riskyStep(options: RotateOptions, { phase, isPaused }: RotationStatus) {
  if (options.compromised) return "compromised";
  if (options.abort) return phase && "abort";
  if (options.resume) return isPaused ? "resume" : undefined;
  return phase || options.skip || options.pause ? undefined : "start";
}

function reportEnd(
  terminal: Terminal,
  first: RotationStatus,
  last: RotationStatus,
  options: RotateOptions,
): void {
  terminal.out(rootText(last));
  if (options.compromised) terminal.err(linesOf(AFTER_COMPROMISE));
  else if (last.lagging.length > 0) terminal.out(progressText(last, NAMES_MAX));
  if (
    (first.phase === "distribute" || first.phase === "renew") &&
    last.caSha256 !== first.nextSha256
  )
    throw new CommandFailure("the rotation was aborted or replaced", "see `meshctl auth audit`");
  terminal.err(backupAdvice("may have a root that hosts now reject"));
}

async function startRequest(
  { terminal, programs }: CommandContext,
  server: ServerOptions,
  options: RotateOptions,
  { phase }: RotationStatus,
): Promise<RotationRequest> {
  if (phase !== undefined && !options.compromised)
    throw new CommandFailure("a rotation is already running", RESUME);
  const commands = await programs.ca(server);
  const { ca, warnings } = await (options.vault
    ? commands.requestNewCa()
    : options.cacerts === undefined
      ? commands.createNewCa(options.rootKeyOut, options.builtIn === true)
      : commands.readNewCa(options.cacerts));
  for (const warning of warnings) terminal.err(`warning: ${warning}`);
  if (options.pause) terminal.out(linesOf(ca.root.certificatePem));
  return {
    action: "start",
    ca,
    mode: options.compromised ? "compromised" : options.pause ? "paused" : "planned",
  };
}

const AFTER_COMPROMISE = `next:
  - Run \`meshctl ca rotate --status\`. Each host that it lists may still trust the old root.
  - Run \`meshctl auth login\` with the new --ca-sha256 and this server's new operator-token file.
    All other tokens are revoked. \`meshctl server review\` shows a suspended OpenID login.
  - A thief with the mesh secret and access to the store can read the new CA. If so, remove that
    access, run \`meshctl server rotate-secret\`, and repeat this command.`;

/** Prints each change until the rotation has ended, and returns the last status. */
async function watch(
  terminal: Terminal,
  call: Call,
  first: RotationStatus,
): Promise<RotationStatus> {
  let [status, shown, respondedMs, hintAtMs] = [first, "", terminal.nowMs(), Infinity];
  while (status.phase !== undefined) {
    const text = progressText(status, NAMES_MAX);
    if (text !== shown) {
      terminal.out(text);
      [shown, hintAtMs] = [text, terminal.nowMs() + HINT_AFTER_MS];
    } else if (terminal.nowMs() > hintAtMs && status.lagging.some((one) => !one.isSkipped)) {
      terminal.err(
        "next: run `meshctl check` on these hosts. If a host is off, run `meshctl ca rotate --skip HOST`",
      );
      hintAtMs = Infinity;
    }
    await terminal.sleep(POLL_MS);
    try {
      [status, respondedMs] = [await call(), terminal.nowMs()];
    } catch (error) {
      if (!(error instanceof CommandFailure)) throw error;
      if (terminal.nowMs() - respondedMs > UNAVAILABLE_MAX_MS)
        throw new CommandFailure(error.message, RESUME);
    }
  }
  return status;
}

const rootText = ({ caSha256 }: RotationStatus): string =>
  `the mesh's CA has the SHA-256 ${caSha256}`;

function progressText(
  { phase, isPaused, notBeforeMs, hostCount, lagging, laggingServers }: RotationStatus,
  namesMax: number,
): string {
  const names = lagging
    .toSorted((a, b) => Number(a.isSkipped) - Number(b.isSkipped))
    .slice(0, namesMax)
    .map(
      ({ name, isConnected, isSkipped }) =>
        `${name}${isSkipped ? " (skipped)" : isConnected ? "" : " (not connected)"}`,
    );
  if (lagging.length > namesMax) names.push(`${lagging.length - namesMax} more`);
  const title =
    phase === undefined ? "no rotation is running" : `${phase}: ${ROTATION_PHASES[phase]}`;
  const count = `${hostCount - lagging.length} of ${hostCount} hosts confirmed`;
  return [
    title,
    count,
    ...(names.length > 0 ? [`lagging: ${names.join(", ")}`] : []),
    ...(isPaused ? ["paused until --resume"] : []),
    ...(notBeforeMs
      ? [`clients of the SPIFFE bundle have until ${new Date(notBeforeMs).toISOString()}`]
      : []),
    ...laggingServers,
  ].join("; ");
}
