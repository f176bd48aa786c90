// Reads all data of a running store, in a form that is the same for SQLite and Consul.
import { AUDIT_LOGS, type AuditLogName } from "#agent/api/operator/audit.ts";
import { segmentsAt } from "#registry/store/audit/reader.ts";
import { EMPTY_HEAD, type Segment } from "#registry/store/audit/segments.ts";
import type { StoredModule } from "#registry/store/modules/module-store.ts";
import { isBefore } from "#registry/store/rollback.ts";
import {
  type Position,
  type RowChange,
  type Store,
  StoreUnavailable,
} from "#registry/store/store.ts";

const ATTEMPTS_MAX = 100;

/** One version of a store, without the bytes of its modules. */
export interface StoreDump {
  readonly position: Position;
  readonly rows: readonly RowChange[];
  readonly audit: readonly (readonly [AuditLogName, Segment])[];
  readonly undo: readonly (readonly [version: number, sealedEdits: string])[];
  readonly modules: readonly StoredModule[];
  readonly quotas: {
    readonly head: string | undefined;
    readonly segments: readonly (readonly [id: number, text: string])[];
  };
}

/** Writes may continue meanwhile. Rejects with StoreUnavailable. */
export async function dumpStore(store: Store): Promise<StoreDump> {
  const { auditSegments: segments, quotas } = store;
  const { position, rows, heads } = await readStable(async () => {
    const position = await store.confirmedPosition();
    const read = { position, rows: store.rows(), heads: await segments.heads(AUDIT_LOGS) };
    return isBefore(position, await store.confirmedPosition()) ? undefined : read;
  });
  // Closed segments, undo data and modules never change, so they can be read afterwards.
  const audit: [AuditLogName, Segment][] = [];
  for (const [i, log] of AUDIT_LOGS.entries()) {
    const head = heads[i] ?? EMPTY_HEAD;
    const starts = (await segments.starts(log)).filter((start) => start < head.before.size);
    for await (const closed of segmentsAt(segments, log, starts)) audit.push([log, closed]);
    audit.push([log, head]);
  }
  const undo: [number, string][] = [];
  for (const version of await store.undoVersions()) {
    const edits = version <= position.version ? await store.sealedEdits(version) : undefined;
    if (edits !== undefined) undo.push([version, edits]);
  }
  return {
    position,
    rows,
    audit,
    undo,
    modules: await store.modules.list(),
    quotas: await readStable(async () => {
      const { text: head, revision } = await quotas.readHead();
      const read = { head, segments: [...(await quotas.readSegments())] };
      return (await quotas.readHead()).revision === revision ? read : undefined;
    }),
  };
}

/** `read` resolves to undefined if a write came in between. */
async function readStable<T>(read: () => Promise<T | undefined>): Promise<T> {
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    const value = await read();
    if (value !== undefined) return value;
  }
  throw new StoreUnavailable("the store kept changing during the backup", "try again");
}
