// The unprotected tasks of a mesh, for `meshctl status`, the dashboard and the metric. See
// docs/design/sources.md.
import type { HostStatus } from "#agent/api/operator/operator-api.ts";
import type { Problem } from "#agent/base/result.ts";

const PROBLEMS_PER_RULE_MAX = 10;

export interface TaskReport {
  /** The number of selected tasks that lack their identity, or the policies of a declared port. */
  readonly unprotected: number;
  /** Errors for those tasks, and warnings. A TaskWorkload lists a bounded number of each. */
  readonly problems: readonly Problem[];
  /** The started tasks in which the server found no error, by their Workload's `NAMESPACE/NAME`. */
  readonly started: ReadonlyMap<string, StartedTask>;
}

export interface StartedTask {
  readonly id: string;
  readonly host: string | undefined;
  /** The title of its TaskWorkload. */
  readonly rule: string;
}

export const NO_TASKS: TaskReport = { unprotected: 0, problems: [], started: new Map() };

/** Adds the agents' findings. A host counts only for its own tasks, and once for each. */
export function withHostProblems(
  report: TaskReport,
  hosts: readonly Pick<HostStatus, "name" | "taskProblems">[],
): TaskReport {
  const found = new Map<StartedTask, string>();
  for (const { name, taskProblems = [] } of hosts)
    for (const { workload, reason } of taskProblems) {
      const task = report.started.get(workload);
      if (task?.host === name)
        found.set(task, `task ${task.id} is not protected on host ${name}: ${reason}`);
    }
  const errors = [...Map.groupBy(found, ([{ rule }]) => rule)].flatMap(([rule, entries]) =>
    boundedProblems(
      rule,
      "error",
      entries.map(([, reason]) => reason),
    ),
  );
  const unprotected = report.unprotected + found.size;
  return { ...report, unprotected, problems: [...report.problems, ...errors] };
}

/** The first reasons as problems of that document, and a count of the others. */
export function boundedProblems(
  document: string,
  severity: Problem["severity"],
  reasons: readonly string[],
): Problem[] {
  const listed = reasons.slice(0, PROBLEMS_PER_RULE_MAX);
  const more = reasons.length - listed.length;
  if (more > 0) listed.push(`has ${more} more ${severity}s`);
  return listed.map((reason) => ({ document, path: "", reason, severity }));
}
