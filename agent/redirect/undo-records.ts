// Persists the automatic revert (dead-man's switch): one file in the agent's state directory for
// each change that must be confirmed (docs/design/safe-changes.md).
//
//   asked --watchdog runs--> armed --confirm--> confirmed
//                              +----deadline, undo, reboot--> undoing --rules restored--> undone
//
// The state is the file name's suffix. rename(2) is atomic, so exactly one of a confirmation and an
// undo wins, and neither needs free disk space.

import {
  closeSync,
  constants,
  openSync,
  readFileSync,
  readSync,
  renameSync,
  rmSync,
} from "node:fs";
import { readdir } from "node:fs/promises";
import { flushSync, writeAtomicSync } from "#agent/io/atomic-file.ts";
import { namesIn } from "#agent/io/host-files.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { cachedRead } from "#agent/os/files/cached-reads.ts";
import { blockingCaller } from "#agent/os/process/blocking-calls.ts";
import { mapArena } from "#agent/os/sys/ffi.ts";
import { CLOCK_MONOTONIC, openLibc } from "#agent/os/sys/libc.ts";
import type { RedirectInput } from "./plan/input.ts";

/** The options that decide which rules a snapshot gets. */
export interface RuleOptions {
  readonly backend: "auto" | "iptables" | "nft";
  readonly mode: "declared" | "all";
  readonly exclusions: RedirectInput["exclusions"];
  readonly defaultDenyPorts?: RedirectInput["defaultDenyPorts"];
  readonly resolvers: readonly string[];
}

/** `redirect`: by `meshctl host redirect apply --confirm-within`. `step`: by `meshctl adopt --apply`. */
export type UndoKind = "redirect" | "step";
export type UndoState = "requested" | "armed" | "confirmed" | "undoing" | "undone";

export interface UndoOrder {
  /** The undo applies the stored snapshot with these options. Absent: it removes all rules. */
  readonly back?: RuleOptions | undefined;
  /** The options that await confirmation. */
  readonly tried?: RuleOptions | undefined;
  /**
   * The options of the undone attempts just before this one. The agent's file may still hold one of
   * them.
   */
  readonly triedBefore?: readonly RuleOptions[] | undefined;
  /** The undo begins early when this process ends. */
  readonly pid?: number | undefined;
}

export interface UndoRecord extends UndoOrder {
  /** Without the state suffix. */
  readonly path: string;
  readonly kind: UndoKind;
  readonly state: UndoState;
  /**
   * Absent on systemd hosts, where `redirect apply --boot` reports a reboot. In a system container,
   * sandboxed units see a different boot id.
   */
  readonly bootId?: string | undefined;
  /** Milliseconds since boot: steps of the wall clock do not move the deadline. */
  readonly sinceMs: number;
  readonly dueMs: number;
}

export interface StateDirOwner {
  readonly stateDir: string;
  /** The agent's user, which must be able to read the files. */
  readonly uid: number;
}

const NAME = /^(undo-(redirect|step)-[0-9a-f]{8})\.(requested|armed|confirmed|undoing|undone)$/;
const FILE_BYTES_MAX = 65_536;
const ATTEMPTS_MAX = 16;
const OPTIONS_FILE = "redirect-options";

const bootId = (): string => readFileSync("/proc/sys/kernel/random/boot_id", "utf8").trim();

let timespec: ReturnType<typeof mapArena> | undefined;
/** The same in all processes, unlike the runtime's clocks and, under lxcfs, /proc/uptime. */
function uptimeMs(): number {
  timespec ??= mapArena(4_096);
  openLibc().clock_gettime(CLOCK_MONOTONIC, timespec.base);
  const [seconds = 0n, nanoseconds = 0n] = new BigInt64Array(timespec.buffer, 0, 2);
  return Number(seconds) * 1_000 + Number(nanoseconds) / 1e6;
}

