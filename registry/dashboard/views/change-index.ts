// In-memory index of the audit log's lines by version. The first read loads the whole log, and
// later reads only the newer versions. A full read takes about 50 requests to Consul, and more
// with long records.
import { AUDIT_LOGS, type AuditLogName, type LoggedRecord } from "#agent/api/operator/audit.ts";
import type { ChangeRow } from "#agent/api/operator/page-views.ts";
import { Serial } from "#agent/base/serial.ts";
import { type AuditClass, auditClassOf } from "#registry/store/audit-classes.ts";
import { type Store, StoreUnavailable } from "#registry/store/store.ts";

/** Limit on the lines of each log. */
const LINES_MAX = 10_000;
/** Covers all that a store retains, with room for its rounding to whole versions. */
const READ_MAX = AUDIT_LOGS.length * LINES_MAX;
const LINE_CHARS_MAX = 400;
/** After more new versions than this, one read of the whole audit is cheaper. */
const STEP_VERSIONS_MAX = 500;

export interface IndexedChange extends Omit<ChangeRow, "lineCount"> {
  readonly log: AuditLogName;
  readonly auditClass: AuditClass | undefined;
  /** The versions of its earlier phases, oldest first, and the time of the first. */
  readonly phases: readonly number[];
  readonly startedAtMs: number;
}

/** Matches the start of a line from editLines(). */
export const RESOURCE_LINE = /^(?:apply|delete) (?=[A-Z])/;
/** A phase of a staged change or of a step of `meshctl adopt`: its name, and what happened. */
const PHASE_LINE = /^((?:stage|adopt) [^:]+): (.*)/s;

export interface ChangeList {
  /** Newest first, with all of their lines. A change with several phases appears once, as its last. */
  readonly changes: readonly IndexedChange[];
  /** The same with each phase on its own. */
  readonly versions: readonly IndexedChange[];
  /** Why the newest changes may be missing. */
  readonly problem?: string | undefined;
}

export class ChangeIndex {
  readonly #store: Pick<Store, "position" | "audit" | "auditAfter">;
  #list: ChangeList = { changes: [], versions: [] };
  #read = { epoch: -1, version: 0 };
  readonly #serial = new Serial();

  constructor(store: Pick<Store, "position" | "audit" | "auditAfter">) {
    this.#store = store;
  }

  /**
   * Updates and returns the index. While the store is unavailable, it returns the cached changes
   * with a `problem`.
   */
  async read(): Promise<ChangeList> {
    try {
      await this.#serial.run(() => this.#update());
      return this.#list;
    } catch (cause) {
      if (!(cause instanceof StoreUnavailable)) throw cause;
      const problem = `The audit cannot be read after version ${this.#read.version}: ${cause.message}`;
      return { ...this.#list, problem };
    }
  }

  async #update(): Promise<void> {
    const [now, last] = [await this.#store.position(), this.#read];
    const behind = now.epoch === last.epoch ? now.version - last.version : Infinity;
    if (behind === 0) return;
    const isStep = behind > 0 && behind <= STEP_VERSIONS_MAX;
    const records = isStep
      ? await this.#store.auditAfter(last.version, behind)
      : (await this.#store.audit(READ_MAX)).toReversed();
    const changes = records.filter(
      ({ version, event }) => version <= now.version && event !== "epoch",
    );
    const fresh = changesOf(changes).reverse();
    const lines = new Map<AuditLogName, number>();
    const versions = [...fresh, ...(isStep ? this.#list.versions : [])].filter((one) => {
      const before = lines.get(one.log) ?? 0;
      lines.set(one.log, before + one.lines.length);
      return before < LINES_MAX;
    });
    this.#list = { changes: joinPhases(versions), versions };
    this.#read = now;
  }
}

/** `records`: oldest first. */
function changesOf(records: readonly LoggedRecord[]): IndexedChange[] {
  return [...Map.groupBy(records, ({ version }) => version)].map(([version, all]) => {
    const { user, time, log } = all[0] as LoggedRecord;
    const atMs = Date.parse(time);
    // A copy, because a substring would keep the whole stored record in memory.
    const lines = all.map(({ action }) => Buffer.from(action.slice(0, LINE_CHARS_MAX)).toString());
    const auditClass = auditClassOf({ user, actions: lines });
    return { version, user, atMs, lines, log, auditClass, phases: [], startedAtMs: atMs };
  });
}

/** Merges each phase into the next one of the same change. `versions`: newest first. */
function joinPhases(versions: readonly IndexedChange[]): IndexedChange[] {
  const open = new Map<string, IndexedChange>();
  const joined = new Set<IndexedChange>();
  for (const next of versions.toReversed()) {
    const [, name, what] = PHASE_LINE.exec(next.lines[0] ?? "") ?? [];
    // A step that is tried again has the same name.
    const before = name === undefined || what === "preparing" ? undefined : open.get(name);
    if (before !== undefined) joined.delete(before);
    const change = name === undefined ? next : withPhase(before, next);
    if (name !== undefined) open.set(name, change);
    joined.add(change);
  }
  return [...joined].reverse();
}

/** The result lists the resources, which are marked until they are stored, and then the last phase. */
function withPhase(before: IndexedChange | undefined, next: IndexedChange): IndexedChange {
  const whatOf = (line: string): string => PHASE_LINE.exec(line)?.[2] ?? "";
  const isEdit = (line: string): boolean => RESOURCE_LINE.test(line);
  const staged = before?.lines.filter(isEdit) ?? next.lines.map(whatOf).filter(isEdit);
  const stored = next.lines.filter(isEdit);
  const others = next.lines.filter((line) => !isEdit(line) && !isEdit(whatOf(line)));
  const state = whatOf(next.lines[0] ?? "").startsWith("rolled_back") ? "rolled back" : "staged";
  const marked = staged.map((line) => line.replace(/(?: \(staged\))?$/, ` (${state})`));
  const lines = [...(stored.length > 0 ? stored : marked), ...others];
  if (before === undefined) return { ...next, lines };
  // The server or a host may write the last phase.
  const { user, auditClass, startedAtMs, phases, version } = before;
  return { ...next, lines, user, auditClass, startedAtMs, phases: [...phases, version] };
}

const ROW_LINES_MAX = 3;

/** The table row for a change. It has the first few of the lines in `first`. */
export const changeRow = (change: IndexedChange, first = change.lines): ChangeRow => ({
  version: change.version,
  user: change.user,
  atMs: change.atMs,
  lines: first.slice(0, ROW_LINES_MAX),
  lineCount: change.lines.length,
});
