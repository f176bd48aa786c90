// Records the resources before and after each change, for diffs and `meshctl resource undo`
// (docs/design/safe-changes.md). They are compressed, encrypted and stored with the audit record in
// the change's transaction.
import { deflateRawSync, inflateRawSync } from "node:zlib";
import type { LoggedRecord } from "#agent/api/operator/audit.ts";
import { canonicalJson, refOf, titleOf } from "#agent/api/resource.ts";
import { type ResourceDocument, trustDomainStatusOf } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import type { Edit } from "#registry/model/edits.ts";
import { secretsOf } from "#registry/model/redact.ts";
import type { MeshState, Store } from "#registry/store/store.ts";

/**
 * Size limits per version, as JSON and as stored. A larger change is not recorded and cannot be
 * undone.
 */
const JSON_CHARS_MAX = 2_000_000;
const SEALED_CHARS_MAX = 64_000;
/**
 * How long a writer may restore secrets that its own change removed. It has just seen them, but
 * later its token may be in other hands.
 */
export const OWN_SECRETS_MS = 3_600_000;

export const NOT_UNDOABLE: Problem = {
  path: "",
  reason:
    "this change is too large for `meshctl resource undo`: keep the files of the deleted resources",
  severity: "warning",
};

/** See registry/keys/secret-cipher.ts. */
export interface Sealing {
  seal(name: string, text: string): string;
  open(name: string, sealed: string): string | undefined;
}

export interface RecordedChange {
  /**
   * `VERSION-CHECK`. The check prevents a copied command from undoing the same version of another
   * mesh or of a restored store.
   */
  readonly id: string;
  readonly version: number;
  /** At least one. */
  readonly records: readonly LoggedRecord[];
  /** Empty: the change wrote no resource, or is too large or too old. */
  readonly edits: readonly Edit[];
}

type Pair = readonly [before: ResourceDocument | null, after: ResourceDocument | null];

type Moment = { readonly version: number; readonly atMs: number };

/**
 * Includes the time, so that a leftover entry cannot be decrypted for the same version of a
 * recreated store.
 */
const nameOf = ({ version, atMs }: Moment): string => `edits/${version}/${Math.floor(atMs)}`;

/** The part of a resource that its author wrote, as canonical JSON. Empty: there is no such resource. */
function writtenJson(document: ResourceDocument | undefined): string {
  if (document === undefined) return "";
  const metadata = { ...document.metadata, creationTimestamp: undefined };
  return canonicalJson({ ...document, metadata, status: undefined });
}

/** A partner's endpoints may exceed the size limit, and the servers fetch them again. */
function withoutImports(document: ResourceDocument | undefined): ResourceDocument | null {
  const status = trustDomainStatusOf(document);
  if (document === undefined || status === undefined) return document ?? null;
  return { ...document, status: { ...status, imported: undefined } };
}

/**
 * Builds Commit.sealedEdits. Undefined: there are no edits, or they are too large. A Rollout's
 * status change is not an edit.
 */
export function sealEdits(edits: readonly Edit[], at: Moment, cipher: Sealing): string | undefined {
  const pairs: Pair[] = [];
  let chars = 0;
  for (const { before, after } of edits) {
    const [old, now] = [writtenJson(before), writtenJson(after)];
    if (old === now) continue;
    pairs.push([withoutImports(before), withoutImports(after)]);
    chars += old.length + now.length;
    if (chars > JSON_CHARS_MAX) return undefined;
  }
  const json = JSON.stringify(pairs);
  if (pairs.length === 0 || json.length > JSON_CHARS_MAX) return undefined;
  const sealed = cipher.seal(nameOf(at), deflateRawSync(json).toString("base64"));
  return sealed.length > SEALED_CHARS_MAX ? undefined : sealed;
}

/** Encrypts the edits of `previous` with `next`. Rejects if the store is unavailable. */
export async function reencryptEdits(
  store: Store,
  previous: Sealing,
  next: Sealing,
): Promise<void> {
  const times = new Map<number, Set<string>>();
  for (const { version, time } of await store.audit(Infinity))
    times.set(version, (times.get(version) ?? new Set<string>()).add(time));
  await store.rewriteSealedEdits((version, sealed) => {
    for (const time of times.get(version) ?? []) {
      const name = nameOf({ version, atMs: Date.parse(time) });
      const text = previous.open(name, sealed);
      if (text !== undefined) return next.seal(name, text);
    }
    return sealed;
  });
}

/**
 * Reads a recorded change. Undefined: the audit log has no such version. Rejects if the store is
 * unavailable.
 */
export async function readChange(
  version: number,
  {
    store,
    cipher,
  }: { readonly store: Pick<Store, "auditAfter" | "sealedEdits">; readonly cipher: Sealing },
): Promise<RecordedChange | undefined> {
  const records = await store.auditAfter(version - 1, 1, { hasChanges: true });
  // A backup's record has the version that it copied, but a later time.
  const first = records.find(({ event }) => event !== "access") ?? records[0];
  if (first?.version !== version) return undefined;
  const atMs = Date.parse(first.time);
  const sealed = await store.sealedEdits(version);
  const packed = sealed && cipher.open(nameOf({ version, atMs }), sealed);
  // The cipher has authenticated the text, so it has the shape that sealEdits() wrote.
  const pairs: Pair[] = packed
    ? JSON.parse(inflateRawSync(Buffer.from(packed, "base64")).toString())
    : [];
  const edits = pairs.flatMap(([before, after]) => {
    const subject = after ?? before;
    return subject ? { before: before ?? undefined, after: after ?? undefined, subject } : [];
  });
  const check = atMs.toString(36).slice(-6);
  return { id: `${version}-${check}`, version, records, edits };
}

/**
 * Compares a change with the stored resources. `pending` lists the edits that are still in effect.
 * `conflicts` lists resources that match neither their state before nor after the change. An undo
 * would discard those later changes.
 */
export function undoStatus(
  edits: readonly Edit[],
  { resources }: Pick<MeshState, "resources">,
): { readonly pending: readonly Edit[]; readonly conflicts: readonly Problem[] } {
  const stored = new Map(resources.map((one) => [refOf(one.document), one]));
  const [pending, conflicts]: [Edit[], Problem[]] = [[], []];
  for (const edit of edits) {
    const now = stored.get(refOf(edit.subject));
    const json = writtenJson(now?.document);
    if (json === writtenJson(edit.after)) pending.push(edit);
    else if (json !== writtenJson(edit.before)) {
      const reason = now
        ? `was changed again, last in version ${now.revision}`
        : "was deleted later";
      conflicts.push({ document: titleOf(edit.subject), path: "", reason, severity: "error" });
    }
  }
  return { pending, conflicts };
}

/**
 * True if an undo would reveal a past secret to this writer. Every role can read a restored
 * resource, but none can read its history. The stored resources are ignored, so that the result
 * cannot confirm a guess.
 */
export function revealsSecrets(
  { edits, records }: RecordedChange,
  user: string,
  nowMs: number,
): boolean {
  if (records.every((one) => one.user === user && nowMs - Date.parse(one.time) < OWN_SECRETS_MS))
    return false;
  return edits.some(({ before, after }) => {
    const remaining = new Set(secretsOf([after?.metadata, after?.spec]));
    return secretsOf([before?.metadata, before?.spec]).some((secret) => !remaining.has(secret));
  });
}