export const isPending = ({ state }: UndoRecord): boolean =>
  state !== "confirmed" && state !== "undone";

/** Milliseconds until the deadline. Zero if it has passed, or the host has rebooted. */
export function leftMs({ bootId: then = bootId(), sinceMs, dueMs }: UndoRecord): number {
  const nowMs = uptimeMs();
  return then === bootId() && nowMs >= sinceMs ? Math.max(0, dueMs - nowMs) : 0;
}

/** Empty if the directory cannot be read. */
export function readRecords(stateDir: string): readonly UndoRecord[] {
  for (;;) {
    const names = recordNames(stateDir);
    const records = names.map((name) => readRecord(stateDir, name));
    // Another process may have renamed a file since the listing.
    if (names.join() === recordNames(stateDir).join()) return records;
  }
}

/** A record changes only by a rename, so the agent reads the files only after their names have changed. */
function cachedRecords(stateDir: string): readonly UndoRecord[] {
  let records: readonly UndoRecord[] = [];
  return cachedRead(
    `${stateDir}/undo-*`,
    () => {
      records = readRecords(stateDir);
      return records;
    },
    async () => {
      const paths = (await readdir(stateDir))
        .filter((name) => NAME.test(name))
        .map((name) => `${stateDir}/${name}`);
      const known = records.map(({ path, state }) => `${path}.${state}`);
      if (paths.sort().join() !== known.sort().join())
        records = await callUndo("readRecords", stateDir);
      return records;
    },
  );
}

function recordNames(stateDir: string): readonly string[] {
  return namesIn(stateDir).filter((name) => NAME.test(name));
}

/** A damaged file counts as overdue. */
function readRecord(stateDir: string, name: string): UndoRecord {
  const [, stem, kind, state] = NAME.exec(name) ?? [];
  const content = readJson(`${stateDir}/${name}`) as Partial<UndoRecord> | undefined;
  return {
    sinceMs: 0,
    dueMs: 0,
    ...content,
    path: `${stateDir}/${stem}`,
    kind: kind as UndoKind,
    state: state as UndoState,
  };
}

/** Reads the record's current state. Undefined if it was deleted. */
export const reread = (stateDir: string, { path }: UndoRecord): UndoRecord | undefined =>
  readRecords(stateDir).find((one) => one.path === path);

/** The file is on disk when this returns. Throws if it cannot be written. */
export function writeRecord(
  state: StateDirOwner,
  kind: UndoKind,
  order: UndoOrder,
  { withinMs, isByUnit }: { readonly withinMs: number; readonly isByUnit: boolean },
): UndoRecord {
  const sinceMs = uptimeMs();
  const times = { bootId: isByUnit ? undefined : bootId(), sinceMs, dueMs: sinceMs + withinMs };
  const content = { ...order, ...times };
  const path = `${state.stateDir}/undo-${kind}-${crypto.randomUUID().slice(0, 8)}`;
  writeJson(state, `${path}.requested`, content);
  return { ...content, path, kind, state: "requested" };
}

/** Returns the record in its new state. Undefined: another process changed the state first. */
export function transition(record: UndoRecord, state: UndoState): UndoRecord | undefined {
  try {
    renameSync(`${record.path}.${record.state}`, `${record.path}.${state}`);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "ENOENT") return undefined;
    throw error;
  }
  flushSync(record.path.slice(0, record.path.lastIndexOf("/")));
  return { ...record, state };
}

export const deleteRecord = ({ path, state }: UndoRecord): void =>
  rmSync(`${path}.${state}`, { force: true });

export const UNDO_CALLS = { readRecords, reread, writeRecord, transition, deleteRecord };

/** The agent calls those functions only in this way, because they wait for the disk. */
export const callUndo = blockingCaller(UNDO_CALLS);

/**
 * The last `redirect apply --confirm-within`, if it was undone or interrupted by a reboot. It stays
 * in effect until an apply is confirmed or needs no confirmation.
 */
