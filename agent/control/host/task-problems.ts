// Tells the config server about tasks whose processes or ports the redirect cannot match. Only the
// task's own host can see that. See docs/design/sources.md.

import type { TaskProblemsReport } from "#agent/api/messages/host-report.ts";
import { REPORT_TEXT_CHARS_MAX } from "#agent/api/session/host-report.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";

const POLL_INTERVAL_MS = 1_000;
/** A problem counts after this many polls, because every task lacks its cgroup briefly at its start and end. */
const POLLS_MIN = 10;

export interface TaskProblemsDeps extends TaskDeps {
  /** The host's problems, each as `workload NAMESPACE/NAME: REASON`. */
  read(): readonly string[];
  /** Drops the report if there is no session. */
  send(report: TaskProblemsReport): void;
}

export class TaskProblems implements Subsystem {
  readonly #deps: TaskProblemsDeps;
  #workloads: readonly string[] = [];
  /** The number of consecutive polls with a problem, by workload. */
  #polls = new Map<string, number>();
  #pollsSinceSent = 0;
  #sent = "[]";
  readonly #task: PeriodicTask;

  constructor(deps: TaskProblemsDeps) {
    this.#deps = deps;
    this.#task = new PeriodicTask(
      { everyMs: () => (this.#workloads.length === 0 ? undefined : POLL_INTERVAL_MS) },
      deps,
      () => this.#poll(),
    );
  }

  /** Polls while the host has tasks. */
  activated({
    workloads,
  }: {
    workloads: readonly Pick<LocalWorkload, "namespace" | "name" | "task">[];
  }): void {
    this.#workloads = workloads.flatMap(({ namespace, name, task }) =>
      task === undefined ? [] : `${namespace}/${name}`,
    );
    if (!this.#task.isStopped) this.#task.start();
  }

  stop(): void {
    this.#task.stop();
  }
  readonly shrink = this.stop;

  #poll(): void {
    const texts = this.#deps.read();
    const found = this.#workloads.flatMap((workload) => {
      const prefix = `workload ${workload}: `;
      const reason = texts.find((text) => text.startsWith(prefix))?.slice(prefix.length);
      return reason ? { workload, reason: reason.slice(0, REPORT_TEXT_CHARS_MAX) } : [];
    });
    const pollsOf = (workload: string): number => this.#polls.get(workload) ?? 0;
    this.#polls = new Map(found.map(({ workload }) => [workload, pollsOf(workload) + 1]));
    const problems = found.filter(({ workload }) => pollsOf(workload) >= POLLS_MIN);
    // A new session begins without problems, so they are repeated.
    const isDue = problems.length > 0 && ++this.#pollsSinceSent >= POLLS_MIN;
    if (isDue || JSON.stringify(problems) !== this.#sent) {
      this.#deps.send({ type: "tasks", problems });
      this.#sent = JSON.stringify(problems);
      this.#pollsSinceSent = 0;
    }
  }
}
