// The process side of an in-place upgrade. The agent spawns the executable now at its own path and
// passes it every listening socket as an inherited descriptor. The child reports over the IPC
// channel that it is serving. On any other outcome the parent continues as before.
//
//   parent --spawn, sockets--> child: loads, adopts, serves --"serving"--> parent: stops accepting, drains, exits
//                                 \--exits, or times out--> parent kills the child and continues
import { closeSync } from "node:fs";
import { err, ok, type Result } from "../../base/result.ts";
import type { FileGroup } from "../../io/state-files.ts";
import { openLibrary } from "../sys/ffi.ts";
import { isBun } from "../sys/runtime.ts";
import { consumeMemoryFile, createMemoryFile } from "./memory-file.ts";
import type { NamedDescriptor } from "./sd-notify.ts";

/** Variable with the names of the passed descriptors, in fd order. */
const NAMES = "IRONMESH_HANDED_OVER";
/** After standard input, output, error, and the channel. */
const FIRST_FD = 4;
const SOCKETS_MAX = 4_096;
/** The name of the descriptor with the state that is not on disk. Absent if all is stored. */
const UNSTORED = "unstored-state";
const SERVING = "serving";
/**
 * Sent before SERVING, and only to a parent that passed a mailbox, because an older parent reads a
 * single message.
 */
const TAKES_RELAYS = "takes_relays";
const F_SETFD = 2;
const FD_CLOEXEC = 1;
/**
 * The path that this process was started from. After an upgrade it leads to the new file, which is
 * intended.
 */
const EXECUTABLE = process.execPath;

/**
 * Variable that marks a successor as a canary, with the duration in milliseconds
 * (agent/control/upgrade/build-switch.ts).
 */
const CANARY = "IRONMESH_CANARY_MS";

/**
 * Variable with the secret seed for hashing clients. Old and new processes share it, so that they
 * can add up a client's connections.
 */
const SEED = "IRONMESH_CALLER_SEED";

/** A build other than the one at this process's own path. */
export interface SuccessorTarget {
  readonly executable: string;
  readonly canaryMs?: number;
}

interface SuccessorOptions {
  readonly withinMs: number;
  readonly env: Readonly<Record<string, string>>;
  readonly seed: readonly [number, number];
  /** State that could not be written. The new process uses it instead of the older files. */
  readonly unstored: readonly FileGroup[];
  /** The new process reads the mailbox among its sockets (agent/control/upgrade/relay-moves.ts). */
  onTakesRelays?(): void;
}

/**
 * Resolves to the new process's pid once it serves, or to the reason why it does not. `args` follow
 * the executable's name.
 */
export function startSuccessor(
  args: readonly string[],
  sockets: readonly NamedDescriptor[],
  { withinMs, env, seed, unstored, onTakesRelays }: SuccessorOptions,
  { executable, canaryMs }: SuccessorTarget = { executable: EXECUTABLE },
): Promise<Result<number, string>> {
  const canaryEnv = canaryMs === undefined ? {} : { [CANARY]: `${canaryMs}` };
  if (!isBun) {
    return Promise.resolve(err("under Deno an agent cannot be upgraded in place: restart it"));
  }
  if (sockets.length > SOCKETS_MAX) {
    return Promise.resolve(err(`too many sockets to hand over: ${sockets.length}`));
  }
  return new Promise((resolve) => {
    const { spawn } = process.getBuiltinModule("node:child_process"); // loaded lazily, to keep it out of startup
    const state =
      unstored.length === 0
        ? []
        : [{ name: UNSTORED, fd: createMemoryFile(JSON.stringify(unstored)) }];
    const handed = [...sockets, ...state];
    const child = spawn(executable, [...scriptOf(), ...args], {
      stdio: ["ignore", 1, 2, "ipc", ...handed.map(({ fd }) => fd)],
      env: {
        ...process.env,
        ...env,
        ...canaryEnv,
        [SEED]: seed.join(),
        [NAMES]: JSON.stringify(handed.map(({ name }) => name)),
      },
    });
    for (const { fd } of state) closeSync(fd);
    const end = (outcome: Result<number, string>): void => {
      clearTimeout(timer);
      if (!outcome.ok) child.kill("SIGKILL");
      resolve(outcome);
    };
    const timer = setTimeout(
      () =>
        end(err(`the new process did not serve within ${withinMs / 1_000} s: its log says why`)),
      withinMs,
    );
    child.once("error", (cause) => end(err(`${executable} cannot be started: ${cause.message}`)));
    child.once("exit", (code, signal) =>
      end(err(`the new process exited with ${code ?? signal}: its log says why`)),
    );
    child.on("message", (message) => {
      if (message === TAKES_RELAYS) onTakesRelays?.();
      if (message !== SERVING || child.pid === undefined) return;
      end(ok(child.pid));
      child.disconnect();
      child.unref();
    });
  });
}

