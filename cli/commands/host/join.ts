// Implements `meshctl join`: makes this host a member of the mesh, and installs and starts the
// agent's service.
import { type Command, Option } from "commander";
import {
  type AgentOptions,
  MANUAL_SETUP_PAGE,
  STATE_DIR,
} from "#agent/api/options/agent-options.ts";
import type { AttestationOptions } from "#agent/api/session/attestation.ts";
import { isNamePattern, parseJoinToken } from "#agent/api/session/join-token.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { readSecret } from "#cli/base/secret.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { AdminClient } from "#cli/client/admin-client.ts";
import type { AddCommand, CommandContext, OptionsOf } from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { parseAgentOptions } from "#cli/options/agent-options.ts";
import { orInstalledConfig } from "#cli/service/agent-args.ts";
import { joinWhenReady } from "#cli/service/first-boot.ts";
import {
  installJoinUnit,
  installService,
  refuseSelfInstall,
  startService,
} from "#cli/service/install.ts";
import { readMembership, whyNotServing } from "#cli/service/membership.ts";
import {
  refuseForeground,
  refuseGaps,
  refuseTakenPorts,
  TOKEN_UNUSED,
} from "#cli/service/start-checks.ts";
import { isRoot, isSystemdHost, run as runProgram } from "#cli/service/system.ts";
import {
  AGENT_CONFIG,
  AGENT_UNIT,
  AGENT_USER,
  JOIN_TOKEN_FILE,
  JOIN_UNIT,
} from "#cli/service/unit-files.ts";
import { warningFor } from "#cli/token-argument.ts";
import { argumentsOf, attestationOf, withAttestationOptions } from "./attestation-options.ts";
import { printHostProblems } from "./check.ts";

/** Timeout from the start of the service to its first served version. */
const SERVING_MAX_MS = 15_000;

const defineJoin = (program: Command) =>
  withAttestationOptions(program.command("join"))
    .summary("join this host to the mesh")
    .description(
      "Joins the mesh with a token from `meshctl host token create`, or with --server by a rule from `meshctl host rule set`. It verifies the server, generates the host's key and requests its first certificate. As root on a systemd host, it then installs and starts the agent's service. Elsewhere, run `meshctl agent` as a dedicated user.",
    )
    .argument(
      "[token]",
      "join token; omit it or pass - to use standard input or a prompt, because other users can read arguments",
    )
    .option("--token-file <file>", "file with the token; only its owner may have access")
    .option("--state-dir <dir>", "directory for the host's keys and state", STATE_DIR)
    .option("--run", "run the agent in the foreground afterwards, and install nothing; not as root")
    .option("--no-service", "do not install or start the agent's service")
    .option("--no-check", "do not run `meshctl check` afterwards")
    .option(
      "--name <name>",
      "with a group token or --server: name of this host (default: derived from its hostname)",
    )
    .option(
      "--accept-gap <names>",
      "join although this kernel or nft weakens the guard in these ways, which `meshctl check` names: table-owner, socket-wildcard",
      (names) => names.split(","),
    )
    .addOption(
      new Option(
        "--wait",
        "wait for --token-file, and retry until the host has joined; do nothing if it already has",
      ).conflicts("run"),
    )
    .addOption(
      new Option(
        "--at-boot",
        `install and start ${JOIN_UNIT}, which joins at --server, or as soon as ${JOIN_TOKEN_FILE} exists`,
      ).conflicts(["run", "wait", "name", "tokenFile"]),
    );
type JoinOptions = OptionsOf<typeof defineJoin>;

export const addJoin: AddCommand = (program, cli) => {
  const command = defineJoin(program).action((arg, given) => join(cli, arg, given));
  examples(
    command,
    "meshctl join -",
    "meshctl join --token-file /root/token",
    "meshctl join --at-boot",
    "meshctl join --at-boot --server https://mesh-1:15010 --ca-sha256 5e0f...",
  );
};

