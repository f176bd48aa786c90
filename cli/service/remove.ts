// Stops the agent and removes its files for `meshctl host leave`. On a systemd host that includes the
// units. Elsewhere the process is found through its admin socket.

import { existsSync, readdirSync, rmdirSync, rmSync, statSync } from "node:fs";
import { dirname } from "node:path";
import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { WORKLOAD_API_DIR } from "#agent/api/security/svid.ts";
import {
  flowFileOf,
  GATEWAY_SHUTDOWN_DELAY_MS,
  LOG_DIR,
  stageFileOf,
} from "#agent/api/session/admin.ts";
import { isRunning } from "#agent/io/host-files.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { AdminClient, StaleAdminSocket } from "#cli/client/admin-client.ts";
import { stagingOf } from "./first-boot.ts";
import { isPackaged } from "./packaged.ts";
import { isSystemdHost, restartResolved, run, runOrFail } from "./system.ts";
import {
  ACCEPTED_GAPS_FILE,
  AGENT_CONFIG,
  AGENT_ENVIRONMENT,
  AGENT_FILES,
  AGENT_UNIT,
  AGENT_USER,
  CONTAINERS_UNIT,
  EXECUTABLE,
  HOLD_FILE,
  JOIN_DROP_IN,
  JOIN_TOKEN_FILE,
  JOIN_UNIT,
  REDIRECT_UNIT,
  RESOLVED_OPTIONS,
  SAVED_FIREWALL_UNIT,
  SERVER_UNIT_FILE,
  UNDO_UNITS,
} from "./unit-files.ts";

/** Added to the agent's own drain timeout. */
const STOP_GRACE_MS = 10_000;

const hasUnits = (): boolean =>
  isSystemdHost() && (isPackaged() || AGENT_FILES.some(({ path }) => existsSync(path)));

/** Call first, because a running agent would restore its redirect. Resolves when no agent runs. */
export async function stopAgent(options: AgentOptions, terminal: Terminal): Promise<boolean> {
  if (hasUnits()) {
    const hint = `\`systemctl status ${AGENT_UNIT}\` shows why it does not stop`;
    for (const unit of [JOIN_UNIT, AGENT_UNIT, REDIRECT_UNIT, CONTAINERS_UNIT]) {
      if (run("systemctl", "cat", unit).code !== 0) continue;
      runOrFail(hint, "systemctl", "disable", "--quiet", "--now", unit);
    }
    run("systemctl", "stop", ...UNDO_UNITS, SAVED_FIREWALL_UNIT); // fails if the units are not installed
    run("systemctl", "reset-failed", JOIN_UNIT, AGENT_UNIT, REDIRECT_UNIT); // fails when none had failed
    return true;
  }
  const pid = await pidOfAgent(options);
  if (pid === undefined) return false;
  process.kill(pid, "SIGTERM");
  const { shutdownDelayMs = GATEWAY_SHUTDOWN_DELAY_MS, drainTimeoutMs } = options;
  if (await hasEnded(pid, shutdownDelayMs + drainTimeoutMs + STOP_GRACE_MS, terminal)) return true;
  process.kill(pid, "SIGKILL");
  if (await hasEnded(pid, STOP_GRACE_MS, terminal)) return true;
  throw new CommandFailure(`the agent (pid ${pid}) does not exit`, "stop it, then leave again");
}

/**
 * The pid behind the admin socket. The agent reports it itself, so it is trusted only if that
 * process runs as the state directory's owner.
 */
async function pidOfAgent({ adminSocket, stateDir }: AgentOptions): Promise<number | undefined> {
  if (!existsSync(adminSocket)) return undefined;
  let pid: number;
  try {
    ({ pid } = await new AdminClient(adminSocket).status());
  } catch (error) {
    if (error instanceof StaleAdminSocket) return undefined;
    throw error;
  }
  const owner = statSync(stateDir, { throwIfNoEntry: false })?.uid;
  const runsAs = statSync(`/proc/${pid}`, { throwIfNoEntry: false })?.uid;
  if (Number.isInteger(pid) && pid > 1 && runsAs !== undefined && runsAs === owner) return pid;
  throw new CommandFailure(
    `${adminSocket} names process ${pid}, which does not run as the owner of ${stateDir}`,
    "give the --state-dir and --admin-socket that the agent runs with",
  );
}

async function hasEnded(pid: number, withinMs: number, terminal: Terminal): Promise<boolean> {
  const until = terminal.nowMs() + withinMs;
  for (;;) {
    if (!isRunning(pid)) return true;
    if (terminal.nowMs() > until) return false;
    await terminal.sleep(20);
  }
}

/**
 * Removes units and sockets, and returns the removed items. State, user and executable are removed
 * only with `isPurged`.
 */
export function removeFiles(options: AgentOptions, isPurged: boolean): readonly string[] {
  const removed: string[] = [];
  const remove = (path: string): void => {
    if (!existsSync(path)) return;
    rmSync(path, { recursive: true, force: true });
    removed.push(path);
  };
  const hadUnits = hasUnits();
  for (const { path } of hadUnits ? AGENT_FILES : []) remove(path);
  if (hadUnits) run("systemctl", "daemon-reload");
  if (removed.includes(RESOLVED_OPTIONS)) {
    removeIfEmpty(dirname(RESOLVED_OPTIONS));
    restartResolved();
  }
  remove(options.adminSocket);
  remove(flowFileOf(options.adminSocket));
  remove(stageFileOf(options.adminSocket));
  removeIfEmpty(dirname(options.adminSocket));
  for (const path of stagingOf(options.stateDir)) remove(path);
  if (!isPurged) return removed;
  remove(options.stateDir);
  removeIfEmpty(dirname(options.stateDir));
  if (!hadUnits) return removed;
  remove(WORKLOAD_API_DIR);
  remove(LOG_DIR); // the unit created it; a custom --log-dir belongs to the operator
  remove(AGENT_CONFIG);
  remove(AGENT_ENVIRONMENT);
  remove(JOIN_TOKEN_FILE);
  remove(JOIN_DROP_IN);
  removeIfEmpty(dirname(JOIN_DROP_IN));
  remove(ACCEPTED_GAPS_FILE);
  remove(HOLD_FILE);
  removeIfEmpty(dirname(AGENT_CONFIG));
  if (isPackaged()) return removed; // the package owns the user and the executable
  if (run("getent", "passwd", AGENT_USER).code === 0) {
    runOrFail(
      "stop the processes that still run as this user: `ps -u ironmesh`",
      "userdel",
      AGENT_USER,
    );
    removed.push(`user ${AGENT_USER}`);
  }
  if (!existsSync(SERVER_UNIT_FILE)) remove(EXECUTABLE);
  return removed;
}

function removeIfEmpty(directory: string): void {
  const isOurs = directory.includes("ironmesh");
  if (isOurs && existsSync(directory) && readdirSync(directory).length === 0) rmdirSync(directory);
}