/**
 * When run from source, the runtime's first argument is the script. In a compiled executable it is
 * a virtual path, which is omitted.
 */
const scriptOf = (): readonly string[] =>
  process.argv[1]?.includes("$bunfs") ? [] : process.argv.slice(1, 2);

/** The command that starts this program again, also when run from source. */
export const ownCommand = (): readonly string[] => [EXECUTABLE, ...scriptOf()];

export interface Predecessor {
  readonly sockets: readonly NamedDescriptor[];
  /** State that the predecessor could not write. */
  readonly unstored: readonly FileGroup[];
  /** Undefined unless this process is a canary. */
  readonly canaryMs: number | undefined;
  /** The predecessor's secret seed for hashing clients. */
  readonly seed: readonly [number, number];
  /** Notifies the predecessor that this process alone accepts connections from now on. */
  notifyServing(takesRelays: boolean): void;
}

/** The sockets passed by the agent that started this process. Empty if no agent did. */
function handedSockets(): readonly NamedDescriptor[] {
  const text = process.env[NAMES];
  if (text === undefined || process.send === undefined) return [];
  const names: unknown = JSON.parse(text);
  if (!Array.isArray(names) || !names.every((name) => typeof name === "string")) {
    throw new Error(`${NAMES} is malformed: start meshctl agent without it`);
  }
  return names.map((name: string, at) => ({ name, fd: FIRST_FD + at }));
}

/** Returns undefined if this process was not started by an agent. Call it once. */
export function findPredecessor(): Predecessor | undefined {
  const isSuccessor = process.env[NAMES] !== undefined && process.send !== undefined;
  const handed = handedSockets();
  const sockets = handed.filter(({ name }) => name !== UNSTORED);
  const state = handed.find(({ name }) => name === UNSTORED);
  delete process.env[NAMES]; // our own children are not successors
  const canaryMs = Number(process.env[CANARY]) || undefined;
  delete process.env[CANARY];
  const [, low, high] = /^(-?\d+),(-?\d+)$/.exec(process.env[SEED] ?? "") ?? [];
  delete process.env[SEED];
  if (!isSuccessor) return undefined;
  if (low === undefined)
    throw new Error(`${SEED} is missing or malformed: start meshctl agent without ${NAMES}`);
  // A child that outlived us would keep the accept queues open, with no process accepting.
  const { fcntl } = openLibrary("libc.so.6", { fcntl: "i32 i32 i32 i32" });
  for (const { fd } of sockets) fcntl(fd, F_SETFD, FD_CLOEXEC);
  return {
    sockets,
    unstored: state === undefined ? [] : (JSON.parse(consumeMemoryFile(state.fd)) as FileGroup[]),
    canaryMs,
    seed: [Number(low), Number(high)],
    notifyServing: (takesRelays) => {
      if (takesRelays) process.send?.(TAKES_RELAYS);
      process.send?.(SERVING); // the parent closes the channel
    },
  };
}
