// A network namespace with nothing in it, for as long as somebody needs one: rules can be tried in it, by the real programs on the real
// kernel, without this host's own being touched.
import { spawn } from "node:child_process";
import { err, ok, type Result } from "../base/result.ts";
import { hostRunner, type Runner } from "../os/process/exec.ts";

export interface EmptyNetwork {
  readonly runner: Runner;
  close(): void;
}

/** It ends with this process at the latest: what keeps it reads from a pipe of ours. */
export function openEmptyNetwork(): Promise<Result<EmptyNetwork, string>> {
  return new Promise((resolve) => {
    const child = spawn("unshare", ["--net", "--", "sh", "-c", "echo up; exec cat"], {
      stdio: ["pipe", "pipe", "pipe"],
      env: { ...process.env, PATH: `${process.env["PATH"] ?? ""}:/usr/bin:/bin` },
    });
    let stderr = "";
    child.stdin.on("error", () => {}); // it left first: told below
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