async function join(
  cli: CommandContext,
  arg: string | undefined,
  given: JoinOptions,
): Promise<void> {
  const { terminal, programs } = cli;
  const { stateDir, run } = given;
  const begunMs = terminal.nowMs();
  const installs =
    given.service && run !== true && stateDir === STATE_DIR && isSystemdHost() && isRoot();
  const attestation = attestationOf(given, arg ?? given.tokenFile);
  if (given.atBoot ?? given.wait) return joinUnattended(cli, arg, given, installs, attestation);
  // The token is single-use, so check for obstacles on this host first.
  const foreground = run === true ? await foregroundOptions(cli, stateDir) : undefined;
  if (installs) await preflight(cli, given.acceptGap);
  else await checkGuard(cli, foreground, given.acceptGap);
  const means = attestation ?? (await readToken(terminal, arg, given.tokenFile));
  if (installs) installFor(means);
  terminal.out(await joinOnce(cli, means, given));
  if (installs) {
    startService(stateDir);
    terminal.out(
      `${await untilServing(cli)} ${seconds(terminal.nowMs() - begunMs)} after the start`,
    );
    if (given.check) await printHostProblems(cli, [], "here");
    terminal.err("next: meshctl status --agent, or apply a Workload that names this host");
    return;
  }
  if (given.check) await printHostProblems(cli, ["--state-dir", stateDir], "to_come");
  if (foreground !== undefined) return programs.agent(foreground);
  const where = stateDir === STATE_DIR ? "" : ` --state-dir ${stateDir}`;
  terminal.err(`next: run \`meshctl agent${where}\` as a dedicated user; see ${MANUAL_SETUP_PAGE}`);
}

function installFor(means: string | AttestationOptions): void {
  const parsed = typeof means === "string" ? parseJoinToken(means) : undefined;
  if (parsed?.ok === false)
    throw usage(parsed.error, "ask an operator: meshctl host token create --host HOST");
  installService();
}

/**
 * Returns a line for the user. A member does not use a group token or rule again, because it would count
 * twice against the group's limit.
 */
async function joinOnce(
  { programs }: CommandContext,
  means: string | AttestationOptions,
  { stateDir, name }: JoinOptions,
): Promise<string> {
  const parsed = typeof means === "string" ? parseJoinToken(means) : undefined;
  const isForGroup = parsed === undefined || (parsed.ok && isNamePattern(parsed.value.host));
  const membership = isForGroup ? await readMembership(stateDir) : undefined;
  if (membership?.is === "member")
    return `${membership.host} is a member already${parsed ? ", so the token was not used" : ""}; to join anew, run \`meshctl host leave\` first`;
  const joined = await programs.join(means, stateDir, { name });
  if (!joined.ok) throw new CommandFailure(joined.error.message, joined.error.hint || undefined);
  return `${joined.value.host} has joined ${joined.value.trustDomain}`;
}

async function joinUnattended(
  cli: CommandContext,
  arg: string | undefined,
  { atBoot, tokenFile, stateDir, name, service, acceptGap }: JoinOptions,
  installs: boolean,
  attestation: AttestationOptions | undefined,
): Promise<void> {
  if (atBoot === true) {
    if (arg !== undefined || stateDir !== STATE_DIR || !service)
      throw usage(
        "--at-boot takes no token and no option but --accept-gap and those of --server",
        `put the token into ${JOIN_TOKEN_FILE}`,
      );
    installJoinUnit(acceptGap ?? [], attestation && argumentsOf(attestation));
    const when = attestation ? "a rule admits this machine" : `${JOIN_TOKEN_FILE} exists`;
    cli.terminal.out(`${JOIN_UNIT} is enabled: it joins as soon as ${when}`);
    return;
  }
  const source = attestation ?? tokenFile;
  if (arg !== undefined || source === undefined || source === "-")
    throw usage("--wait reads the token from a file", "name the file with --token-file");
  const prepare = async (): Promise<void> => {
    await preflight(cli, acceptGap);
    installService();
  };
  if (!installs) await checkGuard(cli, undefined, acceptGap);
  await joinWhenReady(cli, {
    source,
    stateDir,
    name,
    prepare: installs ? prepare : undefined,
  });
}

