// Runs a host program to completion, and kills it at a timeout.
import { spawn } from "node:child_process";

export interface Finished {
  /** 127: program not found. 124: timed out. */
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

const OUTPUT_CHARS_MAX = 16_777_216;

export function runProgram(argv: readonly string[], timeoutMs: number): Promise<Finished> {
  const [file = "", ...args] = argv;
  const PATH = `${process.env["PATH"] ?? ""}:/usr/sbin:/sbin:/usr/bin:/bin`;
  return new Promise((resolve) => {
    const child = spawn(file, args, {
      stdio: ["ignore", "pipe", "pipe"],
      timeout: timeoutMs,
      killSignal: "SIGKILL",
      env: { ...process.env, LC_ALL: "C", PATH },
    });
    const output = { stdout: "", stderr: "" };
    for (const name of ["stdout", "stderr"] as const) {
      child[name].setEncoding("utf8").on("data", (text: string) => {
        if (output[name].length < OUTPUT_CHARS_MAX) output[name] += text;
      });
    }
    child.on("error", (error: NodeJS.ErrnoException) =>
      resolve({ code: error.code === "ENOENT" ? 127 : 126, stdout: "", stderr: error.message }),
    );
    child.on("close", (code) => resolve({ code: code ?? 124, ...output }));
  });
}
