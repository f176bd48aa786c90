// A change of a source's part, as the mesh plans it before the store has it. Pure.
import { serviceKey, taskKey } from "../../agent/api/operator/discovered.ts";
import { withRows } from "../store/sorted-rows.ts";
import type { DiscoveredChange, MeshState } from "../store/store.ts";

/** Empty: the change changes nothing. */
export function linesOfDiscovered(change: DiscoveredChange): string[] {
  const { putDiscovered, removeDiscovered, putTasks = [], removeTasks = [] } = change;
  const tasks = putTasks.length + removeTasks.length;
  return [
    ...putDiscovered.map((one) => `discover ${serviceKey(one)}: ${one.endpoints.length} endpoints`),
    ...removeDiscovered.map((key) => `forget ${key}`),
    ...(tasks === 0 ? [] : [`${tasks} tasks changed`]),
  ];
}

/** In the store's order, so that a version is the same before and after a restart. */
export const afterDiscovered = (
  { discovered, tasks = [] }: MeshState,
  change: Partial<DiscoveredChange>,
): Required<Pick<MeshState, "discovered" | "tasks">> => ({
  discovered: withRows(discovered, serviceKey, change.putDiscovered, change.removeDiscovered),
  tasks: withRows(tasks, taskKey, change.putTasks, change.removeTasks),
});
