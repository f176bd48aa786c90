// Creates a temporary, empty network namespace. Rules can be tested there with the real programs
// and kernel, without touching the host's own rules.

import { spawn } from "node:child_process";
import { err, ok, type Result } from "#agent/base/result.ts";
import { childDirectory } from "#agent/io/program.ts";
import { hostRunner, type Runner } from "#agent/os/process/exec.ts";

export interface EmptyNetwork {
  readonly runner: Runner;
  close(): void;
}

/**
 * The namespace ends with this process at the latest, because the process that keeps it alive reads
 * from our pipe.
 */
export function openEmptyNetwork(): Promise<Result<EmptyNetwork, string>> {
  return new Promise((resolve) => {
    const child = spawn("unshare", ["--net", "--", "sh", "-c", "echo up; exec cat"], {
      stdio: ["pipe", "pipe", "pipe"],
      cwd: childDirectory(),
      env: { ...process.env, PATH: `${process.env["PATH"] ?? ""}:/usr/bin:/bin` },
    });
    let stderr = "";
    child.stdin.on("error", () => {}); // it exited early, which the close handler reports
    child.stderr.setEncoding("utf8").on("data", (text: string) => {
      if (stderr.length < 1_000) stderr += text;
    });
    child.on("error", (error) => resolve(err(error.message)));
    child.on("close", () => resolve(err(stderr.trim() || "unshare ended")));
    child.stdout.once("data", () => {
      const runner = hostRunner(["nsenter", `--net=/proc/${child.pid}/ns/net`, "--"]);
      resolve(ok({ runner, close: () => child.stdin.end() }));
    });
  });
}