async function readToken(
  terminal: Terminal,
  arg: string | undefined,
  file: string | undefined,
): Promise<string> {
  if (arg !== undefined && file !== undefined)
    throw usage("the token is given twice", "leave out one of `-` and --token-file");
  const isInline = arg !== undefined && arg !== "-";
  const token = isInline ? arg.trim() : await readSecret(terminal, "join token", file);
  const warning = file === undefined ? warningFor("meshctl join", arg, token) : undefined;
  if (warning !== undefined) terminal.err(warning);
  return token;
}

/** Throws if the agent of --run would not start. */
async function foregroundOptions(
  { programs }: CommandContext,
  stateDir: string,
): Promise<AgentOptions> {
  const options = parseAgentOptions(["--state-dir", stateDir]);
  refuseForeground(options);
  refuseTakenPorts();
  const known = await programs.refuseHost(options);
  if (known === undefined) return options;
  throw new CommandFailure(
    known,
    `join with --no-service, then run \`meshctl agent --no-dns\`; ${TOKEN_UNUSED}`,
  );
}

/**
 * See refuseGaps(). Resolves to true if this host lacks any feature. Without `options`, the operator
 * starts the agent later, and may still install nft or run it without a redirect.
 */
async function checkGuard(
  { programs }: CommandContext,
  options: AgentOptions | undefined,
  accepted: readonly string[] = [],
): Promise<boolean> {
  const used = options ?? parseAgentOptions(orInstalledConfig([]));
  const found = used.redirect === "none" ? [] : await programs.kernelGaps(used);
  refuseGaps(options ? found : found.filter(({ name }) => name !== "nft"), accepted);
  return found.length > 0;
}

/** Throws, before any change, if this host cannot run the service. */
async function preflight(cli: CommandContext, accepted?: readonly string[]): Promise<void> {
  const { programs } = cli;
  refuseSelfInstall("join with --no-service and run the agent yourself");
  refuseTakenPorts(Number.parseInt(runProgram("id", "-u", AGENT_USER).out, 10));
  const options = parseAgentOptions(orInstalledConfig([]));
  // On an old kernel, dry-run the redirect first.
  if (await checkGuard(cli, options, accepted)) {
    const dryRun = await programs.tryRedirect(options);
    if (dryRun.is === "fails")
      throw new CommandFailure(
        `the redirect does not work on this kernel: ${dryRun.reason}`,
        `\`meshctl check\` lists the missing features; ${TOKEN_UNUSED}`,
      );
  }
  const known = await programs.refuseHost(options);
  if (known !== undefined)
    throw new CommandFailure(
      known,
      `put the agent's options in ${AGENT_CONFIG}, one a line without dashes (\`no-dns\`); ${TOKEN_UNUSED}`,
    );
}

/**
 * Waits until the agent serves a version and has a session. A host that joins again serves from its
 * disk first, and the checks would report the missing session.
 */
async function untilServing({ terminal }: CommandContext): Promise<string> {
  const untilMs = terminal.nowMs() + SERVING_MAX_MS;
  const config = parseAgentOptions(["--config", AGENT_CONFIG]);
  const admin = new AdminClient(config.adminSocket);
  for (;;) {
    const status = await admin.status();
    const why = whyNotServing(status);
    const isLate = terminal.nowMs() > untilMs;
    if (why === undefined && (status.server.isConnected || isLate))
      return `its agent is up and serves version ${status.epoch}.${status.version},`;
    if (isLate)
      throw new CommandFailure(
        `the agent runs but serves nothing: ${why}`,
        `\`journalctl -u ${AGENT_UNIT} -n 50\` shows the reason; the agent keeps retrying`,
      );
    await terminal.sleep(20);
  }
}

const seconds = (ms: number): string => `${(ms / 1_000).toFixed(1)} s`;
