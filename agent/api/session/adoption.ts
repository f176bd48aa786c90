// One step of `meshctl adopt --apply`: what the operator requests, what agents are sent, and what they report (record 72). Types and bounds only.
//
//   preparing --host armed its switch--> applying --host runs the step--> watching --host disarmed--> kept
//        +---------------------------------+------------------------------------+--failure, deadline, operator--> undone
import type { WorkloadSpec } from "../ironmesh/workload.ts";

export const STEP_WITHIN_MIN_MS = 10_000;
export const STEP_WITHIN_MAX_MS = 3_600_000;
export const PROBES_MAX = 64;
export const ROUTES_MAX = 8;
export const NOTES_MAX = 16;
export const NOTE_CHARS_MAX = 300;

export type StepPhase = "preparing" | "applying" | "watching" | "kept" | "undone";

/** `greeting`: the probe sends nothing and reads what the server sends first. */
export const PROBE_KINDS = ["http", "tls", "postgres", "redis", "greeting"] as const;
export type ProbeKind = (typeof PROBE_KINDS)[number];

/** A TCP port that the step declares. */
export interface StepPort {
  /** The port that the app listens on. */
  readonly port: number;
  readonly service: string;
  readonly kind: ProbeKind;
  /** Where the app listens, as its host has reported it. Absent: at the host's first address. */
  readonly address?: string | undefined;
}

/** A caller that asks one port: in plaintext before the step, and through the mesh after it. */
export interface StepProbe {
  readonly host: string;
  /** `NAMESPACE/ACCOUNT`. Absent: the host's own identity. */
  readonly account?: string | undefined;
  readonly port: number;
}

/** How a step is checked. */
export interface StepChecks {
  /** The host that changes. */
  readonly host: string;
  readonly workload: {
    readonly namespace: string;
    readonly name: string;
    readonly serviceAccount: string;
  };
  /** Names of the services that the step declares. */
  readonly services: readonly string[];
  readonly ports: readonly StepPort[];
  readonly hasUdp: boolean;
  /** The step changes the identity of the workload's own calls. */
  readonly isNewCaller: boolean;
  readonly probes: readonly StepProbe[];
  /** Addresses of callers. The host's routes to them must not change. */
  readonly routes: readonly string[];
  /** The step is undone by this time unless it was kept. */
  readonly withinMs: number;
  /** The checks must pass for this long. */
  readonly watchMs: number;
  /** Refused and failed calls of real callers do not undo the step. */
  readonly ignoresTraffic: boolean;
}

/** POST /v1/adoption/steps */
export interface StepRequest extends StepChecks {
  /** Workloads, AuthorizationPolicies and PeerAuthentications. */
  readonly put: readonly unknown[];
  /** Names of Workloads, in the namespace of `workload`. */
  readonly remove: readonly string[];
}

/** What the server reads from a step's resources. Older servers send none of it. */
export interface StepContent {
  /** Of the step's Workload. */
  readonly app?: Pick<WorkloadSpec, "process" | "address"> | undefined;
  /** Resources (refOf) and names of services that the step changes. Agents store every other change during the step. */
  readonly resources: readonly string[];
  readonly services: readonly string[];
}

/** The unit that every agent gets while a step is pending. */
export interface PendingStep extends StepChecks {
  readonly id: string;
  readonly phase: Exclude<StepPhase, "kept" | "undone">;
  /** Of the host that changes. */
  readonly address: string;
  /** An operator has confirmed it: the host keeps it as soon as it reaches the server. */
  readonly isConfirmed: boolean;
  /** Callers wait, because the host has not yet reported where its app listens. */
  readonly isLocating?: boolean | undefined;
  readonly content?: StepContent | undefined;
}

/** `running`: any host asks how much time is left. It changes nothing. */
export const STEP_EVENTS = [
  "ready",
  "armed",
  "applied",
  "passed",
  "kept",
  "failed",
  "running",
] as const;
export const STEP_REPORT_PATH = "/v1/adoption/reports";

/** POST to STEP_REPORT_PATH over the host's own mTLS, always on a new connection. */
export interface StepReport {
  readonly id: string;
  readonly event: (typeof STEP_EVENTS)[number];
  /** Results of probes, or the reason for a failure. */
  readonly notes: readonly string[];
  /** With `ready` of the step's host: where the app listens. */
  readonly places?: readonly Pick<StepPort, "port" | "address">[] | undefined;
}
export interface StepReportResponse {
  readonly phase: StepPhase;
  /** After `ready` and `passed`: the server waits for no other host. */
  readonly mayProceed: boolean;
  /** After `running`, if the step is applied: the time until its undo. */
  readonly leftMs?: number | undefined;
}

/** A host's latest step, for operators. */
export interface StepView {
  readonly id: string;
  readonly host: string;
  readonly title: string;
  readonly by: string;
  readonly phase: StepPhase;
  /** Until the server undoes it; 0 when it has ended. */
  readonly leftMs: number;
  readonly notes: readonly string[];
}
/** GET /v1/adoption/steps */
export interface StepsResponse {
  readonly steps: readonly StepView[];
}

export const isPendingPhase = (phase: StepPhase): phase is PendingStep["phase"] =>
  phase !== "kept" && phase !== "undone";

/** The undo begins this long after the step, so that it is complete within `withinMs`. */
export const undoAfterMs = ({ withinMs }: Pick<StepChecks, "withinMs">): number =>
  withinMs - Math.min(5_000, withinMs / 10);

/** `postgresql on db1` */
export const stepTitle = ({ services, workload, host }: StepChecks): string =>
  `${services.join(", ") || `the identity ${workload.serviceAccount}`} on ${host}`;
