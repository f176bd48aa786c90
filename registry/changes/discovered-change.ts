// Describes and applies a change to a source's discovered services and tasks, before it is stored.
// Pure.
import { serviceKey, taskKey } from "#agent/api/operator/discovered.ts";
import { AUDIT_PREFIX } from "#registry/store/audit-classes.ts";
import { withRows } from "#registry/store/sorted-rows.ts";
import type { DiscoveredChange, MeshState } from "#registry/store/store.ts";

/** Summary lines for the change. Empty: it changes nothing. */
export function linesOfDiscovered(change: DiscoveredChange): string[] {
  const { putDiscovered, removeDiscovered, putTasks = [], removeTasks = [] } = change;
  const tasks = putTasks.length + removeTasks.length;
  return [
    ...putDiscovered.map(
      (one) => `${AUDIT_PREFIX.discover}${serviceKey(one)}: ${one.endpoints.length} endpoints`,
    ),
    ...removeDiscovered.map((key) => `${AUDIT_PREFIX.forget}${key}`),
    ...(tasks === 0 ? [] : [`${tasks} tasks changed`]),
  ];
}

/**
 * Applies the change. Rows are in the store's order, so that a version is identical before and
 * after a restart.
 */
export const afterDiscovered = (
  { discovered, tasks = [] }: MeshState,
  change: Partial<DiscoveredChange>,
): Required<Pick<MeshState, "discovered" | "tasks">> => ({
  discovered: withRows(discovered, serviceKey, change.putDiscovered, change.removeDiscovered),
  tasks: withRows(tasks, taskKey, change.putTasks, change.removeTasks),
});
