// Describes a change to a source's discovered services and tasks. Pure.
import { serviceKey } from "#agent/api/operator/discovered.ts";
import { AUDIT_PREFIX } from "#registry/store/audit-classes.ts";
import type { DiscoveredChange } from "#registry/store/store.ts";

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
