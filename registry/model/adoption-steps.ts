// The server's state machine for a step of `meshctl adopt --apply`. Pure: Mesh computes each change
// inside its transaction. A pending step is stored in its host's record, and its resources overlay
// the stored ones. They are stored only once the step is confirmed, so an undo deletes no resource
// and overwrites no operator's edit.

import { readWorkload, refOf, titleOf } from "../../agent/api/resource.ts";
import { ROOT_NAMESPACE } from "../../agent/api/schema/constants.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import {
  isPendingPhase,
  NOTES_MAX,
  type PendingStep,
  type StepChecks,
  type StepContent,
  type StepReport,
  type StepView,
  stepTitle,
  undoAfterMs,
} from "../../agent/api/session/adoption.ts";
import {
  type HostRecord,
  keyOf,
  keyText,
  type MeshState,
  type ResourceKey,
  type StepRecord,
} from "../store/store.ts";
import { editLines } from "./edit-lines.ts";
import { editsOf } from "./edits.ts";

/** Time for the host to record its baseline probe results and arm its dead-man's switch. */
export const PREPARES_MAX_MS = 60_000;
/** Client hosts that are not ready by then do not probe. */
const CALLERS_READY_MAX_MS = 25_000;

export type StepHost = HostRecord & { readonly step: StepRecord };

export interface StepChange {
  readonly put: readonly ResourceDocument[];
  readonly remove: readonly ResourceKey[];
  readonly putHosts: readonly HostRecord[];
  /** Audit lines. Empty: nothing changes. */
  readonly actions: readonly string[];
}

export const NO_CHANGE: StepChange = { put: [], remove: [], putHosts: [], actions: [] };

/** The host with the pending step. The mesh has at most one. */
export const pendingIn = (hosts: readonly HostRecord[]): StepHost | undefined =>
  hosts.find((host): host is StepHost => !!host.step && isPendingPhase(host.step.phase));

/** Overlays the pending step's resources, which gives the state that agents run. */
export function withPendingStep(state: MeshState): MeshState {
  const step = pendingIn(state.hosts)?.step;
  if (step === undefined || step.phase === "preparing") return state;
  const resources = new Map(state.resources.map((one) => [keyText(keyOf(one.document)), one]));
  for (const key of step.remove) resources.delete(keyText(key));
  for (const document of step.put)
    resources.set(keyText(keyOf(document)), { document, revision: step.version });
  const sorted = [...resources].sort(([a], [b]) => (a < b ? -1 : 1));
  return { ...state, resources: sorted.map(([, resource]) => resource) };
}

/** The pending step in the form that agents receive. */
export function stepUnitOf(hosts: readonly HostRecord[]): PendingStep | undefined {
  const host = pendingIn(hosts);
  if (host === undefined || !isPendingPhase(host.step.phase)) return undefined;
  const { id, phase, checks, confirmedBy, content, isLocating } = host.step;
  const address = host.addresses[0] ?? "";
  const isConfirmed = confirmedBy !== undefined;
  return { ...checks, id, phase, address, isConfirmed, content, isLocating };
}

/** `touched`: the step's resources, and the stored ones that it replaces or removes. */
export function contentOf(checks: StepChecks, touched: readonly ResourceDocument[]): StepContent {
  const workloads = touched.filter(({ kind }) => kind === "Workload");
  const own = workloads.find(({ metadata }) => metadata.name === checks.workload.name);
  const { process, address } = own === undefined ? {} : readWorkload(own);
  const services = workloads.flatMap((one) => readWorkload(one).services ?? []);
  return {
    app: process && { process, address },
    resources: [...new Set(touched.map(refOf))],
    services: [...new Set(services.map(({ name }) => name))],
  };
}

export const viewOf = ({ name, step }: StepHost, leftMs: number): StepView => ({
  id: step.id,
  host: name,
  title: stepTitle(step.checks),
  by: step.by,
  phase: step.phase,
  leftMs: Math.round(leftMs),
  notes: step.notes,
});

export function updateStep(host: StepHost, change: Partial<StepRecord>, what: string): StepChange {
  const step = { ...host.step, ...change };
  const line = `adopt ${stepTitle(step.checks)}: ${what}`;
  return { put: [], remove: [], putHosts: [{ ...host, step }], actions: [line] };
}

