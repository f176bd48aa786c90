// The messages between servers and agents during a staged change: the config unit that names the
// affected traffic, and the agents' counts of that traffic.
import type { PendingStep } from "#agent/api/session/adoption.ts";
import type { Stage } from "./staged-change.ts";

export const SAMPLE_INTERVAL_MS = 500;
export const STAGE_EDGES_MAX = 64;
export const OUTCOMES_MAX = 16;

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
}

/** `phase` is `preparing` for a host that does not run the change yet. */
export interface PendingStage extends Pick<PendingStep, "id" | "phase" | "withinMs"> {
  readonly stage: Stage;
  readonly stageMs: number;
  /** Absent: this host sends no reports. */
  readonly scope?: ChangeScope | undefined;
}

/** The pending change as one host receives it. */
export type PendingUnit = PendingStep | PendingStage;

/** Outcomes other than an HTTP status from 300 on. */
export const OUTCOME = {
  /** A request without a response, or a connection that failed. */
  reset: "reset",
  /** Much slower than in the baseline, or still without a response. */
  slow: "slow",
  /** Followed by the name of the workload that received the call. */
  to: "to ",
} as const;

export interface StageCounts {
  /** Requests, connections and UDP flows. */
  readonly calls: number;
  /** `samples` is the number of sample intervals in which the outcome occurred. */
  readonly outcomes: { readonly [outcome: string]: readonly [count: number, samples: number] };
}

export interface EdgeName {
  readonly reporter: "source" | "destination";
  /** The workload at the reporter's end. */
  readonly workload: string;
  /** SPIFFE ID, or UNKNOWN. */
  readonly caller: string;
  readonly service: string;
}
export interface StageEdge extends EdgeName {
  readonly counts: Readonly<Partial<Record<Stage, StageCounts>>>;
}

/** Counts are totals for each stage, so one report is enough for a server that has just started. */
export interface StageReport {
  readonly type: "stage";
  readonly id: string;
  /** How long the host has counted in each stage. */
  readonly overMs: Readonly<Partial<Record<Stage, number>>>;
  readonly edges: readonly StageEdge[];
}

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
