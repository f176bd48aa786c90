// Runs the host's programs synchronously for the installer.
import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { readText } from "#agent/io/host-files.ts";
import { childDirectory, systemEnvironment } from "#agent/io/program.ts";
import { CommandFailure } from "#cli/base/failure.ts";

/** systemd is this host's init (sd_booted(3)). */
export const isSystemdHost = (): boolean => existsSync("/run/systemd/system");

export const isRoot = (): boolean => process.getuid?.() === 0;

export interface RunResult {
  readonly code: number;
  readonly stderr: string;
  readonly out: string;
}

/** Longer than a unit's TimeoutStartSec, after which systemd reports a failed start. */
const RUN_MAX_MS = 60_000;

export function run(...command: readonly string[]): RunResult {
  const [file = "", ...args] = command;
  const env = systemEnvironment();
  const done = spawnSync(file, args, {
    encoding: "utf8",
    timeout: RUN_MAX_MS,
    env,
    cwd: childDirectory(),
  });
  const missing = done.error === undefined ? "" : done.error.message;
  return {
    code: done.status ?? 127,
    stderr: `${done.stderr ?? ""}${missing}`.trim(),
    out: (done.stdout ?? "").trim(),
  };
}

export function runOrFail(hint: string, ...command: readonly string[]): void {
  const { code, stderr } = run(...command);
  if (code !== 0)
    throw new CommandFailure(`${command.join(" ")} ended with ${code}: ${stderr}`, hint);
}

/**
 * Whether programs query systemd-resolved through NSS instead of DNS (nss-resolve(8)). Matches the
 * agent's check (agent/os/host/host-resolvers.ts).
 */
export const usesNssResolve = (): boolean =>
  /^\s*hosts:.*\sresolve(\s|$)/m.test(readText("/etc/nsswitch.conf") ?? "");

/** Restarts systemd-resolved if it is running, so that it rereads its options. */
export const restartResolved = (): RunResult => run("systemctl", "try-restart", "systemd-resolved");
