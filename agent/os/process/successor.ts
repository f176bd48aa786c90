// The process side of an in-place upgrade. The agent spawns the executable now at its own path and
// passes it every listening socket over a socket pair (SCM_RIGHTS). The child reports over the same
// pair that it is serving. On any other outcome the parent continues as before.
//
// The child inherits only its end of the pair, because Deno's spawn() clears O_NONBLOCK on every
// descriptor that it passes, also for the parent. The two processes may have different runtimes.
//
//   parent --spawn, sockets--> child: loads, adopts, serves --"serving"--> parent: stops accepting, drains, exits
//                                 \--exits, or times out--> parent kills the child and continues
import { err, ok, type Result } from "#agent/base/result.ts";
import { ownCommand } from "#agent/io/own-command.ts";
import type { FileGroup } from "#agent/io/state-files.ts";
import { F_SETFD, FD_CLOEXEC, openLibc } from "#agent/os/sys/libc.ts";
import { FDS_MAX, FdPassing } from "#agent/os/tcp/fd-passing.ts";
import { callBlocking } from "./blocking-calls.ts";
import { signalProcess } from "./builds.ts";
import { readMemoryFile } from "./memory-file.ts";
import type { NamedDescriptor } from "./sd-notify.ts";

/** Variable with the number of the passed sockets. */
const COUNT = "IRONMESH_HANDED_OVER";
/**
 * The child's end of the pair, which it never closes. Deno's node:fs keeps its own entry for an
 * inherited number, and would use the pair in place of the next file that gets this number.
 */
const CHANNEL_FD = 3;
const SOCKETS_MAX = 65_536;
/** The first descriptor: a file with the state that is not on disk, and the sockets' names. */
const UNSTORED = "unstored-state";
const NO_RESOURCES =
  "cannot pass the sockets: check the agent's memory and its limit of open files";
/** The main thread has no event loop of ours that could watch the pair. */
const POLL_MS = 5;

let shared: FdPassing | undefined;
function fdPassing(): FdPassing {
  shared ??= new FdPassing();
  return shared;
}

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

/** See Snapshot.ownReadiness. */
type ProbeResults = Readonly<Record<string, boolean>>;

interface HandedOver {
  readonly unstored: readonly FileGroup[];
  readonly readiness?: ProbeResults | undefined;
  /** In the order of sending. */
  readonly names: readonly string[];
}

interface SuccessorOptions {
  readonly withinMs: number;
  readonly env: Readonly<Record<string, string>>;
  readonly seed: readonly [number, number];
  /** State that could not be written. The new process uses it instead of the older files. */
  readonly unstored: readonly FileGroup[];
  readonly readiness?: ProbeResults | undefined;
}

/**
 * Resolves to the new process's pid once it serves, or to the reason why it does not. `args` follow
 * the executable's name.
 */
export async function startSuccessor(
  args: readonly string[],
  sockets: readonly NamedDescriptor[],
  { withinMs, env, seed, unstored, readiness }: SuccessorOptions,
  target?: SuccessorTarget,
): Promise<Result<number, string>> {
  if (sockets.length > SOCKETS_MAX) return err(`too many sockets to hand over: ${sockets.length}`);
  const passing = fdPassing();
  const channel = passing.openMailbox();
  const handed: HandedOver = { unstored, readiness, names: sockets.map(({ name }) => name) };
  const state = passing.createFile(UNSTORED, [Buffer.from(JSON.stringify(handed))]);
  try {
    if (channel === undefined || state === undefined) return err(NO_RESOURCES);
    const fds = [state, ...sockets.map(({ fd }) => fd)];
    for (let at = 0; at < fds.length; at += FDS_MAX)
      if (passing.sendDescriptors(channel.writer, fds.slice(at, at + FDS_MAX)) !== "sent")
        return err(NO_RESOURCES);
    const [program = "", ...before] = target === undefined ? ownCommand() : [target.executable];
    const child = await callBlocking("startProgram", [program, ...before, ...args], {
      stdio: ["ignore", "inherit", "inherit", channel.reader],
      env: {
        ...process.env,
        ...env,
        ...(target?.canaryMs === undefined ? {} : { [CANARY]: `${target.canaryMs}` }),
        [SEED]: seed.join(),
        [COUNT]: `${sockets.length}`,
      },
    });
    if (!child.ok) return err(`${program} cannot be started: ${child.error}`);
    return await untilServing(child.value, channel.writer, withinMs);
  } finally {
    for (const fd of [state, channel?.reader, channel?.writer])
      if (fd !== undefined) passing.close(fd);
  }
}

