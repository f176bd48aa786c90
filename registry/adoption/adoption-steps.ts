// The server's state machine for a wave of `meshctl adopt --apply`, which is a pending change
// (pending-change.ts). Each of its steps is stored in its host's record. Pure.
//
// A wave is a two-phase commit. No host runs its resources until all have armed their watchdogs, none
// disarms until all have passed their checks, and the resources are stored once all have disarmed.

import type { StepReport } from "#agent/api/messages/host-requests.ts";
import { readWorkload } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import {
  isPendingPhase,
  NOTE_CHARS_MAX,
  NOTES_MAX,
  type PendingStep,
  type StepChecks,
  type StepContent,
  type StepView,
  stepTitle,
  undoAfterMs,
  WAVE_FAILED,
} from "#agent/api/session/adoption.ts";
import {
  commitPending,
  NO_CHANGE,
  type PendingChange,
  type PendingTransition,
} from "#registry/pending/pending-change.ts";
import type { HostRecord, MeshState, StepHistoryEntry, StepRecord } from "#registry/store/store.ts";

/** Time for the host to record its baseline probe results and arm its dead-man's switch. */
export const PREPARES_MAX_MS = 60_000;
/** Client hosts that are not ready by then do not probe. */
const CALLERS_READY_MAX_MS = 25_000;
const WAITS = ["ready", "armed", "passed", "confirmed"] as const;

export type StepHost = HostRecord & { readonly step: StepRecord };
type Wave = readonly StepHost[];

/** The hosts with a pending step. The mesh has at most one wave. */
export const waveIn = (hosts: readonly HostRecord[]): Wave =>
  hosts.filter((host): host is StepHost => !!host.step && isPendingPhase(host.step.phase));

const hasReached = ({ waitsAt }: StepRecord, point: (typeof WAITS)[number]): boolean =>
  waitsAt !== undefined && WAITS.indexOf(waitsAt) >= WAITS.indexOf(point);

/** A host that leaves, or joins again, loses its step. */
const isComplete = (wave: Wave): boolean => wave.length === (wave[0]?.step.wave?.size ?? 1);

export function pendingWave(wave: Wave): PendingChange | undefined {
  const [first] = wave;
  if (first === undefined) return undefined;
  const { step } = first;
  const steps = wave.map((host) => host.step);
  const whole = isComplete(wave) ? steps : [];
  const put = whole.flatMap((one) => one.put);
  const more = wave.length > 1 ? ` and ${wave.length - 1} more` : "";
  const partiesTo = (name: string) => wave.filter((host) => isParty(host.step, name));
  const hasNewCaller = steps.some(({ checks }) => checks.isNewCaller);
  return {
    record: { ...step, put, remove: whole.flatMap((one) => one.remove) },
    stepIds: steps.map(({ id }) => id),
    fault: isComplete(wave) ? undefined : "a host of the wave has left the mesh, or joined again",
    title: "the pending step of `meshctl adopt --apply`",
    deadlineMs: step.phase === "preparing" ? PREPARES_MAX_MS : undoAfterMs(step.checks),
    busyMessage: (seconds) =>
      `${step.by} is adopting ${stepTitle(step.checks)}${more}, with up to ${seconds} s left: wait, or run \`meshctl adopt abort\``,
    overdueNotes: () => overdueNotes(wave),
    // Any step tells an uninvolved host the phase and the deadline.
    unitFor: (name) => unitOf(partiesTo(name)[0] ?? first),
    moreUnitsFor: (name) => partiesTo(name).slice(1).map(unitOf),
    // A rule may admit or route calls by an identity that a rollback takes away.
    mayAffect: (kind) => hasNewCaller && kind !== "Workload",
    dependsOn: (document) => isPolicyOf(put, document),
    end: (last, notes) =>
      merged(
        wave.map((host) =>
          last === "rolled_back"
            ? undoStep(host, notes)
            : updateStep(host, { phase: last, put: [], remove: [] }, last),
        ),
      ),
  };
}

function unitOf({ step, addresses: [address = ""] }: StepHost): PendingStep {
  const { id, checks, confirmedBy, content, isLocating } = step;
  const phase = isPendingPhase(step.phase) ? step.phase : "preparing";
  const isConfirmed = confirmedBy !== undefined;
  return { ...checks, id, phase, address, isConfirmed, content, isLocating };
}

/** Of two records of one host, the later one stays. */
export function merged(all: readonly PendingTransition[]): PendingTransition {
  const hosts = new Map(all.flatMap(({ putHosts }) => putHosts).map((host) => [host.name, host]));
  return {
    put: all.flatMap(({ put }) => put),
    remove: all.flatMap(({ remove }) => remove),
    putHosts: [...hosts.values()],
    actions: all.flatMap(({ actions }) => actions),
  };
}

/** `touched`: the step's resources, and the stored ones that it replaces or removes. */
export function contentOf(checks: StepChecks, touched: readonly ResourceDocument[]): StepContent {
  const workloads = touched.filter(({ kind }) => kind === "Workload");
  const own = workloads.find(({ metadata }) => metadata.name === checks.workload.name);
  const { process, address } = own === undefined ? {} : readWorkload(own);
  const services = workloads.flatMap((one) => readWorkload(one).services ?? []);
  return {
    app: process && { process, address },
    services: [...new Set(services.map(({ name }) => name))],
  };
}

