// Distinguishes a stop of the agent's systemd unit from a restart. Both send SIGTERM, but only
// after a restart does a new process adopt the stored sockets.
import { existsSync, readFileSync } from "node:fs";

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
export function isUnitStopping(): Promise<boolean> {
  const { execFile } = process.getBuiltinModule("node:child_process"); // loaded lazily, to keep it out of startup
  const args = ["list-jobs", "--no-legend", "--no-pager", "--full"];
  return new Promise((resolve) => {
    execFile("systemctl", args, { timeout: TIMEOUT_MS }, (error, jobs) => {
      if (error !== null) resolve(existsSync("/run/nologin"));
      else resolve(hasStopJob(jobs, readFileSync("/proc/self/cgroup", "utf8")));
    });
  });
}
