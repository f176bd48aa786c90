// The server's state machine for a step of `meshctl adopt --apply`, which is a pending change
// (pending-change.ts). A step is stored in its host's record. Pure.

import type { StepReport } from "#agent/api/messages/host-requests.ts";
import { readWorkload } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import {
  isPendingPhase,
  NOTES_MAX,
  type StepChecks,
  type StepContent,
  type StepView,
  stepTitle,
  undoAfterMs,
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

export type StepHost = HostRecord & { readonly step: StepRecord };

/** The host with the pending step. The mesh has at most one. */
export const pendingIn = (hosts: readonly HostRecord[]): StepHost | undefined =>
  hosts.find((host): host is StepHost => !!host.step && isPendingPhase(host.step.phase));

export function pendingStep(host: StepHost): PendingChange {
  const { step } = host;
  const { id, by, checks, confirmedBy, content, isLocating } = step;
  const phase = isPendingPhase(step.phase) ? step.phase : "preparing";
  const [address = ""] = host.addresses;
  const isConfirmed = confirmedBy !== undefined;
  return {
    record: step,
    title: "the pending step of `meshctl adopt --apply`",
    deadlineMs: phase === "preparing" ? PREPARES_MAX_MS : undoAfterMs(checks),
    busyMessage: (seconds) =>
      `${by} is adopting ${stepTitle(checks)}, with up to ${seconds} s left: wait, or run \`meshctl adopt abort\``,
    overdueNotes: () => overdueNotes(host),
    unitFor: () => ({ ...checks, id, phase, address, isConfirmed, content, isLocating }),
    dependsOn: (document) => isPolicyOf(step, document),
    end: (last, notes) =>
      last === "rolled_back"
        ? undoStep(host, notes)
        : updateStep(host, { phase: last, put: [], remove: [], notes }, last),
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
export function undoStep(host: StepHost, notes: readonly string[]): PendingTransition {
  const serviceAccounts = host.serviceAccounts.filter((one) => one !== host.step.granted);
  const change = { phase: "rolled_back", put: [], remove: [], notes } as const;
  return updateStep(
    { ...host, serviceAccounts },
    change,
    `rolled_back: ${notes[0] ?? "no reason"}`,
  );
}

/** A policy for the step's Workload changes what its probes compare. */
function isPolicyOf({ put }: StepRecord, { kind, metadata, spec }: ResourceDocument): boolean {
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

/** Notes that explain why the step timed out. */
function overdueNotes({ name, step }: StepHost): readonly string[] {
  if (step.phase === "preparing")
    return [`${name} did not arm its dead-man's switch: its agent is not connected`];
  const silent = callersOf(step).filter((one) => !step.passed.includes(one));
  const others = silent.length === 0 ? "" : `, and no result came from ${silent.join(", ")}`;
  return [`${name} did not confirm the step in time${others}`, ...step.notes].slice(0, NOTES_MAX);
}

/** The other hosts that probe the step's host. */
export const callersOf = ({ checks }: Pick<StepRecord, "checks">): readonly string[] =>
  [...new Set(checks.probes.map(({ host }) => host))].filter((host) => host !== checks.host);

export const isParty = (step: StepRecord, host: string): boolean =>
  step.checks.host === host || callersOf(step).includes(host);

/** Whether the step's host may continue after this event. */
export function mayProceed(step: StepRecord, event: StepReport["event"], leftMs: number): boolean {
  const haveAll = (hosts: readonly string[]) => callersOf(step).every((one) => hosts.includes(one));
  if (!isPendingPhase(step.phase)) return false;
  if (event === "passed") return step.confirmedBy !== undefined || haveAll(step.passed);
  return haveAll(step.ready) || PREPARES_MAX_MS - leftMs > CALLERS_READY_MAX_MS;
}

/**
 * Applies a report from a party of the pending step. A repeated or out-of-order report changes
 * nothing, so a host can cause only a few versions.
 */
export function applyStepReport(
  state: MeshState,
  host: StepHost,
  from: string,
  { event, notes, listenAddresses = [] }: StepReport,
  nowMs: number,
): PendingTransition {
  const { step } = host;
  const isOwn = from === host.name;
  const allNotes = [...step.notes, ...notes].slice(0, NOTES_MAX);
  if (event === "failed") return failed(host, from, notes);
  if (isOwn && event === "ready" && step.isLocating === true) return located(host, listenAddresses);
  if (!isOwn && event === "ready" && step.phase === "preparing" && !step.ready.includes(from))
    return updateStep(host, { ready: [...step.ready, from] }, `${from} is ready to probe`);
  if (!isOwn && event === "passed" && step.phase === "watching" && !step.passed.includes(from))
    return updateStep(
      host,
      { passed: [...step.passed, from], notes: allNotes },
      `${from} probed it`,
    );
  if (isOwn && event === "armed" && step.phase === "preparing") return armed(host, nowMs);
  if (isOwn && event === "applied" && step.phase === "applying")
    return updateStep(host, { phase: "watching", notes: allNotes }, "applied");
  if (isOwn && event === "confirmed" && step.phase !== "preparing")
    return commitPending(state, pendingStep(host), allNotes, nowMs);
  return NO_CHANGE;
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
function failed(host: StepHost, from: string, notes: readonly string[]): PendingTransition {
  if (from === host.name) return undoStep(host, notes);
  if (host.step.confirmedBy !== undefined) return NO_CHANGE;
  return undoStep(host, [...notes, `reported by ${from}`]);
}

function armed(host: StepHost, nowMs: number): PendingTransition {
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
