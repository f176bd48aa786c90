// Builds the dashboard's data on denied requests: a list with reasons, and one denial with the edit
// that would allow it. The server computes the edit from its own policies and never accepts one
// from a host.
import { stringify } from "yaml";
import type { DecisionRecord } from "#agent/api/messages/decision.ts";
import { sanitized } from "#agent/api/messages/failed-call.ts";
import { mayTap, type Role, tapperOf } from "#agent/api/operator/roles.ts";
import type { RefusalPage, RefusalRow, RefusedCall } from "#agent/api/session/recordings.ts";
import { NO_ALLOW_POLICY } from "#agent/policy/authz/authorize.ts";
import { shortIdentity } from "#agent/policy/authz/identity-parts.ts";
import { denialMessage } from "#agent/policy/explain/denial-messages.ts";
import { type CompiledWorkload, PLAINTEXT } from "#agent/policy/explain/directory.ts";
import { explainRecord } from "#agent/policy/explain/explain-decision.ts";
import type { WorkloadFacts } from "#registry/model/mesh-index.ts";
import type { Publication } from "#registry/model/units.ts";
import { kindOf, type Refusal, summed } from "./denials.ts";

/** The namespace whose tap role is required to see the request. `*`: it reached no workload. */
export const namespaceOf = ({ to }: DecisionRecord): string => to.workload?.split("/")[0] ?? "*";

/** Without the tap role, each kind of denial is one row with no details of individual requests. */
export function refusalRows(
  refusals: readonly Refusal[],
  roles: readonly Role[],
  trustDomain?: string,
): RefusalRow[] {
  const isOpen = ({ record }: Refusal): boolean => mayTap(roles, namespaceOf(record));
  const closed = refusals.filter((one) => !isOpen(one));
  return [
    ...refusals.filter(isOpen).map((one) => ({ ...rowOf(one, trustDomain), call: callOf(one) })),
    ...[...Map.groupBy(closed, kindOf).values()]
      .flatMap(summed)
      .map((one) => rowOf(one, trustDomain)),
  ].sort((a, b) => b.lastAtMs - a.lastAtMs);
}

/** Returns a predicate for the denials of an edge. Its ends are named as in EdgeView.explain. */
export function isOnEdge(
  edge: { readonly from: string; readonly to: string; readonly isMtls: boolean },
  { facts, hosts }: Pick<Publication, "facts" | "hosts">,
): (refusal: Refusal) => boolean {
  const namesOf = (one: WorkloadFacts): string[] => [
    `${one.namespace}/${one.name}`,
    ...facts.servicesOf(one),
  ];
  const clients = [...facts.workloads].filter((one) => namesOf(one).includes(edge.from));
  // The client's agent may send plaintext, which the destination knows only by its address.
  const addresses = hosts
    .filter(({ name }) => name === edge.from || clients.some((one) => one.hosts.has(name)))
    .flatMap((host) => host.addresses);
  const isClient = ({ identity, address }: DecisionRecord["from"]): boolean =>
    identity === undefined
      ? edge.from === PLAINTEXT || (!edge.isMtls && addresses.includes(address))
      : [identity, facts.hostOf(identity), facts.pods.serviceOf(identity)].includes(edge.from) ||
        clients.some((one) => one.identity === identity);
  const isServer = ({ service, workload = "" }: DecisionRecord["to"]): boolean => {
    const known = facts.workloadNamed(workload);
    // A gateway is drawn as its workload or its first service, whichever service the client wants.
    const isByWorkload = known !== undefined && (service === undefined || known.isGateway);
    return service === edge.to || (isByWorkload && namesOf(known).includes(edge.to));
  };
  return ({ record }) => isClient(record.from) && isServer(record.to);
}

/** `compiled` is the destination workload, as its host would compile it now. */
export function refusalPage(
  refusal: Refusal,
  compiled: Pick<CompiledWorkload, "workload" | "gateways"> | undefined,
  atMs: number,
  trustDomain?: string,
): RefusalPage {
  const { record } = refusal;
  const { role: _, ...row } = rowOf(refusal, trustDomain);
  const known = { ...row, atMs, call: callOf(refusal), edits: [] };
  if (record.cause === "connection" || record.cause === "authentication")
    return { ...known, notes: [denialMessage(record.by).hint ?? []].flat() };
  const now = compiled && explainRecord(record, compiled, true);
  if (now === undefined) return { ...known, notes: ["the workload or its port is gone"] };
  const isKnown = now.verdict !== "unknown";
  return {
    ...known,
    ...(isKnown && { now: { isAdmitted: now.verdict === "allowed", reason: now.reason } }),
    edits: now.admit.map(({ value, ...edit }) => ({
      ...edit,
      yaml: stringify(edit.edit === "add" ? [value] : value, { compat: "yaml-1.1", lineWidth: 0 }),
    })),
    notes: isKnown ? now.notes : [now.reason, ...now.notes],
  };
}

/** Describes what denied the request at the time. */
export function reasonOf({ cause, by, version }: DecisionRecord): string {
  const then = `in version ${version}`;
  const reasons = {
    authorization: `${by === NO_ALLOW_POLICY ? "no ALLOW policy names the client" : `AuthorizationPolicy ${by}`}, ${then}`,
    peer_authentication: `PeerAuthentication is STRICT ${then}, and the caller used plaintext`,
    rate_limit: `RateLimit ${by} was exhausted`,
    concurrency: `ConcurrencyLimit ${by} was exhausted`,
    authentication: denialMessage(by).reason,
    connection: denialMessage(by).reason,
  };
  return sanitized(reasons[cause]);
}

function rowOf({ record }: Refusal, trustDomain: string | undefined): RefusalRow {
  const { from, to, cause, times, lastAtMs } = record;
  return {
    identity: from.identity && sanitized(from.identity),
    client: from.identity && sanitized(shortIdentity(from.identity, trustDomain)),
    workload: to.workload,
    service: to.service && sanitized(to.service),
    cause,
    times,
    lastAtMs,
    reason: reasonOf(record),
    role: tapperOf(namespaceOf(record)),
  };
}

const callOf = ({ host, record: { id, from, to, request } }: Refusal): RefusedCall => ({
  id,
  host,
  fromAddress: from.address,
  toAddress: sanitized(to.address),
  port: to.port,
  method: request && sanitized(request.method),
  path: request && sanitized(request.path),
});