const viewOf = (step: StepRecord, leftMs: number): StepView => ({
  id: step.id,
  host: step.checks.host,
  title: stepTitle(step.checks),
  by: step.by,
  wave: step.wave?.id,
  ...(isPendingPhase(step.phase) ? { phase: "running", stage: step.phase } : { phase: step.phase }),
  leftMs: Math.round(leftMs),
  notes: step.notes,
});

/** A host's latest step and its previous ones, newest first. `leftMs` is that of the latest. */
export const historyOf = ({ step }: HostRecord, leftMs = 0): readonly StepHistoryEntry[] =>
  step === undefined
    ? []
    : [{ sinceMs: step.sinceMs, view: viewOf(step, leftMs) }, ...step.history];

export function updateStep(
  host: StepHost,
  change: Partial<StepRecord>,
  what: string,
): PendingTransition {
  const step = { ...host.step, ...change };
  const line = `adopt ${stepTitle(step.checks)}: ${what}`;
  return { put: [], remove: [], putHosts: [{ ...host, step }], actions: [line] };
}

/** Undoes a step, and revokes the grant that it made. */
function undoStep(host: StepHost, notes: readonly string[]): PendingTransition {
  const serviceAccounts = host.serviceAccounts.filter((one) => one !== host.step.granted);
  const change = { phase: "rolled_back", put: [], remove: [], notes } as const;
  return updateStep(
    { ...host, serviceAccounts },
    change,
    `rolled_back: ${notes[0] ?? "no reason"}`,
  );
}

/** A policy for the step's Workload changes what its probes compare. */
function isPolicyOf(
  put: readonly ResourceDocument[],
  { kind, metadata, spec }: ResourceDocument,
): boolean {
  if (kind !== "AuthorizationPolicy" && kind !== "PeerAuthentication") return false;
  const { selector } = spec as { selector?: { matchLabels?: Record<string, string> } };
  return put.some(
    ({ kind: ofStep, metadata: { namespace, labels } }) =>
      ofStep === "Workload" &&
      [namespace, ROOT_NAMESPACE].includes(metadata.namespace) &&
      Object.entries(selector?.matchLabels ?? {}).every(
        ([name, value]) => labels?.[name] === value,
      ),
  );
}

/** Notes that explain why the wave timed out, by the step that is furthest behind. */
function overdueNotes(wave: Wave): readonly string[] {
  const late = WAITS.flatMap((point) => wave.filter(({ step }) => !hasReached(step, point)));
  const { name, step } = late[0] ?? (wave[0] as StepHost);
  if (step.phase === "preparing")
    return [`${name} did not arm its dead-man's switch: its agent is not connected`];
  const silent = callersOf(step).filter((one) => !step.passed.includes(one));
  const others = silent.length === 0 ? "" : `, and no result came from ${silent.join(", ")}`;
  return [`${name} did not confirm the step in time${others}`, ...step.notes].slice(0, NOTES_MAX);
}

/** The other hosts that probe the step's host. */
export const callersOf = ({ checks }: Pick<StepRecord, "checks">): readonly string[] =>
  [...new Set(checks.probes.map(({ host }) => host))].filter((host) => host !== checks.host);

export const isParty = ({ checks }: StepRecord, host: string): boolean =>
  checks.host === host || checks.probes.some((probe) => probe.host === host);

const areProbed = (step: StepRecord, done: readonly string[]): boolean =>
  callersOf(step).every((one) => done.includes(one));

const hasPassed = (step: StepRecord): boolean =>
  step.confirmedBy !== undefined || areProbed(step, step.passed);

/** Whether the host of the step `id` may continue after this event. */
export function mayProceed(wave: Wave, id: string, event: StepReport["event"], leftMs: number) {
  const steps = wave.map(({ step }) => step);
  const point = event === "passed" ? event : "ready";
  if (!steps.some((step) => step.id === id) || !isComplete(wave)) return false;
  if (steps.some((step) => step.id !== id && !hasReached(step, point))) return false;
  if (event === "passed") return steps.every(hasPassed);
  const isLate = PREPARES_MAX_MS - leftMs > CALLERS_READY_MAX_MS;
  return isLate || steps.every((step) => areProbed(step, step.ready));
}

export interface HostStepReport extends StepReport {
  /** The host name from the sender's certificate. */
  readonly from: string;
}

/**
 * Applies reports to the pending wave. One that is repeated, out of order or not from a party of its
 * step changes nothing, so a host can cause only a few versions.
 */