export function undoneApply(stateDir: string): UndoRecord | undefined {
  const records = cachedRecords(stateDir).filter(({ kind }) => kind === "redirect");
  if (records.some((one) => one.state === "armed" && leftMs(one) > 0)) return undefined;
  return records.find((one) => one.state !== "confirmed" && (!isPending(one) || isOver(one)));
}

const isOver = (record: UndoRecord): boolean => record.state === "undoing" || leftMs(record) === 0;

/** The host had no rules before an undone apply, so neither the boot nor the agent may install any. */
export function isWithheld(stateDir: string): boolean {
  const undone = undoneApply(stateDir);
  return undone !== undefined && undone.back === undefined;
}

/** The options of consecutive undone attempts, oldest first. */
export function undoneOptions(stateDir: string): readonly RuleOptions[] {
  const { tried, triedBefore = [] } = undoneApply(stateDir) ?? {};
  return [...triedBefore, ...(tried === undefined ? [] : [tried])].slice(-ATTEMPTS_MAX);
}

/**
 * Returns `wanted`, unless an apply of these options was undone. It then returns the options from
 * before that apply.
 */
export function optionsInForce<T extends RuleOptions>(stateDir: string, wanted: T): T {
  const back = undoneApply(stateDir)?.back;
  const textOf = ({ mode, exclusions, defaultDenyPorts = [] }: RuleOptions): string =>
    JSON.stringify([mode, exclusions, defaultDenyPorts]);
  const isUndone = (one: RuleOptions): boolean => textOf(one) === textOf(wanted);
  if (back === undefined || !undoneOptions(stateDir).some(isUndone)) return wanted;
  const resolvers = back.resolvers.length === 0 ? [] : wanted.resolvers;
  const { mode, exclusions, defaultDenyPorts } = back;
  return { ...wanted, mode, exclusions, defaultDenyPorts, resolvers };
}

/**
 * Copies only the known fields, because the agent's user can edit these files and root reads them.
 */
export const ruleOptionsOf = ({
  backend,
  mode,
  exclusions,
  defaultDenyPorts,
  resolvers,
}: RuleOptions) =>
  ({ backend, mode, exclusions, defaultDenyPorts, resolvers }) satisfies RuleOptions;

/** Stores the options of the rules in the kernel, so that a later undo can return to them. */
export function saveOptions(state: StateDirOwner, options: RuleOptions): void {
  const wanted = ruleOptionsOf(options);
  if (JSON.stringify(wanted) === JSON.stringify(savedOptions(state.stateDir))) return;
  try {
    writeJson(state, `${state.stateDir}/${OPTIONS_FILE}`, wanted);
  } catch {
    // The disk is full or read-only. An undo then removes the rules, and `redirect apply` announces that beforehand.
  }
}

/** Like saveOptions(), in the agent, which retries a failed write. */
export function storeOptions(files: StateFiles, options: RuleOptions): void {
  void files.store(OPTIONS_FILE, JSON.stringify(ruleOptionsOf(options)));
}

export const savedOptions = (stateDir: string): RuleOptions | undefined =>
  readJson(`${stateDir}/${OPTIONS_FILE}`) as RuleOptions | undefined;

/** Follows no symlink, because root calls this in a directory of the agent's user. */
function writeJson({ uid }: StateDirOwner, path: string, value: unknown): void {
  writeAtomicSync(path, JSON.stringify(value), { uid: process.getuid?.() === 0 ? uid : undefined });
}

function readJson(path: string): unknown {
  let fd: number | undefined;
  try {
    fd = openSync(path, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK);
    const bytes = Buffer.allocUnsafe(FILE_BYTES_MAX);
    return JSON.parse(bytes.toString("utf8", 0, readSync(fd, bytes)));
  } catch {
    return undefined;
  } finally {
    if (fd !== undefined) closeSync(fd);
  }
}
