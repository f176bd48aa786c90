// Types and limits for one step of `meshctl adopt --apply`: the operator's request, the unit sent
// to agents, and their reports (docs/design/safe-changes.md).
//
//   preparing --host armed auto-revert--> applying --host runs the step--> watching --host disarmed--> promoted
//        +----------------------------------+------------------------------------+--failure, deadline, operator--> rolled_back
//
// The steps of a wave change one host each. They are applied together, and end together.

import type { WorkloadSpec } from "#agent/api/ironmesh/workload.ts";
import type { FinalPhase, PendingView } from "#agent/api/operator/change-phases.ts";

export const STEP_WITHIN_MIN_MS = 10_000;
export const STEP_WITHIN_MAX_MS = 3_600_000;
/** The steps of a wave. One host may probe for all of them, within its rate limits. */
export const WAVE_STEPS_MAX = 50;
export const PROBES_MAX = 64;
export const ROUTES_MAX = 8;
export const NOTES_MAX = 16;
export const NOTE_CHARS_MAX = 300;

export type PendingChangePhase = "preparing" | "applying" | "watching" | FinalPhase;

/** With `greeting`, the probe sends nothing and reads the server's first bytes. */
export const PROBE_KINDS = ["http", "http2", "tls", "postgres", "redis", "greeting"] as const;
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

/** A client that probes one port: in plaintext before the step, and through the mesh after it. */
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
  /** The step changes the identity of the workload's outbound calls. */
  readonly isNewCaller: boolean;
  readonly probes: readonly StepProbe[];
  /** Addresses of clients. The host's routes to them must not change. */
  readonly routes: readonly string[];
  /** The step is undone by this time unless it was confirmed. */
  readonly withinMs: number;
  /** The checks must pass for this long. */
  readonly watchMs: number;
  /** Denied and failed calls of real clients do not undo the step. */
  readonly ignoresTraffic: boolean;
}

export interface StepRequest extends StepChecks {
  /** Workloads, AuthorizationPolicies and PeerAuthentications. */
  readonly put: readonly unknown[];
  /** Names of Workloads, in the namespace of `workload`. */
  readonly remove: readonly string[];
}

/** POST /v1/adoption/steps. Of several steps that put one resource, the last decides. */
export interface WaveRequest extends StepRequest {
  /** The further steps of the wave, each for another host. See StepsResponse.waveStepsMax. */
  readonly others?: readonly StepRequest[] | undefined;
}

/** Details that the server derives from a step's resources. */
export interface StepContent {
  /** The process selector and address of the step's Workload. */
  readonly app?: Pick<WorkloadSpec, "process" | "address"> | undefined;
  /** Names of the services that the step changes. */
  readonly services: readonly string[];
}

/** The config unit that every agent receives while a step is pending. */
export interface PendingStep extends StepChecks {
  readonly id: string;
  readonly phase: Exclude<PendingChangePhase, FinalPhase>;
  /** The address of the host that changes. */
  readonly address: string;
  /** An operator has confirmed the step. The host commits it as soon as it reaches the server. */
  readonly isConfirmed: boolean;
  /** Probing clients wait, because the host has not yet reported where its app listens. */
  readonly isLocating?: boolean | undefined;
  readonly content: StepContent;
}

/** `running` lets any host query the remaining time, and changes nothing. */
export const STEP_EVENTS = [
  "ready",
  "armed",
  "applied",
  "passed",
  "confirmed",
  "failed",
  "running",
] as const;
export const STEP_REPORT_PATH = "/v1/adoption/reports";

export interface StepReportResponse {
  readonly phase: PendingChangePhase;
  /** After `ready` and `passed`: the server waits for no other host. */
  readonly mayProceed: boolean;
  /** After `running`, if the step is applied: the time until its undo. */
  readonly leftMs?: number | undefined;
}

/** A step, for operators. */
export interface StepView extends PendingView {
  readonly host: string;
  /** The id of its wave's first step. Absent: the step ran alone. */
  readonly wave?: string | undefined;
}
/** The first note of a step that was rolled back only because of its wave. */
export const WAVE_FAILED = "its wave was rolled back";
/** The note of a promoted step without any evidence of success. */
export const STEP_NOT_VERIFIED = "not verified: the step has no probe, and too few calls succeeded";
/** GET /v1/adoption/steps */
export interface StepsResponse {
  readonly steps: readonly StepView[];
  /** The most steps that a wave may have now. Absent: 1. */
  readonly waveStepsMax?: number | undefined;
  /** A staged change runs, or a change has waited for the last wave. The next wave should wait for it. */
  readonly hasOtherChanges?: boolean | undefined;
}

export const isPendingPhase = (phase: PendingChangePhase): phase is PendingStep["phase"] =>
  phase !== "promoted" && phase !== "rolled_back";

/** The undo begins this long after the step, so that it is complete within `withinMs`. */
export const undoAfterMs = ({ withinMs }: Pick<StepChecks, "withinMs">): number =>
  withinMs - Math.min(5_000, withinMs / 10);

/** For example `postgresql on db1`. */
export const stepTitle = ({ services, workload, host }: StepChecks): string =>
  `${services.join(", ") || `the identity ${workload.serviceAccount}`} on ${host}`;