export function applyStepReports(
  state: MeshState,
  reports: readonly HostStepReport[],
  nowMs: number,
): PendingTransition {
  let wave = waveIn(state.hosts);
  const changes: PendingTransition[] = [];
  const keep = (change: PendingTransition): void => {
    changes.push(change);
    wave = waveIn(wave.map((old) => change.putHosts.find(({ name }) => name === old.name) ?? old));
  };
  for (const report of reports) {
    const host = wave.find(({ step }) => step.id === report.id && isParty(step, report.from));
    if (host !== undefined)
      keep(report.event === "failed" ? failed(wave, host, report) : advanced(host, report));
  }
  const haveAll = (point: (typeof WAITS)[number]) =>
    isComplete(wave) && wave.every(({ step }) => hasReached(step, point));
  if (haveAll("armed") && wave[0]?.step.phase === "preparing")
    keep(merged(wave.map((host) => applying(host, nowMs))));
  const done = haveAll("confirmed") ? pendingWave(wave) : undefined;
  if (done !== undefined) keep(commitPending(state, done, [], nowMs));
  return merged(changes);
}

function advanced(host: StepHost, report: HostStepReport): PendingTransition {
  const { step } = host;
  const { from, event } = report;
  const notes = [...step.notes, ...report.notes].slice(0, NOTES_MAX);
  if (from === host.name) return advancedByOwn(host, report, notes);
  if (event === "ready" && step.phase === "preparing" && !step.ready.includes(from))
    return updateStep(host, { ready: [...step.ready, from] }, `${from} is ready to probe`);
  if (event === "passed" && step.phase === "watching" && !step.passed.includes(from))
    return updateStep(host, { passed: [...step.passed, from], notes }, `${from} probed it`);
  return NO_CHANGE;
}

function advancedByOwn(
  host: StepHost,
  { event, listenAddresses }: StepReport,
  notes: readonly string[],
): PendingTransition {
  const { step } = host;
  if (event === "ready" && step.isLocating === true) return located(host, listenAddresses ?? []);
  if (event === "applied" && step.phase === "applying")
    return updateStep(host, { phase: "watching", notes }, "applied");
  const isInWave = step.wave !== undefined;
  const isDue = {
    // With addresses, the report precedes the host's baseline.
    ready: isInWave && step.phase === "preparing" && listenAddresses === undefined,
    armed: step.phase === "preparing",
    passed: isInWave && step.phase === "watching",
    confirmed: step.phase !== "preparing",
  };
  const waitsAt = WAITS.find((point) => point === event && isDue[point]);
  if (waitsAt === undefined || hasReached(step, waitsAt)) return NO_CHANGE;
  const change = updateStep(host, { waitsAt, ...(event === "confirmed" && { notes }) }, waitsAt);
  // A step that runs alone goes on in the same version, which has a line for that.
  return isInWave ? change : { ...change, actions: [] };
}

/**
 * Records the app's addresses. Other hosts probe only addresses proven to be the host's, so a
 * hostile host cannot aim them at a third party.
 */
function located(
  host: StepHost,
  listenAddresses: NonNullable<StepReport["listenAddresses"]>,
): PendingTransition {
  const { checks } = host.step;
  const ports = checks.ports.map((one) => {
    const { address = host.addresses[0] ?? "" } =
      listenAddresses.find(({ port }) => port === one.port) ?? {};
    return host.addresses.includes(address) ? { ...one, address } : one;
  });
  const hidden = ports.flatMap(({ port, address }) => (address === undefined ? port : []));
  const probes = checks.probes.filter((one) => !hidden.includes(one.port));
  const notes = hidden.map(
    (port) => `port ${port} is not verified from other hosts: the server does not know its address`,
  );
  const change = { checks: { ...checks, ports, probes }, notes: notes.slice(0, NOTES_MAX) };
  return updateStep(host, { ...change, isLocating: false }, "found the app's addresses");
}

/** Handles a failure report. An operator's confirmation overrules other hosts' probes. */
function failed(wave: Wave, host: StepHost, { from, notes }: HostStepReport): PendingTransition {
  const isOwn = from === host.name;
  if (!isOwn && host.step.confirmedBy !== undefined) return NO_CHANGE;
  const reasons = isOwn ? notes : [...notes, `reported by ${from}`];
  const cause = `${stepTitle(host.step.checks)}: ${notes[0] ?? "failed"}`.slice(0, NOTE_CHARS_MAX);
  return merged(wave.map((one) => undoStep(one, one === host ? reasons : [WAVE_FAILED, cause])));
}

function applying(host: StepHost, nowMs: number): PendingTransition {
  const { checks, ready } = host.step;
  const account = `${checks.workload.namespace}/${checks.workload.serviceAccount}`;
  const granted = host.serviceAccounts.includes(account) ? undefined : account;
  const serviceAccounts = [...host.serviceAccounts, ...(granted === undefined ? [] : [granted])];
  const probes = checks.probes.filter((one) => one.host === host.name || ready.includes(one.host));
  const silent = callersOf(host.step)
    .filter((one) => !ready.includes(one))
    .map((one) => `not verified from ${one}: its agent did not respond`);
  const notes = [...host.step.notes, ...silent].slice(0, NOTES_MAX);
  const untilMs = nowMs + undoAfterMs(checks);
  return updateStep(
    { ...host, serviceAccounts },
    {
      phase: "applying",
      checks: { ...checks, probes },
      untilMs,
      granted,
      notes,
      isLocating: false,
    },
    granted === undefined ? "armed" : `armed, grant ${granted} to host ${host.name}`,
  );
}
