// Runs the host's firewall programs. Tests prefix the commands with `ip netns exec NAME`. The only
// other difference is that they cannot use netlink.
import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import type { ExecResult } from "#agent/io/program.ts";
import { systemEnvironment } from "#agent/io/program.ts";
import { NetfilterObjects } from "#agent/os/netlink/netfilter-objects.ts";
import { readCgroupTable, type TableOutline } from "#agent/os/netlink/nft-outline.ts";
import type { NftTable } from "#agent/os/netlink/nft-socket.ts";
import { deleteEmptyTable, isDormant } from "#agent/os/netlink/nft-tables.ts";
import { callBlocking } from "./blocking-calls.ts";

/**
 * A long-running program that reads one command per line. It exits with this process, because its
 * input closes.
 */
export interface Feed {
  write(line: string): void;
  /** Closes the input. Resolves when the program has run all commands, or has died. */
  end(): Promise<void>;
  readonly isAlive: boolean;
  /** The program's last error output, once it has ended. */
  readonly lastError: string;
}

export interface Runner {
  run(argv: readonly string[], input?: string): Promise<ExecResult>;
  feed(argv: readonly string[]): Feed;
  /** Starts a program that outlives this process, with copies of these descriptors. Keep them open until it resolves. */
  detach(argv: readonly string[], descriptors: readonly number[]): Promise<void>;
  /** See nft-outline.ts. Absent where programs run in another namespace than this process. */
  readCgroupTable?(table: string): TableOutline | undefined;
  /** See nft-tables.ts. Absent like readCgroupTable(). */
  isDormant?(table: NftTable): boolean;
  deleteEmptyTable?(table: NftTable, chains: readonly string[]): boolean;
  /** Absent like readCgroupTable(). */
  readonly netfilter?: NetfilterObjects;
}

/** No firewall command takes this long unless the kernel or another program's lock is stuck. */
const RUN_MAX_MS = 15_000;

/**
 * The runtime's "pipe" is a socket. nft before 1.0.2 (Debian 11) cannot open that as its input, and
 * 1.0.9 (Ubuntu 24.04) rejects its file type. Both quote the name, unlike an error in the rules.
 */
const WANTS_PIPE = /"\/dev\/stdin"/;
const BY_PIPE = ["sh", "-c", 'cat | "$@"', "sh"];

const netfilter = new NetfilterObjects();

export function hostRunner(prefix: readonly string[] = []): Runner {
  let wantsPipe = false;
  return {
    async run(argv, input) {
      const command = [...prefix, ...argv];
      if (!wantsPipe || input === undefined) {
        const result = await callBlocking("runProgram", command, RUN_MAX_MS, { input });
        if (!WANTS_PIPE.test(result.stderr)) return result;
        wantsPipe = true;
      }
      return await callBlocking("runProgram", [...BY_PIPE, ...command], RUN_MAX_MS, { input });
    },
    feed: (argv) => feedProgram([...prefix, ...argv]),
    detach: (argv, descriptors) => detachProgram([...prefix, ...argv], descriptors),
    ...(prefix.length === 0 ? { readCgroupTable, isDormant, deleteEmptyTable, netfilter } : {}),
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

function feedProgram(argv: readonly string[]): Feed {
  const env = systemEnvironment();
  const started = callBlocking("startProgram", argv, { stdio: ["pipe", "ignore", "pipe"], env });
  let lastError: string | undefined;
  const ended = started
    .then(async (pid) =>
      pid.ok ? (await callBlocking("waitForProgram", pid.value)).lastError : pid.error,
    )
    .catch(messageOf)
    .then((text) => {
      lastError = text;
    });
  const write = (text: string | undefined): void =>
    void started
      .then((pid) => (pid.ok ? callBlocking("writeToProgram", pid.value, text) : undefined))
      .catch(() => undefined); // `ended` has the reason
  return {
    write: (line) => write(`${line}\n`),
    end() {
      write(undefined);
      return ended;
    },
    get isAlive() {
      return lastError === undefined;
    },
    get lastError() {
      return lastError ?? "";
    },
  };
}

/** The caller checks whether the program runs. */
async function detachProgram(
  argv: readonly string[],
  descriptors: readonly number[],
): Promise<void> {
  await callBlocking("startProgram", argv, {
    stdio: ["ignore", "ignore", "ignore", ...descriptors],
    detached: true,
    env: systemEnvironment(),
  });
}