/** Undoes a step, and revokes the grant that it made. */
export function undoStep(host: StepHost, notes: readonly string[]): StepChange {
  const serviceAccounts = host.serviceAccounts.filter((one) => one !== host.step.granted);
  const change = { phase: "undone", put: [], remove: [], notes } as const;
  return updateStep({ ...host, serviceAccounts }, change, `undone: ${notes[0] ?? "no reason"}`);
}

/**
 * The undo that must be committed with this resource change, if any. The step would hide an edit of
 * its own resources, and a policy for its Workload changes what its probes compare. Agents persist
 * every other change during the step (agent/control/config/without-step.ts).
 */
export function undoForEdit(
  { hosts, resources }: MeshState,
  { put, remove, putHosts }: Omit<StepChange, "actions">,
  user: string,
): StepChange | undefined {
  const host = pendingIn(hosts);
  if (host === undefined || putHosts.some(({ name }) => name === host.name)) return undefined;
  const keys = new Set([...put.map(keyOf), ...remove].map(keyText));
  if (keys.size === 0) return undefined;
  const replaced = resources.flatMap(({ document }) =>
    keys.has(keyText(keyOf(document))) ? document : [],
  );
  const edited = [...put, ...replaced].find((document) => concerns(document, host.step));
  return edited && undoStep(host, [`${user} changed ${titleOf(edited)} during the step`]);
}

/** The undo that must remain possible after this change. Undefined: no step is applied, or the change edits no resource, or it ends the step. */
export function laterUndo(
  { hosts }: MeshState,
  { put, remove, putHosts }: Omit<StepChange, "actions">,
): StepChange | undefined {
  const host = pendingIn(hosts);
  if (host === undefined || host.step.phase === "preparing") return undefined;
  const isEnded = putHosts.some(({ name }) => name === host.name);
  return isEnded || put.length + remove.length === 0 ? undefined : undoStep(host, []);
}

function concerns(document: ResourceDocument, { put, remove, content }: StepRecord): boolean {
  const { kind, metadata, spec } = document;
  if ([...put.map(keyOf), ...remove].map(keyText).includes(keyText(keyOf(document)))) return true;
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
export function overdueNotes({ name, step }: StepHost): readonly string[] {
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
): StepChange {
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
    return confirmed(state, host, allNotes);
  return NO_CHANGE;
}

/**
 * Records the app's addresses. Other hosts probe only addresses proven to be the host's, so a
 * hostile host cannot aim them at a third party.
 */
function located(
  host: StepHost,
  listenAddresses: NonNullable<StepReport["listenAddresses"]>,
): StepChange {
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
function failed(host: StepHost, from: string, notes: readonly string[]): StepChange {
  if (from === host.name) return undoStep(host, notes);
  if (host.step.confirmedBy !== undefined) return NO_CHANGE;
  return undoStep(host, [...notes, `reported by ${from}`]);
}

function armed(host: StepHost, nowMs: number): StepChange {
  const { checks, ready } = host.step;
  const account = `${checks.workload.namespace}/${checks.workload.serviceAccount}`;
  const granted = host.serviceAccounts.includes(account) ? undefined : account;
  const serviceAccounts = [...host.serviceAccounts, ...(granted === undefined ? [] : [granted])];
  const probes = checks.probes.filter((one) => one.host === host.name || ready.includes(one.host));
  const silent = callersOf(host.step)
    .filter((one) => !ready.includes(one))
    .map((one) => `not verified from ${one}: its agent did not answer`);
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

function confirmed(state: MeshState, host: StepHost, notes: readonly string[]): StepChange {
  const { put, remove, version } = host.step;
  const touched = new Set([...put.map(keyOf), ...remove].map(keyText));
  const edited = state.resources.find(
    ({ document, revision }) => revision > version && touched.has(keyText(keyOf(document))),
  );
  const stored = new Set(state.resources.map(({ document }) => refOf(document)));
  const deleted = put.find(
    (one) => host.step.replaces.includes(refOf(one)) && !stored.has(refOf(one)),
  );
  const changed = edited?.document ?? deleted;
  if (changed !== undefined)
    return undoStep(host, [`an operator changed ${titleOf(changed)} during the step`]);
  const change = updateStep(host, { phase: "confirmed", put: [], remove: [], notes }, "confirmed");
  const edits = editLines(editsOf(state, put, remove));
  return { ...change, put, remove, actions: [...change.actions, ...edits] };
}
