// The table `requirements` lists the reasons why a store needs a certain release or a later one. A
// server refuses a store, or a backup, that needs a later release than its own. While no row names
// this release, the previous one can open the store, so the servers can be rolled back.
//
// A row appears in the transaction that causes it: the mesh's creation, the finalization of an
// upgrade, a resource with a new field, or a wave of an adoption. The last two disappear with their cause.

import { newFieldsIn } from "#agent/api/new-fields.ts";
import type { ServerRollback } from "#agent/api/operator/servers.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isPendingPhase } from "#agent/api/session/adoption.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { compareReleases, PREVIOUS_VERSION, VERSION } from "#agent/base/release.ts";
import { type Commit, keyOf, keyText, type Requirement, type TableChanges } from "./store.ts";

const CREATED = "created";
const FINALIZED = "finalized";
const REASONS_MAX = 10;

/** A new mesh has no release to return to. */
export const CREATION: Requirement = {
  key: CREATED,
  release: VERSION,
  reason: `${VERSION} created the mesh`,
};

export const finalization = (user: string, atMs: number): Requirement => ({
  key: FINALIZED,
  release: VERSION,
  reason: `${user} finalized the upgrade to ${VERSION} on ${new Date(atMs).toISOString().slice(0, 10)}`,
});

/** The rows that follow from a commit's resources and staged changes. */
export function requirementChanges(
  { put, remove, putStaged = [], removeStaged = [], putHosts = [], removeHosts = [] }: Commit,
  stored: readonly Requirement[],
  findNewFields: (document: ResourceDocument) => readonly string[] = newFieldsIn,
): TableChanges<"requirements"> {
  const written = new Map<string, readonly ResourceDocument[]>([
    ...remove.map((key) => [keyText(key), []] as const),
    ...put.map((document) => [keyText(keyOf(document)), [document]] as const),
    ...removeStaged.map((id) => [`staged/${id}`, []] as const),
    ...putStaged.map((staged) => [`staged/${staged.id}`, staged.put] as const),
  ]);
  const putRequirements = [...written].flatMap(([key, documents]) => {
    const [reason] = documents.flatMap((document) =>
      findNewFields(document).map((path) =>
        path === "kind"
          ? `${titleOf(document)} has a new kind`
          : `${titleOf(document)} uses ${path}`,
      ),
    );
    return reason === undefined ? [] : { key, release: VERSION, reason };
  });
  // The previous release would run one step of a wave, and take the other hosts for unchanged.
  const waves = new Map(
    putHosts.flatMap(({ step }) => (step?.wave ? [[`wave/${step.wave.id}`, step.phase]] : [])),
  );
  for (const [key, phase] of waves)
    if (isPendingPhase(phase))
      putRequirements.push({
        key,
        release: VERSION,
        reason: "a wave of `meshctl adopt` is running",
      });
  const isOver = (key: string) =>
    waves.has(key) || (key.startsWith("wave/") && removeHosts.length > 0);
  const removeRequirements = stored.flatMap(({ key }) =>
    written.has(key) || isOver(key) ? key : [],
  );
  return { putRequirements, removeRequirements };
}

/** Undefined: this release created the mesh. */
export function serverRollback(stored: readonly Requirement[] = []): ServerRollback | undefined {
  const unmet = unmetBy(PREVIOUS_VERSION, stored);
  if (unmet.some(({ key }) => key === CREATED)) return undefined;
  const final = unmet.find(({ key }) => key === FINALIZED);
  const obstacles = (final ? [final] : unmet).slice(0, REASONS_MAX).map(({ reason }) => reason);
  return { release: PREVIOUS_VERSION, isFinalized: final !== undefined, obstacles };
}

/** Why this release must not open the store. Undefined: it may. */
export function whyTooNew(stored: readonly Requirement[]): string | undefined {
  const unmet = unmetBy(VERSION, stored);
  const [needed] = unmet.map(({ release }) => release).sort((a, b) => compareReleases(b, a));
  if (needed === undefined) return undefined;
  const reasons = unmet.map(({ reason }) => reason);
  return `the store needs release ${needed} or later, and this meshctl is ${VERSION}: ${formatList(reasons, REASONS_MAX)}`;
}

const unmetBy = (version: string, stored: readonly Requirement[]): Requirement[] =>
  stored.filter(({ release }) => compareReleases(release, version) > 0);
