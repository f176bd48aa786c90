// Distinguishes a stop of the agent's systemd unit from a restart. Both send SIGTERM, but only
// after a restart does a new process adopt the stored sockets.
import { existsSync, readFileSync } from "node:fs";
import { runProgram } from "#agent/io/program.ts";

const TIMEOUT_MS = 1_500;

/** `jobs`: output of `systemctl list-jobs`. `cgroup`: /proc/self/cgroup. */
export function hasStopJob(jobs: string, cgroup: string): boolean {
  const unit = /\/([^/\n]+\.service)$/m.exec(cgroup)?.[1];
  return jobs.split("\n").some((line) => {
    const [, name, type] = line.trim().split(/\s+/);
    return unit !== undefined && name === unit && type === "stop";
  });
}

/** Without D-Bus, systemctl fails. Only a system shutdown is then recognized, by /run/nologin. */
export async function isUnitStopping(): Promise<boolean> {
  const command = ["systemctl", "list-jobs", "--no-legend", "--no-pager", "--full"];
  const { code, stdout } = await runProgram(command, TIMEOUT_MS);
  if (code !== 0) return existsSync("/run/nologin");
  return hasStopJob(stdout, readFileSync("/proc/self/cgroup", "utf8"));
}
