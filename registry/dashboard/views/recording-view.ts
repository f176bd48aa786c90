// Filters a recording for one operator. Each recorded request requires the same role as `meshctl
// tap` would.

import type { FailedCallView, RecordingPage } from "#agent/api/operator/page-views.ts";
import { tapperOf } from "#agent/api/operator/roles.ts";
import { TRACE_URL, traceUrlOf } from "#agent/api/schema/trace-url.ts";
import { partnerOfHost } from "#agent/api/security/federation.ts";
import type { RecordingSummary } from "#agent/api/session/recordings.ts";
import { reasonOf } from "#registry/diagnose/denial-view.ts";
import { maySee, ownNamespaceOf, type Viewer } from "#registry/diagnose/recorded-paths.ts";
import { isOngoing, type Recording } from "#registry/diagnose/recordings.ts";
import { describeFlags, hasCause } from "#registry/traffic/edge-figures.ts";

export interface Viewing extends Viewer {
  readonly atMs: number;
}

export function summaryOf(recording: Recording, atMs: number): RecordingSummary {
  const { id, edge, startedAtMs, lastRedAtMs } = recording;
  const { source, destination, protocol, health, problem } = edge;
  return {
    id,
    protocol,
    health,
    problem,
    startedAtMs,
    lastRedAtMs,
    edge: edge.id,
    source: nameOf(source),
    destination: nameOf(destination),
    isOngoing: isOngoing(recording, atMs),
  };
}

function nameOf({ kind, name, namespace }: Recording["edge"]["source"]): string {
  if (kind === "host") return `host ${name}`;
  return kind === "external" || namespace === "" || partnerOfHost(name)
    ? name
    : `${name}.${namespace}`;
}

export function recordingPage(
  recording: Recording,
  viewing: Viewing,
): Omit<RecordingPage, "missing"> {
  const { witnesses } = recording;
  const config = viewing.latest.facts.resources.find(({ kind }) => kind === "MeshConfig");
  const template = config?.metadata.annotations?.[TRACE_URL];
  const open = witnesses.filter((one) => maySee(one, viewing));
  const closed = witnesses.filter((one) => !open.includes(one));
  const calls = open.flatMap(({ host, facts: { reporter }, calls: recorded }) =>
    recorded.map(({ agoMs: _, decision, ...call }) => ({
      ...call,
      host,
      reporter,
      id: `${host} ${call.id}`,
      meaning: hasCause(call.flags) ? describeFlags(call.flags) : responseOrigin(call, reporter),
      decision: decision && { id: decision.id, reason: reasonOf(decision) },
    })),
  );
  return {
    ...summaryOf(recording, viewing.atMs),
    atMs: viewing.atMs,
    // Deduplicate: a host that moved has sent its requests to two servers.
    calls: withoutEchoes([
      ...new Map(calls.map((call) => [`${call.reporter} ${call.id}`, call])).values(),
    ])
      .map((call) => ({ ...call, traceUrl: traceUrlOf(template, call.traceId) }))
      .sort((a, b) => b.atMs - a.atMs),
    missingRoles: [...new Set(closed.map((one) => tapperOf(ownNamespaceOf(one))))],
    gaps: witnesses.flatMap(({ host, error }) => (error === undefined ? [] : [{ host, error }])),
  };
}

/**
 * Describes the origin of a response without flags. For a local reply, this is the Envoy-style
 * details string.
 */
function responseOrigin(
  { details }: Pick<FailedCallView, "details">,
  reporter: string,
): string | undefined {
  if (details !== "via_upstream") return details;
  // An app often passes on the error that the mesh gave to its own call.
  return reporter === "source"
    ? "from the destination's app or proxy"
    : "from the app, or passed on from a service that it calls";
}

/**
 * Both ends record a request. The client's record is dropped if it only relayed the upstream's
 * response.
 */
function withoutEchoes(calls: readonly FailedCallView[]): FailedCallView[] {
  const keyOf = ({ requestId, method, path, status }: FailedCallView): string =>
    JSON.stringify([requestId, method, path, status]);
  const called = calls.filter(({ reporter }) => reporter === "destination");
  const keys = new Set(called.filter(({ requestId }) => requestId !== undefined).map(keyOf));
  const isEcho = (call: FailedCallView): boolean =>
    call.reporter === "source" &&
    call.flags === "-" &&
    call.attempts === 1 &&
    keys.has(keyOf(call));
  const traces = new Map(calls.filter(isEcho).map((call) => [keyOf(call), call.traceId]));
  return calls
    .filter((call) => !isEcho(call))
    .map((call) => ({ ...call, traceId: call.traceId ?? traces.get(keyOf(call)) }));
}
