// The records of staged changes, and their transitions. Pure.

import { titleOf } from "#agent/api/resource.ts";
import { isPendingPhase, NOTES_MAX, undoAfterMs } from "#agent/api/session/adoption.ts";
import type { NewProbe, PendingStage } from "#agent/api/staging/stage-report.ts";
import { STAGE_OF_PHASE, type StagedView } from "#agent/api/staging/staged-change.ts";
import { assert } from "#agent/base/assert.ts";
import { editLines } from "#registry/model/edit-lines.ts";
import { editsOf } from "#registry/model/edits.ts";
import {
  NO_CHANGE,
  type PendingChange,
  type PendingTransition,
} from "#registry/pending/pending-change.ts";
import type { MeshState, StageChecks, StagedRecord } from "#registry/store/store.ts";

/** The store retains this many records. */
const RECORDS_MAX = 20;
const TITLES_MAX = 20;
/** Time in each deadline for a server to restart, and for agents to reconnect. */
const RESTART_MS = 30_000;

type Timing = Pick<StagedRecord, "stageMs">;
const withinMsOf = ({ stageMs }: Timing): number => 4 * stageMs + RESTART_MS;
export const deadlineMsOf = (timing: Timing): number =>
  undoAfterMs({ withinMs: withinMsOf(timing) });

export const stagedIn = ({ staged = [] }: MeshState): StagedRecord[] =>
  staged.filter(({ phase }) => isPendingPhase(phase));

export const newestFirst = ({ staged = [] }: MeshState): StagedRecord[] =>
  staged.toSorted((a, b) => b.version - a.version);

export type StagedStart = Pick<
  StagedRecord,
  "id" | "by" | "credential" | "isByWriter" | "put" | "remove" | "stageMs" | "checks" | "sinceMs"
>;

export function startStaged(state: MeshState, start: StagedStart): PendingTransition {
  const edits = editsOf(state, start.put, start.remove);
  const record: StagedRecord = {
    ...start,
    phase: "preparing",
    version: state.version,
    phaseVersion: state.version + 1,
    untilMs: start.sinceMs + deadlineMsOf(start),
    titles: edits.slice(0, TITLES_MAX).map(({ subject }) => titleOf(subject)),
    canaries: [],
    reporters: [],
    awaited: [],
    notes: [],
  };
  return {
    ...NO_CHANGE,
    putStaged: [record],
    removeStaged: newestFirst(state)
      .slice(RECORDS_MAX - 1)
      .filter(({ phase }) => !isPendingPhase(phase))
      .map(({ id }) => id),
    // Hosts run these edits before any commit, so the audit log needs them now.
    actions: editLines(edits).map((line) => `stage ${record.id}: ${line}`),
  };
}

export function updateStaged(
  state: MeshState,
  record: StagedRecord,
  what: string,
): PendingTransition {
  const before = stagedIn(state).find(({ id }) => id === record.id);
  assert(before !== undefined, "a staged change that has ended never changes");
  assert(record.phase !== "preparing" && record.phase !== before.phase, "no stage runs twice");
  return {
    ...NO_CHANGE,
    putStaged: [{ ...record, phaseVersion: state.version + 1 }],
    actions: [`stage ${record.id}: ${what}`],
  };
}

export function stagedChange(state: MeshState, record: StagedRecord): PendingChange {
  const { id, by, stageMs, canaries, reporters, checks } = record;
  const phase = isPendingPhase(record.phase) ? record.phase : "preparing";
  return {
    record,
    title: `the staged change ${id}`,
    deadlineMs: deadlineMsOf(record),
    busyMessage: (seconds) =>
      `${by} is staging the change ${id}, with up to ${seconds} s left: wait, or run \`meshctl rollout stage abort ${id}\``,
    overdueNotes: () => [
      "the deadline passed, because servers or agents were unavailable: check `meshctl status`",
    ],
    unitFor: (host) => ({
      id,
      phase: phase === "applying" && !canaries.includes(host) ? "preparing" : phase,
      withinMs: withinMsOf(record),
      stage: STAGE_OF_PHASE[phase],
      stageMs,
      ...(phase === "preparing" || reporters.includes(host) ? { scope: checks.scope } : {}),
      ...(phase === "preparing" ? { probes: probesFor(host, checks) } : {}),
      ...(phase === "watching" ? poolsFor(host, checks) : {}),
    }),
    dependsOn: () => false,
    end: (last, reasons, endedAtMs) => {
      const notes = [...reasons, ...record.notes].slice(0, NOTES_MAX);
      const ended = { ...record, phase: last, put: [], remove: [], notes, endedAtMs };
      return updateStaged(state, ended, `${last}: ${notes[0]}`);
    },
  };
}

/** A probe's headers may be secret, so only its own hosts receive it. */
const probesFor = (host: string, { changed }: StageChecks): NewProbe[] =>
  changed.flatMap(({ probe }) =>
    probe?.hosts.includes(host) ? { name: probe.name, spec: probe.spec } : [],
  );

function poolsFor(host: string, { changed }: StageChecks): Pick<PendingStage, "pools"> {
  const edges = changed.flatMap(({ poolHosts, edges }) => (poolHosts?.includes(host) ? edges : []));
  const pools = [...new Set(edges.flatMap(({ service }) => service ?? []))];
  return pools.length === 0 ? {} : { pools };
}

export const stagedViewOf = (record: StagedRecord, leftMs: number): StagedView => ({
  id: record.id,
  by: record.by,
  title: `${record.titles[0]}${record.titles.length > 1 ? " and more" : ""}`,
  ...(isPendingPhase(record.phase)
    ? { phase: "running", stage: STAGE_OF_PHASE[record.phase] }
    : { phase: record.phase }),
  resources: record.titles,
  canaries: record.canaries,
  notes: record.notes,
  startedAtMs: record.sinceMs,
  endedAtMs: record.endedAtMs,
  version: record.phaseVersion,
  leftMs: Math.round(leftMs),
});
