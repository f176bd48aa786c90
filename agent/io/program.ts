// Runs a program to completion, and kills it at a timeout.
import type {
  ChildProcess,
  ChildProcessWithoutNullStreams,
  SpawnOptions,
} from "node:child_process";
import { closeSync, constants, existsSync, openSync, readSync } from "node:fs";

export interface ExecResult {
  /** As in a shell: 124 after a timeout or a signal, 126 if it cannot start, 127 if it is missing. */
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
  /** Set if the program did not start. */
  readonly error?: Error;
  /** It timed out, or the host lacked the resources to start or finish it. Its failure says nothing about its input. */
  readonly isKilled?: true;
}

interface ProgramOptions {
  readonly input?: string | undefined;
  /** Default: systemEnvironment(). */
  readonly env?: NodeJS.ProcessEnv;
  /** Gives it a session of its own, which the terminal's Ctrl-C does not reach. */
  readonly detached?: boolean;
  readonly stderrCharsMax?: number;
}

export const TIMED_OUT = 124;
const EXHAUSTED = ["EAGAIN", "ENOMEM", "EMFILE", "ENFILE"];
const STDOUT_CHARS_MAX = 64 << 20;

/** Never rejects because of the program. Output beyond the limits is dropped. */
export function runProgram(
  [file = "", ...args]: readonly string[],
  timeoutMs: number,
  {
    input = "",
    env = systemEnvironment(),
    detached = false,
    stderrCharsMax = 65_536,
  }: ProgramOptions = {},
): Promise<ExecResult> {
  return new Promise((resolve) => {
    const options = { env, detached, timeout: timeoutMs, killSignal: "SIGKILL" } as const;
    const child = spawnProgram(file, args, options) as ChildProcessWithoutNullStreams;
    const charsMax = { stdout: STDOUT_CHARS_MAX, stderr: stderrCharsMax };
    const output = { stdout: "", stderr: "" };
    for (const name of ["stdout", "stderr"] as const)
      child[name].setEncoding("utf8").on("data", (text: string) => {
        if (output[name].length < charsMax[name]) output[name] += text;
      });
    child.on("error", (error: NodeJS.ErrnoException) =>
      resolve({
        code: error.code === "ENOENT" ? 127 : 126,
        stdout: "",
        stderr: error.message,
        error,
        ...(EXHAUSTED.includes(error.code ?? "") && { isKilled: true }),
      }),
    );
    child.on("close", (code, signal) => {
      if (signal !== null) output.stderr += ` (ended by ${signal})`;
      resolve({
        code: code ?? TIMED_OUT,
        ...output,
        ...(signal === "SIGKILL" && { isKilled: true }),
      });
    });
    child.stdin.on("error", () => {}); // it exited before reading all input; its exit code gives the reason
    child.stdin.end(input);
  });
}

/**
 * Runs a program without input and output, in its own process group. Kills the whole group at the
 * timeout. `error` is the reason why it did not start.
 */
export function runInGroup(
  [file = "", ...args]: readonly string[],
  timeoutMs: number,
  env: NodeJS.ProcessEnv,
): Promise<{ readonly code: number | null } | { readonly error: string }> {
  const child = spawnProgram(file, args, { stdio: "ignore", detached: true, env });
  const timer = setTimeout(() => {
    try {
      if (child.pid !== undefined) process.kill(-child.pid, "SIGKILL");
    } catch {
      // The process has just exited.
    }
  }, timeoutMs);
  return new Promise<Awaited<ReturnType<typeof runInGroup>>>((resolve) => {
    child.on("error", (error: NodeJS.ErrnoException) =>
      resolve({ error: error.code ?? error.message }),
    );
    child.on("exit", (code) => resolve({ code }));
  }).finally(() => clearTimeout(timer));
}

/**
 * A child has copies of all our descriptors until the kernel has read the start of its file
 * (execve(2)), and a connection that we close stays open meanwhile. So we wait for the disk first.
 */
export function spawnProgram(
  file: string,
  args: readonly string[],
  options: SpawnOptions,
): ChildProcess {
  const directories = (options.env ?? process.env)["PATH"]?.split(":") ?? [];
  (file.includes("/") ? [file] : directories.map((one) => `${one}/${file}`)).some(readFirstPage);
  // Loaded lazily, to keep it out of startup.
  return process
    .getBuiltinModule("node:child_process")
    .spawn(file, args, { cwd: childDirectory(), ...options });
}

/**
 * Deno makes a child enter the working directory again, and so starts no program after `sudo -u` in
 * another user's home. No relative path works there anyway.
 */
export const childDirectory = (): string | undefined => (existsSync(".") ? undefined : "/");

function readFirstPage(path: string): boolean {
  let fd: number | undefined;
  try {
    fd = openSync(path, constants.O_RDONLY | constants.O_NONBLOCK);
    return readSync(fd, Buffer.allocUnsafe(4_096)) > 0;
  } catch {
    return false; // spawn() reports the reason
  } finally {
    if (fd !== undefined) closeSync(fd);
  }
}

/**
 * Adds /usr/sbin, which is not on every user's PATH, and sets the C locale so that error messages
 * can be matched.
 */
export const systemEnvironment = (): NodeJS.ProcessEnv => ({
  ...process.env,
  LC_ALL: "C",
  PATH: `${process.env["PATH"] ?? ""}:/usr/sbin:/sbin:/usr/bin:/bin`,
});
