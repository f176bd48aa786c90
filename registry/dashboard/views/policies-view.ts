// Builds the dashboard's data on policies and routes: their YAML, their author, and the parts of
// the mesh that they apply to.

import { isKind, kindOf, typeOf } from "#agent/api/kinds.ts";
import type {
  Author,
  PoliciesPage,
  PolicyRow,
  Reach,
  ResourceName,
  ResourcePage,
} from "#agent/api/operator/page-views.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Clock } from "#agent/base/clock.ts";
import { mapInSlices } from "#agent/io/slices.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { EMPTY_MESH_INDEX, type MeshIndex } from "#registry/model/mesh-index.ts";
import { isSecretPath, withoutUrlSecrets } from "#registry/model/redact.ts";
import { ResourceReach, resourceNameOf } from "#registry/model/resource-reach.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { Store, StoredResource } from "#registry/store/store.ts";
import { type ChangeIndex, changeRow, type IndexedChange } from "./change-index.ts";
import { effectOf, resourceText } from "./resource-text.ts";

const HISTORY_MAX = 20;
const SCOPE_CHARS_MAX = 200;

export interface PoliciesDeps {
  readonly store: Store;
  readonly hub: Hub;
  readonly mesh: Mesh;
  readonly changes: ChangeIndex;
  readonly clock: Clock;
}

interface Matched {
  readonly reach: ResourceReach;
  /** Null: the resource is no policy or route. */
  readonly rows: WeakMap<ResourceDocument, PolicyRow | null>;
}
/** Cache per config version, computed on first use and dropped with that version. */
const MATCHED = new WeakMap<MeshIndex, Matched>();

export function matchedOf(facts = EMPTY_MESH_INDEX): Matched {
  return MATCHED.getOrInsertComputed(facts, () => ({
    reach: new ResourceReach(facts),
    rows: new WeakMap(),
  }));
}

export async function policiesPage(deps: PoliciesDeps): Promise<PoliciesPage> {
  const [{ changes, problem }, { resources }] = [
    await deps.changes.read(),
    await deps.store.state(),
  ];
  const [{ reach, rows }, authorOf] = [matchedOf(deps.hub.latest?.facts), authors(changes)];
  const policies = await mapInSlices(resources, (stored) => {
    const { document } = stored;
    const row = rows.has(document) ? rows.get(document) : rowOf(document, reach.of(document));
    rows.set(document, row ?? null);
    return row ? { ...row, author: authorOf(stored) } : [];
  });
  return { nowMs: deps.clock.wallMs(), policies: policies.flat(), problem };
}

function rowOf(document: ResourceDocument, reach: Reach | undefined): PolicyRow | undefined {
  if (reach === undefined) return undefined;
  const { scope, workloads, services, parents, isEmpty } = reach;
  const counts = Object.entries({ workload: workloads, service: services, parent: parents })
    .filter(([, { length }]) => length > 0)
    .map(([word, { length }]) => `${length} ${word}${length === 1 ? "" : "s"}`);
  const matches = [
    scope.slice(0, SCOPE_CHARS_MAX),
    ...(counts.length > 0 ? [counts.join(", ")] : []),
  ];
  return {
    ...resourceNameOf(document),
    effect: effectOf(document),
    matches: matches.join(": "),
    isEmpty,
  };
}

/** Undefined: the resource is neither stored nor in the audit log. */
export async function resourcePage(
  { kind, namespace, name }: ResourceName,
  deps: PoliciesDeps,
): Promise<ResourcePage | undefined> {
  if (!isKind(kind)) return undefined;
  const [{ changes: all, problem }, { resources }] = [
    await deps.changes.read(),
    await deps.store.state(),
  ];
  const title = titleOf({ ...typeOf(kind), metadata: { namespace, name } });
  const lines = [`apply ${title}`, `delete ${title}`];
  const changes = all
    .filter((change) => change.lines.some((line) => lines.includes(line)))
    .slice(0, HISTORY_MAX)
    .map((change) =>
      changeRow(
        change,
        change.lines.filter((line) => lines.includes(line)),
      ),
    );
  const found = resources.find(
    ({ document: one }) =>
      one.metadata.name === name && one.metadata.namespace === namespace && kindOf(one) === kind,
  );
  const history = { nowMs: deps.clock.wallMs(), changes, problem };
  if (found === undefined) return changes.length === 0 ? undefined : history;
  const { document } = found;
  const warnings = (await deps.mesh.validate([document])).map(({ path, reason }) =>
    isSecretPath(path)
      ? `${path}: \`meshctl resource validate\` shows a warning`
      : withoutUrlSecrets(`${path} ${reason}`),
  );
  const stored = {
    ...resourceText(document),
    effect: effectOf(document),
    warnings,
    reach: matchedOf(deps.hub.latest?.facts).reach.of(document),
    author: authors(all)(found),
  };
  return { ...history, stored };
}

/**
 * A resource's author is the author of the version that last wrote it. For a Rollout, which the
 * server rewrites at each step, the last apply counts.
 */
function authors(
  changes: readonly IndexedChange[],
): (stored: StoredResource) => Author | undefined {
  const byVersion = new Map(changes.map((change) => [change.version, change]));
  return ({ document, revision }) => {
    const line = `apply ${titleOf(document)}`;
    const change =
      document.kind === "Rollout"
        ? changes.find((one) => one.version <= revision && one.lines.includes(line))
        : byVersion.get(revision);
    return change && { user: change.user, atMs: change.atMs, version: change.version };
  };
}
