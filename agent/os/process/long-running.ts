// Starts programs that run for long, and tracks them by pid. Call these through blocking-calls.ts.
import type { ChildProcess, StdioOptions } from "node:child_process";
import { err, ok, type Result } from "#agent/base/result.ts";
import { spawnProgram } from "#agent/io/program.ts";

export interface StartOptions {
  readonly stdio: StdioOptions;
  readonly env: NodeJS.ProcessEnv;
  /** Gives it a session of its own. waitForProgram() is then not available. */
  readonly detached?: boolean;
}

export interface ProgramEnd {
  /** The exit code, or the signal's name. */
  readonly status: number | string;
  /** The latest output, if that descriptor is a pipe. */
  readonly lastError: string;
}

/** An entry stays until waitForProgram() has returned. */
const started = new Map<number, { child: ChildProcess; ended: Promise<ProgramEnd> }>();

/** Resolves to the pid. The program has its copies of the descriptors by then. */
export function startProgram(
  [file = "", ...args]: readonly string[],
  options: StartOptions,
): Promise<Result<number, string>> {
  const child = spawnProgram(file, args, options);
  const { pid, stdin, stderr } = child;
  if (pid === undefined)
    return new Promise((resolve) => child.on("error", ({ message }) => resolve(err(message))));
  let lastError = "";
  stderr?.setEncoding("utf8").on("data", (text: string) => {
    lastError = text.trim().slice(-300);
  });
  stdin?.on("error", () => {}); // it has exited, which waitForProgram() reports
  if (!stdin) child.unref(); // it may outlive this process
  const ended = new Promise<ProgramEnd>((resolve) =>
    child.on("close", (code, signal) => resolve({ status: code ?? `${signal}`, lastError })),
  );
  if (options.detached !== true) started.set(pid, { child, ended });
  return Promise.resolve(ok(pid));
}

/** Call it once for each program that is not detached. */
export async function waitForProgram(pid: number): Promise<ProgramEnd> {
  const end = await started.get(pid)?.ended;
  started.delete(pid);
  if (end === undefined) throw new Error(`this thread did not start process ${pid}`);
  return end;
}

/** `undefined` closes its input. Does nothing once it has ended. */
export function writeToProgram(pid: number, text: string | undefined): void {
  const input = started.get(pid)?.child.stdin;
  if (text === undefined) input?.end();
  else input?.write(text);
}
