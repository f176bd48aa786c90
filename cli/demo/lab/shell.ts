// Runs short-lived system commands to completion.
import type { ExecResult } from "#agent/io/program.ts";
import { runProgram } from "#agent/io/program.ts";

export interface RunOptions {
  readonly input?: string;
  readonly env?: { readonly [name: string]: string };
  readonly timeoutMs?: number;
}

/** Rejects only if the command cannot be started, not if it fails. */
export async function run(
  command: readonly string[],
  options: RunOptions = {},
): Promise<ExecResult> {
  const result = await runProgram(command, options.timeoutMs ?? 30_000, {
    input: options.input,
    env: { ...process.env, ...options.env },
    detached: true, // Ctrl-C must reach only the demo, which then shuts down in order
    stderrCharsMax: 8 << 20,
  });
  if (result.error !== undefined) throw result.error;
  return result;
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
