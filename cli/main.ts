// Entry point of the executable. Wires the CLI to the agent, the server and the redirect. Each is
// loaded only when it runs, so that `meshctl agent` and operator commands do not pay for each
// other's code.

import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { ignoreHangup, ignoreUserSignals } from "#agent/os/process/signals.ts";
import type { RedirectVerb } from "#agent/redirect/auto-revert.ts";
import { CommandFailure } from "./base/failure.ts";
import { safeText } from "./base/safe-text.ts";
import { exitAfterOutput, processTerminal } from "./base/terminal.ts";
import { offlinePrograms } from "./offline-programs.ts";
import type { ApplyOptions, Programs } from "./options/programs.ts";
import { TOKEN_MEMFD_NAME, withoutToken } from "./token-argument.ts";

const PROGRAMS: Programs = {
  ...offlinePrograms(async () => (await import("#agent/os/sys/thread-cpu.ts")).threadCpuMs),
  agent: async (options) => {
    const checkUpgrade = async () =>
      (await import("./upgrade-check/upgrade-check.ts")).refuseUnconfirmed(options, PROGRAMS);
    return (await import("#agent/main.ts")).runAgent(options, checkUpgrade).catch(withSetupHint);
  },
  server: async (options) => {
    ignoreHangup();
    return (await import("#registry/main.ts")).runServer(options).catch(withSetupHint);
  },
  checkServer: async (options) => (await import("#registry/main.ts")).loadServerConfig(options),
  rotateSecret: async (options) => (await import("#registry/main.ts")).rotateSecret(options),
  migrate: async (options) => (await import("#registry/main.ts")).migrateServer(options),
  backups: async () => (await import("#registry/main.ts")).openBackups(),
  ca: async (options) => (await import("#registry/main.ts")).openCa(options),
  join: async (means, stateDir, choice) => {
    const deps = { wallMs: () => Date.now(), log: await stderrLog(), env: process.env };
    if (typeof means !== "string") {
      const attested = await import("#agent/control/identity/attestation/attested-join.ts");
      return attested.joinByAttestation(means, stateDir, deps, choice);
    }
    const { joinHost } = await import("#agent/control/identity/join.ts");
    return joinHost(means, stateDir, deps, choice);
  },
  redirect,
  containers: async (report) =>
    (await import("#agent/os/host/container-runtimes.ts")).reportContainers(report),
  readStoredState: async (options) =>
    (await import("#agent/control/upgrade/stored-state.ts")).readStoredState(
      options,
      await stderrLog(),
    ),
  probeFirewall: async (paths) =>
    (await import("#agent/redirect/guard/upgrade-probes.ts")).probeBesideOldGuard(paths),
  findClosures: async (...args) =>
    (await import("#agent/redirect/closures.ts")).findClosures(...args),
  tryRedirect: dryRunRedirect,
  kernelGaps: async ({ mode, dns }) => {
    const [{ kernelGaps }, { hostRunner }, { kernelHasIpv6 }] = await Promise.all([
      import("#agent/redirect/dry-run.ts"),
      import("#agent/os/process/exec.ts"),
      import("#agent/os/host/host-facts.ts"),
    ]);
    return kernelGaps({ backend: "nft", mode, dns, hasIpv6: kernelHasIpv6() }, hostRunner());
  },
  refuseHost: async ({ dns, redirect: how }) => {
    if (!dns || how === "none") return undefined;
    const [{ capturedOf }, { readHostResolvers }, { refuseResolvers }] = await Promise.all([
      import("#agent/control/host/resolver-watcher.ts"),
      import("#agent/os/host/host-resolvers.ts"),
      import("#agent/redirect/plan/input.ts"),
    ]);
    return refuseResolvers(capturedOf(readHostResolvers()));
  },
};

/** Rethrows a daemon's startup error, with the next action if it is about file permissions. */
async function withSetupHint(error: unknown): Promise<never> {
  const isDenied = ["EACCES", "EPERM"].includes(codeOf(error) ?? "");
  if (!(isDenied && error instanceof Error && "path" in error) || "hint" in error) throw error;
  const { MANUAL_SETUP_PAGE } = await import("#agent/api/options/agent-options.ts");
  throw Object.assign(error, {
    hint: `as root, create the directory and give it to this user; see ${MANUAL_SETUP_PAGE}`,
  });
}

async function dryRunRedirect({ redirect: backend, mode, dns }: AgentOptions) {
  const [{ dryRunRedirect: tryRedirect }, { openEmptyNetwork }, { kernelHasIpv6 }] =
    await Promise.all([
      import("#agent/redirect/dry-run.ts"),
      import("#agent/redirect/empty-network.ts"),
      import("#agent/os/host/host-facts.ts"),
    ]);
  const chosen = backend === "none" ? "auto" : backend;
  return tryRedirect({ backend: chosen, mode, dns, hasIpv6: kernelHasIpv6() }, openEmptyNetwork);
}

