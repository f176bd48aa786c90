// Verifies a server's log against checkpoints and records that were stored elsewhere. The server is
// not trusted, and its signature proves nothing here, because root on the server has the key. So
// the verifier hashes every retained record, and applies the retention rule itself.
import {
  AUDIT_RECORDS_RETAINED,
  type AuditLogName,
  parseAuditJson,
  type TreeState,
} from "#agent/api/operator/audit.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { Checkpoint } from "./checkpoint.ts";
import type { AuditSource } from "./cursor.ts";
import { isTreeState, leafHash, type RetainedTree, rootHash, withLeaf } from "./tree.ts";

/** Bounds the download from a hostile server. */
const RECORDS_MAX = 100 * AUDIT_RECORDS_RETAINED;

/** The trusted data about one log. */
export interface Evidence {
  readonly checkpoints: Checkpoint[];
  /** The leaf hashes of exported records by index. Two hashes at one index prove a fork. */
  readonly leaves: Map<number, Set<string>>;
}

export interface DownloadedLog extends RetainedTree {
  /** Time and action of each record of a restore. */
  readonly restores: readonly string[];
}

/** Hashes all retained records of a log. The error describes a malformed log. */
export async function downloadLog(
  source: Pick<AuditSource, "auditPage">,
  log: AuditLogName,
): Promise<Result<DownloadedLog, string>> {
  const [leaves, restores]: [string[], string[]] = [[], []];
  let page = await source.auditPage(log, 0);
  const { before } = page;
  if (!isTreeState(before)) return err("the hashes of the dropped records are malformed");
  while (leaves.length <= RECORDS_MAX) {
    for (const line of page.lines) {
      const [record, index] = [parseAuditJson(line), before.size + leaves.length];
      if (record?.index !== index || record.log !== log)
        return err(`record ${index} is missing or malformed`);
      if (record.event === "epoch") restores.push(`${record.time}: ${record.action}`);
      leaves.push(leafHash(line));
    }
    const size = before.size + leaves.length;
    if (size >= page.size || page.lines.length === 0) return ok({ before, leaves, restores });
    page = await source.auditPage(log, size);
  }
  return err(`the server sent more than ${RECORDS_MAX} records`);
}

/**
 * Returns the first problem, or undefined if the log extends all evidence. `current` is the
 * server's checkpoint from before the download. A recorded restore excuses nothing.
 */
export function verifyLog(
  log: RetainedTree,
  current: Checkpoint,
  evidence: Evidence,
): string | undefined {
  const { before, leaves } = log;
  const size = before.size + leaves.length;
  if (before.size > 0 && leaves.length < AUDIT_RECORDS_RETAINED)
    return `records were deleted: the server has ${leaves.length} of ${size}, and retention keeps at least ${AUDIT_RECORDS_RETAINED}`;
  const checkpoints = [...evidence.checkpoints, current];
  const longer = checkpoints.findLast(({ tree }) => tree.size > size);
  if (longer !== undefined)
    return `the log was truncated: a checkpoint has ${longer.tree.size} records, and the server has ${size}`;
  for (const [index, hashes] of evidence.leaves) {
    if (index >= size)
      return `the log was truncated: the server lacks the exported record ${index}`;
    const own = leaves[index - before.size];
    if (hashes.size > 1 || (own !== undefined && !hashes.has(own)))
      return `record ${index} differs from its exported copy`;
  }
  if (checkpoints.some(({ key }) => key !== current.key))
    return "the server signs with another key than a stored checkpoint";
  return compareRoots(log, checkpoints, evidence);
}

/**
 * Counts the records that the server had at the oldest checkpoint, and that exist nowhere now. Root
 * can append records until retention drops a chosen one, and no hash reveals that intent.
 */
export function countDropped({ before }: RetainedTree, { checkpoints, leaves }: Evidence): number {
  const oldest = checkpoints.reduce((least, { tree }) => Math.min(least, tree.size), Infinity);
  let count = 0;
  for (
    let at = Math.max(0, oldest - AUDIT_RECORDS_RETAINED);
    at < Math.min(oldest, before.size);
    at++
  )
    if (!leaves.has(at)) count++;
  return count;
}

/** Removes the last subtrees whose records are all exported, so that the rebuild hashes those too. */
function withoutExported(tree: TreeState, { leaves }: Evidence): TreeState {
  let first = tree.size;
  while (first > 0 && leaves.has(first - 1)) first--;
  let { size, subtrees } = tree;
  for (let width = 1; size - width >= first; width *= 2)
    if (size % (2 * width) !== 0) [size, subtrees] = [size - width, subtrees.slice(0, -1)];
  return { size, subtrees };
}

/** Rebuilds the tree from the oldest known state. Exported records replace the dropped ones. */
function compareRoots(
  { before, leaves }: RetainedTree,
  checkpoints: readonly Checkpoint[],
  evidence: Evidence,
): string | undefined {
  const states = [before, ...checkpoints.map(({ tree }) => tree)].sort((a, b) => a.size - b.size);
  let tree = withoutExported(states[0] ?? before, evidence);
  for (const state of states) {
    while (tree.size < state.size) {
      const [exported] = evidence.leaves.get(tree.size) ?? [];
      const leaf = leaves[tree.size - before.size] ?? exported;
      if (leaf === undefined)
        return `record ${tree.size} is newer than a checkpoint, and neither the server nor the given files have it`;
      tree = withLeaf(tree, leaf);
    }
    if (rootHash(tree) !== rootHash(state))
      return `the log was edited or forked: its first ${state.size} records do not match a checkpoint`;
  }
  return undefined;
}
