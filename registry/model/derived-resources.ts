// Adds to a stored state what agents get beyond it: the hosts of selectors, the Workloads of groups
// and tasks, closed Workloads and the probers of HealthChecks. None of these depends on a rule.
import { refOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import type { MeshState, StoredResource } from "#registry/store/store.ts";
import { withClosedWorkloads } from "./closed-workloads.ts";
import { baseRowsOf } from "./document-index.ts";
import { withGroupMembers } from "./group-members.ts";
import { mapper, memo } from "./incremental.ts";
import { withProbers } from "./probers.ts";
import { withSelectedHosts } from "./selected-hosts.ts";
import { withTaskMembers } from "./task-members.ts";

export function withDerivedResources(stored: MeshState) {
  const { resources, hosts, tasks } = stored;
  const { withRules, ...derived } = deriveFromBase(baseRowsOf(resources), hosts, tasks);
  return { ...derived, state: { ...stored, resources: withRules(resources) } };
}

/** The last derived rows by refOf(). An equal one keeps its identity, on which later caches rely. */
let lastRows: ReadonlyMap<string, StoredResource> = new Map();

const deriveFromBase = memo(
  (base: MeshState["resources"], hosts: MeshState["hosts"], tasks: MeshState["tasks"]) => {
    const given = { resources: base, hosts, tasks } as MeshState;
    const { state, unready, report } = withTaskMembers(withGroupMembers(withSelectedHosts(given)));
    const probers = withProbers(withClosedWorkloads(state));
    const known = new Map<string, StoredResource>();
    const replaced = new Map<ResourceDocument, StoredResource>();
    // Each step replaces rows in their place, or appends some.
    const appended = probers.state.resources.flatMap((fresh, at) => {
      if (fresh === base[at]) return [];
      const ref = refOf(fresh.document);
      const last = lastRows.get(ref);
      const row = last && isSameJson(last, fresh) ? last : fresh;
      known.set(ref, row);
      if (base[at] !== undefined) replaced.set(base[at].document, row);
      return at < base.length ? [] : row;
    });
    lastRows = known;
    const replace = mapper((row: StoredResource) => replaced.get(row.document) ?? row);
    const withRules = memo((rows: MeshState["resources"]) =>
      known.size === 0 ? rows : replace(rows).concat(appended),
    );
    // A task's error must not block a change, because a tenant can cause one.
    const ofTasks = report.problems.map((one): Problem => ({ ...one, severity: "warning" }));
    return { withRules, unready, report, warnings: [...ofTasks, ...probers.warnings] };
  },
);