async function stderrLog() {
  const { LineLog } = await import("#agent/base/log.ts");
  const write = (line: string): void => void process.stderr.write(line);
  return new LineLog("warn", { write, wallMs: () => Date.now() });
}

async function redirect(verb: RedirectVerb, options: AgentOptions, how: ApplyOptions = {}) {
  if (verb === "watchdog") ignoreHangup();
  const [agent, tool, { readStoredSnapshot }, facts, { hostRunner }, users, names] =
    await Promise.all([
      import("#agent/control/state/options.ts"),
      import("#agent/redirect/command.ts"),
      import("#agent/control/config/stored-snapshot.ts"),
      import("#agent/os/host/host-facts.ts"),
      import("#agent/os/process/exec.ts"),
      import("#agent/os/host/host-users.ts"),
      Promise.all([
        import("#agent/control/host/resolver-watcher.ts"),
        import("#agent/os/host/host-resolvers.ts"),
      ]),
    ]);
  const [{ capturedOf }, { readHostResolvers }] = names;
  const { stateDir } = options;
  const stored = { build: agent.AGENT_BUILD, addresses: facts.hostAddresses() };
  const log = await stderrLog();
  const { RedirectCommand } = await import("#agent/redirect/auto-revert.ts");
  const { StateFiles } = await import("#agent/io/state-files.ts");
  const { systemTimers } = await import("#agent/os/sys/clock.ts");
  const files = new StateFiles(stateDir, { timers: systemTimers(), log });
  const { ContainerCgroups } = await import("#agent/os/host/container-cgroups.ts");
  return new RedirectCommand(
    {
      ...agent.redirectSettingsOf(options),
      agentUid: tool.ownerOfDirectory(stateDir) ?? process.getuid?.() ?? 0,
      resolvers: options.dns ? capturedOf(readHostResolvers()) : [],
      searchDomains: readHostResolvers().searchDomains,
      hasIpv6: how.isBoot === true ? facts.kernelHasIpv6() : facts.listensIpv6(),
    },
    {
      ...how,
      print: (line) => void process.stderr.write(`${safeText(line)}\n`),
      runner: hostRunner(),
      owners: users.ownersOfHost(hostRunner(), new ContainerCgroups(files)),
      loadSnapshot: () => readStoredSnapshot(stored, { files, log }),
    },
  ).run(verb);
}

try {
  await exitAfterOutput(await main(process.argv.slice(2)));
} catch (error) {
  const { reportFailure } = await import("./run.ts");
  await exitAfterOutput(await reportFailure(error, processTerminal()));
}

/** Returns the exit code. */
async function main(args: string[]): Promise<number> {
  await ignoreUserSignals();
  const hidden = withoutToken(args);
  if (hidden !== undefined) {
    // Do this first: while the token is among the arguments, every user of the host can read it.
    const { restartWith } = await import("#agent/os/process/restart.ts");
    restartWith(hidden.args, { name: TOKEN_MEMFD_NAME, text: hidden.token });
  }
  const [first, ...rest] = args;
  const isInfoOnly = ["--help", "-h", "--check-config"].some((arg) => rest.includes(arg));
  if (first === "agent" && !isInfoOnly) return startAgent(rest);
  if (first === "server" && !isInfoOnly)
    (await import("#agent/os/process/runtime-options.ts")).useServerRuntimeOptions();
  const { runCli } = await import("./run.ts");
  return runCli(args, processTerminal(), PROGRAMS);
}

/**
 * Bypasses commander and all CLI packages, because every millisecond from exec to the first request
 * counts.
 */
async function startAgent(options: readonly string[]): Promise<number> {
  const { useRuntimeOptions } = await import("#agent/os/process/runtime-options.ts");
  useRuntimeOptions();
  ignoreHangup();
  const { prepareThread } = await import("#agent/os/sys/thread.ts");
  prepareThread();
  const { parseAgentOptions } = await import("./options/agent-options.ts");
  try {
    await PROGRAMS.agent(parseAgentOptions(options));
    return 0;
  } catch (error) {
    const reason = messageOf(error);
    (await import("#agent/os/process/successor.ts")).reportFailedStart(reason);
    const { EXIT_RESTART_REQUIRED, requiresRestart } = await import("#agent/api/session/admin.ts");
    throw requiresRestart(reason)
      ? new CommandFailure(reason, undefined, EXIT_RESTART_REQUIRED)
      : error;
  }
}
