// The messages between servers and agents during a staged change: the config unit that names the
// affected traffic, and the agents' counts of that traffic.

import type { EdgeName } from "#agent/api/messages/stage-report.ts";
import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import type { PendingStep } from "#agent/api/session/adoption.ts";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import type { Stage } from "./staged-change.ts";

export const SAMPLE_INTERVAL_MS = 500;

/** The traffic that a change can affect. Workloads are `NAMESPACE/NAME`, and `*` matches all. */
export interface ChangeScope {
  /** The clients' agents enforce the change for these services. */
  readonly services: readonly string[];
  /** Their own agents enforce it for the outbound traffic of these workloads. */
  readonly clients: readonly string[];
  /** Their own agents enforce it for the inbound traffic of these workloads. */
  readonly destinations: readonly string[];
  /** The services of `destinations`, whose clients see the effect. */
  readonly backed: readonly string[];
  /** Other workloads that depend on this traffic. Their responses can show harm, but no success. */
  readonly callers?: readonly string[] | undefined;
}

/** `phase` is `preparing` for a host that does not run the change yet. */
export interface PendingStage extends Pick<PendingStep, "id" | "phase" | "withinMs"> {
  readonly stage: Stage;
  readonly stageMs: number;
  /** Absent: this host sends no reports. */
  readonly scope?: ChangeScope | undefined;
  /** New readiness probes of this host's workloads. It runs them in the baseline, before they can act. */
  readonly probes?: readonly NewProbe[] | undefined;
  /** Services whose pools get new bounds. The host tests a connection to each in the last stage. */
  readonly pools?: readonly string[] | undefined;
}

export interface NewProbe {
  /** See probeNameOf(). */
  readonly name: string;
  readonly spec: ReadinessProbe;
}

/** The pending change as one host receives it. */
export type PendingUnit = PendingStep | PendingStage;

/** Outcomes other than an HTTP status from 300 on. */
export const OUTCOME = {
  /** A request without a response, or a connection that the server reset. */
  reset: "reset",
  /** A dial or handshake that failed, or a connection that timed out. */
  failed: "failed",
  /** Much slower than in the baseline, or still without a response. */
  slow: "slow",
} as const;

const has = (names: readonly string[], name: string): boolean =>
  names.includes(name) || names.includes("*");

/** True if the reporter's own agent enforces the change on this edge. */
export const isEnforcedOn = (edge: EdgeName, scope: ChangeScope): boolean =>
  edge.reporter === "destination"
    ? has(scope.destinations, edge.workload)
    : has(scope.services, edge.service) || has(scope.clients, edge.workload);

/** True if the reporter is a client of agents that enforce the change. */
export const isEnforcedByPeers = (edge: EdgeName, scope: ChangeScope): boolean =>
  edge.reporter === "source" && has(scope.backed, edge.service);

/** True for the requests to a workload that only depends on the changed traffic. */
export const isToCaller = (edge: EdgeName, scope: ChangeScope): boolean =>
  edge.reporter === "destination" &&
  scope.callers?.includes(edge.workload) === true &&
  !isEnforcedOn(edge, scope);

export const isInScope = (edge: EdgeName, scope: ChangeScope): boolean =>
  isEnforcedOn(edge, scope) || isEnforcedByPeers(edge, scope) || isToCaller(edge, scope);

/** A proxy's own responses, such as for a lost backend, name no service. */
export const isLocalReply = ({ reporter, service, unit }: EdgeName): boolean =>
  reporter === "source" && service === UNKNOWN && unit === "calls";

/** The edge that puts `edge` into the scope: itself, or for local replies another one of its client. */
export function scopedEdge(
  edge: EdgeName,
  all: readonly EdgeName[],
  scope: ChangeScope,
): EdgeName | undefined {
  if (isInScope(edge, scope)) return edge;
  if (!isLocalReply(edge)) return undefined;
  return all.find(
    (other) =>
      other.reporter === "source" && other.workload === edge.workload && isInScope(other, scope),
  );
}

export const isError = (outcome: string): boolean => outcome !== OUTCOME.slow;

/** True if the agent of this workload enforces the change for it. */
export const isEnforcedFor = (workload: string, scope: ChangeScope): boolean =>
  has(scope.clients, workload) || has(scope.destinations, workload);
