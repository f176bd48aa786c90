// Reports the warnings of all subsystems to the config server, for the mesh's problems
// (docs/design/telemetry.md).

import type { WarningsReport } from "#agent/api/messages/host-report.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { REPORT_TEXT_CHARS_MAX, WARNINGS_MAX } from "#agent/api/session/host-report.ts";
import { type Clock, SLACK_MS } from "#agent/base/clock.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";

const POLL = { everyMs: 2_000, slackMs: SLACK_MS };

export interface WarningReporterDeps extends TaskDeps {
  readonly clock: Clock;
  read(): readonly AgentWarning[];
  /** The session drops a report that equals its previous one. */
  send(report: WarningsReport): void;
}

export function warningReporter(deps: WarningReporterDeps): Subsystem {
  let starts = new Map<string, number>();
  const task = new PeriodicTask(POLL, deps, () => {
    const warnings = deps.read();
    const outages = warnings.filter(({ unavailable }) => unavailable).map(keyOf);
    starts = new Map(
      outages.map((key) => [key, starts.get(key) ?? Math.floor(deps.clock.wallMs())]),
    );
    deps.send(buildReport(warnings, starts));
  });
  const start = () => void task.start();
  const stop = () => task.stop();
  return { prepare: start, resume: start, pause: stop, stop };
}

const keyOf = ({ code, unavailable }: AgentWarning): string => `${code} ${unavailable}`;
const clip = (text: string): string => text.slice(0, REPORT_TEXT_CHARS_MAX);

/** Outages come first, so that the limit drops other warnings. */
const buildReport = (
  warnings: readonly AgentWarning[],
  starts: ReadonlyMap<string, number>,
): WarningsReport => ({
  type: "warnings",
  warnings: warnings
    .toSorted((a, b) => Number(!a.unavailable) - Number(!b.unavailable))
    .slice(0, WARNINGS_MAX)
    .map((warning) => ({
      code: warning.code,
      unavailable: warning.unavailable && clip(warning.unavailable),
      sinceMs: starts.get(keyOf(warning)),
      message: clip(warning.message),
      hint: clip(warning.hint),
      peers: warning.peers,
    })),
});
