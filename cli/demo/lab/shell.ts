// Runs short-lived system commands to completion.
import { spawn } from "node:child_process";

export interface Finished {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** Limit on the captured output. */
const OUTPUT_BYTES_MAX = 8_388_608;

export interface RunOptions {
  readonly input?: string;
  readonly env?: { readonly [name: string]: string };
  readonly timeoutMs?: number;
}

/** Rejects only if the command cannot be started, not if it fails. */
export function run(command: readonly string[], options: RunOptions = {}): Promise<Finished> {
  const [file = "", ...args] = command;
  const { promise, resolve, reject } = Promise.withResolvers<Finished>();
  const child = spawn(file, args, {
    env: { ...process.env, ...options.env },
    // Own session, so that Ctrl-C reaches only the demo, which then shuts down in order.
    detached: true,
    stdio: ["pipe", "pipe", "pipe"],
    timeout: options.timeoutMs ?? 30_000,
    killSignal: "SIGKILL",
  });
  const output = { stdout: "", stderr: "" };
  for (const name of ["stdout", "stderr"] as const) {
    child[name].setEncoding("utf8");
    child[name].on("data", (text: string) => {
      if (output[name].length < OUTPUT_BYTES_MAX) output[name] += text;
    });
  }
  child.on("error", reject);
  child.on("close", (code) => resolve({ code: code ?? -1, ...output }));
  child.stdin.on("error", () => undefined); // the command need not read its input
  child.stdin.end(options.input ?? "");
  return promise;
}

/** Like run(), but returns stdout, and throws with the command's output if it fails. */
export async function runOrThrow(
  command: readonly string[],
  options: RunOptions = {},
): Promise<string> {
  const finished = await run(command, options);
  if (finished.code === 0) return finished.stdout;
  const output = (finished.stderr || finished.stdout).trim();
  throw new Error(`${command.slice(0, 8).join(" ")} exited with ${finished.code}: ${output}`);
}
