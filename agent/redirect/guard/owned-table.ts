// Fills a further table of the guard's owner process, without delaying changes of the guard.
//
// That process reports no errors. An empty chain therefore names the table's version. Each line is
// one transaction, which deletes the previous line's chain and adds its own. So the last chain
// exists only if every line succeeded, and no other agent wrote in between.
import { err, ok, type Result } from "#agent/base/result.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import { describeFailure, describeKill } from "#agent/os/process/exec-error.ts";
import { probeOwners } from "./capabilities.ts";
import { batchesOf } from "./commands.ts";
import { type GuardOwnerConfig, isGuardOwnerAlive, sendToGuardOwner } from "./owner-process.ts";

export interface OwnedTableChange {
  /** In the family inet. */
  readonly table: string;
  /** Identifies the content after the change. */
  readonly version: string;
  /** The table is recreated unless it has this version. */
  readonly from: string | undefined;
  readonly commands: (isEmpty: boolean) => readonly string[];
}

export interface OwnedTableDeps {
  readonly guardOwner: GuardOwnerConfig;
  readonly runner: Runner;
  /**
   * Resolves after the pending changes of the guard. nft restarts a read at each transaction, so
   * they would not finish while lines are sent.
   */
  readonly afterGuardChanges?: () => Promise<unknown>;
}

/** A change of the guard waits behind at most this many lines. */
const LINES_IN_FLIGHT = 4;
/** Room in a line for the commands that replace the version. */
const FRAME_BYTES = 192;
const TIMEOUT_MS = 5_000;
const POLL_MS = 10;

/** Resolves to false if this host has no owned tables. Never starts an owner process. */
export async function changeOwnedTable(
  { table, version, from, commands }: OwnedTableChange,
  deps: OwnedTableDeps,
): Promise<Result<boolean, string>> {
  const { runner } = deps;
  const found = await readVersion(table, runner);
  if (!found.ok) return found;
  if (found.value === version) return ok(true);
  if (found.value === undefined) {
    const { code, isKilled } = await probeOwners(runner);
    if (isKilled) return err(describeKill("nft"));
    if (code !== 0) return ok(false);
  }
  const isEmpty = from === undefined || found.value !== from;
  const batches = batchesOf(commands(isEmpty), FRAME_BYTES);
  if (isEmpty) {
    const old = found.value === undefined ? [] : [`delete table inet ${table}`];
    batches.unshift([...old, `add table inet ${table} { flags owner; }`]);
  }
  const nonce = Buffer.from(crypto.getRandomValues(new Uint8Array(6))).toString("hex");
  const after = (i: number): string => (i === batches.length - 1 ? version : `${nonce}_${i}`);
  const lines = batches.map((batch, i) => {
    const previous = i > 0 ? after(i - 1) : isEmpty ? undefined : from;
    const check = previous === undefined ? [] : [`delete chain inet ${table} version_${previous}`];
    return [...check, ...batch, `add chain inet ${table} version_${after(i)}`].join("; ");
  });
  return await sendLines(table, lines, after, deps);
}

/** `after` returns the table's version after a line. */
async function sendLines(
  table: string,
  lines: readonly string[],
  after: (line: number) => string,
  { guardOwner, runner, afterGuardChanges }: OwnedTableDeps,
): Promise<Result<boolean, string>> {
  for (let at = 0; at < lines.length; at += LINES_IN_FLIGHT) {
    await afterGuardChanges?.();
    if (!(await isGuardOwnerAlive(guardOwner)))
      return err("the process that holds the guard ended");
    const some = lines.slice(at, at + LINES_IN_FLIGHT);
    const sent = await sendToGuardOwner(guardOwner, some, runner);
    const done = sent.ok ? await untilVersion(table, after(at + some.length - 1), runner) : sent;
    if (!done.ok) return done;
  }
  return ok(true);
}

/** Undefined without the table, and empty if it has no version. */
async function readVersion(
  table: string,
  runner: Runner,
): Promise<Result<string | undefined, string>> {
  const argv = ["nft", "list", "chains", "inet"]; // reads no rules and no elements
  const result = await runner.run(argv);
  if (result.code !== 0) return err(describeFailure(argv, result));
  const text = result.stdout.split(/^table inet /m).find((one) => one.startsWith(`${table} `));
  return ok(text && (/chain version_(\w+)/.exec(text)?.[1] ?? ""));
}

async function untilVersion(
  table: string,
  version: string,
  runner: Runner,
): Promise<Result<void, string>> {
  for (const startMs = performance.now(); ; ) {
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    const isLate = performance.now() - startMs > TIMEOUT_MS;
    const found = await readVersion(table, runner);
    if (!found.ok) return found;
    if (found.value === version) return ok(undefined);
    if (isLate) return err(`the process that holds the guard did not change table inet ${table}`);
  }
}
