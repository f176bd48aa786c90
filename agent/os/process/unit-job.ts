// Tells a stop of the agent's unit from a restart. Both send the same SIGTERM, but only after a restart does a process take kept sockets up.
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

/** Without D-Bus the manager does not answer: only a shutdown is recognized then, by the file that keeps users from logging in. */
export function isUnitStopping(): Promise<boolean> {
  const { execFile } = process.getBuiltinModule("node:child_process"); // not at the start
  const args = ["list-jobs", "--no-legend", "--no-pager", "--full"];
  return new Promise((resolve) => {
    execFile("systemctl", args, { timeout: TIMEOUT_MS }, (error, jobs) => {
      if (error !== null) resolve(existsSync("/run/nologin"));
      else resolve(hasStopJob(jobs, readFileSync("/proc/self/cgroup", "utf8")));
    });
  });
}
