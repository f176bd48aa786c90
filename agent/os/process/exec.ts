// Running the host's firewall programs. Tests put `ip netns exec NAME` in front; nothing else ever differs, except that they cannot use netlink.
import type { Log } from "../../base/log.ts";
import { readCgroupTable, type TableOutline } from "../netlink/nft-outline.ts";

export interface ExecResult {
  /** 127: there is no such program. */
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** A program that stays and reads commands, one a line; it ends with us, since its input does. */
export interface Feed {
  write(line: string): void;
  /** Resolves when it has done what it was told, or is gone. */
  end(): Promise<void>;
  readonly isAlive: boolean;
  /** The last thing it complained about. */
  readonly lastError: string;
}

export interface Runner {
  run(argv: readonly string[], input?: string): Promise<ExecResult>;
  feed(argv: readonly string[]): Feed;
  /** Starts a program that outlives this process, with copies of these descriptors. */
  detach(argv: readonly string[], descriptors: readonly number[]): void;
  /** See nft-outline.ts. Absent where programs run in another namespace than this process. */
  readCgroupTable?(table: string): TableOutline | undefined;
}

/** No firewall command takes this long unless the kernel or another program's lock is stuck. */
const RUN_MAX_MS = 15_000;
const OUTPUT_BYTES_MAX = 64 * 1024 * 1024;

/** nft before 1.0.2 (Debian 11, Ubuntu 20.04) opens its input by name, which no socket allows, and what the runtime calls a pipe is one. */
const WANTS_PIPE = /"\/dev\/stdin": No such device/;
const BY_PIPE = ["sh", "-c", 'cat | "$@"', "sh"];

export function hostRunner(prefix: readonly string[] = []): Runner {
  let wantsPipe = false;
  return {
    async run(argv, input) {
      const command = [...prefix, ...argv];
      if (!wantsPipe || input === undefined) {
        const result = await runProgram(command, input);
        if (!WANTS_PIPE.test(result.stderr)) return result;
        wantsPipe = true;
      }
      return await runProgram([...BY_PIPE, ...command], input);
    },
    feed: (argv) => feedProgram([...prefix, ...argv]),
    detach: (argv, descriptors) => detachProgram([...prefix, ...argv], descriptors),
    ...(prefix.length === 0 ? { readCgroupTable } : {}),
  };
}

/** Writes a debug line for each program that ran. */
export const loggedRunner = (runner: Runner, log: Log): Runner => ({
  ...runner,
  async run(argv, input) {
    const startMs = performance.now();
    const result = await runner.run(argv, input);
    log.debug("firewall program ran", {
      command: argv.join(" ").slice(0, 200),
      code: result.code,
      ms: Math.round(performance.now() - startMs),
      stderr: result.stderr.slice(0, 200) || undefined,
    });
    return result;
  },
});

function runProgram(argv: readonly string[], input: string | undefined): Promise<ExecResult> {
  return new Promise((resolve) => {
    const [program = "", ...args] = argv;
    const { spawn } = process.getBuiltinModule("node:child_process"); // not before traffic flows
    const child = spawn(program, args, {
      stdio: ["pipe", "pipe", "pipe"],
      timeout: RUN_MAX_MS,
      env: environment(),
    });
    let stdout = "";
    let stderr = "";
    child.stdout.setEncoding("utf8").on("data", (text: string) => {
      if (stdout.length < OUTPUT_BYTES_MAX) stdout += text;
    });
    child.stderr.setEncoding("utf8").on("data", (text: string) => {
      if (stderr.length < 65_536) stderr += text;
    });
    child.stdin.on("error", () => {}); // it left before it read all: its exit code says why
    child.on("error", (error: NodeJS.ErrnoException) => {
      resolve({ code: error.code === "ENOENT" ? 127 : 126, stdout, stderr: error.message });
    });
    child.on("close", (code, signal) => {
      resolve({
        code: code ?? 125,
        stdout,
        stderr: signal === null ? stderr : `${stderr} (ended by ${signal})`,
      });
    });
    child.stdin.end(input ?? "");
  });
}

function feedProgram(argv: readonly string[]): Feed {
  const [program = "", ...args] = argv;
  const { spawn } = process.getBuiltinModule("node:child_process");
  const child = spawn(program, args, { stdio: ["pipe", "ignore", "pipe"], env: environment() });
  const state = { isAlive: true, lastError: "" };
  const closed = Promise.withResolvers<void>();
  child.on("error", (error) => {
    state.isAlive = false;
    state.lastError = error.message;
    closed.resolve();
  });
  child.on("close", () => {
    state.isAlive = false;
    closed.resolve();
  });
  child.stdin.on("error", () => {
    state.isAlive = false;
  });
  child.stderr.setEncoding("utf8").on("data", (text: string) => {
    state.lastError = text.trim().slice(-300);
  });
  return {
    write(line) {
      if (state.isAlive) child.stdin.write(`${line}\n`);
    },
    end() {
      child.stdin.end();
      return closed.promise;
    },
    get isAlive() {
      return state.isAlive;
    },
    get lastError() {
      return state.lastError;
    },
  };
}

function detachProgram(argv: readonly string[], descriptors: readonly number[]): void {
  const [program = "", ...args] = argv;
  const { spawn } = process.getBuiltinModule("node:child_process");
  const child = spawn(program, args, {
    stdio: ["ignore", "ignore", "ignore", ...descriptors],
    detached: true,
    env: environment(),
  });
  child.on("error", () => {}); // whoever started it looks whether it works
  child.unref();
}

/** /usr/sbin is not on every user's path, and translated messages could not be recognised. */
const environment = (): NodeJS.ProcessEnv => ({
  ...process.env,
  LC_ALL: "C",
  PATH: `${process.env["PATH"] ?? ""}:/usr/sbin:/sbin:/usr/bin:/bin`,
});