/** Kills the child unless it sends a message on `channel` in time. */
async function untilServing(
  pid: number,
  channel: number,
  withinMs: number,
): Promise<Result<number, string>> {
  const { promise, resolve } = Promise.withResolvers<Result<number, string>>();
  const fail = (reason: string): void => resolve(err(reason));
  const limit = setTimeout(
    () => fail(`the new process did not serve within ${withinMs / 1_000} s: see its log`),
    withinMs,
  );
  const poll = setInterval(() => {
    const isServing = typeof fdPassing().receiveDescriptors(channel) === "object";
    if (isServing) resolve(ok(pid));
  }, POLL_MS);
  let hasExited = false;
  callBlocking("waitForProgram", pid).then(
    ({ status }) => {
      hasExited = true;
      fail(`the new process exited with ${status}: see its log`);
    },
    (cause) => fail(String(cause)),
  );
  const outcome = await promise;
  clearTimeout(limit);
  clearInterval(poll);
  if (!outcome.ok && !hasExited) signalProcess(pid, "SIGKILL");
  return outcome;
}

export interface Predecessor {
  readonly sockets: readonly NamedDescriptor[];
  /** State that the predecessor could not write. */
  readonly unstored: readonly FileGroup[];
  /** They apply until this process has its own, because its threads serve before its probes run. */
  readonly readiness: ProbeResults | undefined;
  /** Undefined unless this process is a canary. */
  readonly canaryMs: number | undefined;
  /** The predecessor's secret seed for hashing clients. */
  readonly seed: readonly [number, number];
  /** Notifies the predecessor that this process alone accepts connections from now on. */
  notifyServing(): void;
}

/** The parent queued all of them before it started this process. */
function receiveAll(count: number): readonly number[] {
  const fds: number[] = [];
  while (fds.length < count) {
    const message = fdPassing().receiveDescriptors(CHANNEL_FD);
    if (typeof message === "string" || !message.isWhole)
      throw new Error(
        `the sockets of ${COUNT} did not arrive: raise the limit of open files, or unset it`,
      );
    fds.push(...message.fds);
  }
  return fds;
}

/** Returns undefined if this process was not started by an agent. Call it once. */
export function findPredecessor(): Predecessor | undefined {
  const text = process.env[COUNT];
  delete process.env[COUNT]; // our own children are not successors
  const canaryMs = Number(process.env[CANARY]) || undefined;
  delete process.env[CANARY];
  const [, low, high] = /^(-?\d+),(-?\d+)$/.exec(process.env[SEED] ?? "") ?? [];
  delete process.env[SEED];
  if (text === undefined) return undefined;
  if (low === undefined)
    throw new Error(`${SEED} is missing or malformed: start meshctl agent without ${COUNT}`);
  openLibc().fcntl(CHANNEL_FD, F_SETFD, FD_CLOEXEC);
  if (!/^\d+$/.test(text)) throw new Error(`${COUNT} is malformed: start meshctl agent without it`);
  const [state = -1, ...fds] = receiveAll(1 + Number(text));
  const { unstored, readiness, names } = JSON.parse(
    Buffer.from(readMemoryFile(state)).toString(),
  ) as HandedOver;
  fdPassing().close(state);
  return {
    sockets: names.map((name, at) => ({ name, fd: fds[at] ?? -1 })),
    unstored,
    readiness,
    canaryMs,
    seed: [Number(low), Number(high)],
    notifyServing: () => void fdPassing().sendDescriptors(CHANNEL_FD, []),
  };
}
