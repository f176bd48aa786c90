// Reports the warnings of all subsystems to the config server, for the mesh's problems
// (docs/design/telemetry.md).

import type { WarningsReport } from "#agent/api/messages/host-report.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { REPORT_TEXT_CHARS_MAX, WARNINGS_MAX } from "#agent/api/session/host-report.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";

const POLL = { everyMs: 2_000, slackMs: 1_000 };

export interface WarningReporterDeps extends TaskDeps {
  read(): readonly AgentWarning[];
  /** The session drops a report that equals its previous one. */
  send(report: WarningsReport): void;
}

export function warningReporter(deps: WarningReporterDeps): Subsystem {
  const task = new PeriodicTask(POLL, deps, () => deps.send(buildReport(deps.read())));
  const start = () => void task.start();
  const stop = () => task.stop();
  return { prepare: start, resume: start, pause: stop, stop };
}

const clip = (text: string): string => text.slice(0, REPORT_TEXT_CHARS_MAX);

/** Outages come first, so that the limit drops other warnings. */
const buildReport = (warnings: readonly AgentWarning[]): WarningsReport => ({
  type: "warnings",
  warnings: warnings
    .toSorted((a, b) => Number(!a.unavailable) - Number(!b.unavailable))
    .slice(0, WARNINGS_MAX)
    .map(({ code, unavailable, message, hint }) => ({
      code,
      unavailable: unavailable && clip(unavailable),
      message: clip(message),
      hint: clip(hint),
    })),
});
