// The phases into which the access log and `meshctl tap` split a request's duration
// (docs/design/telemetry.md).

/** The order is part of the mesh protocol. docs/reference/traffic-figures.md defines each phase. */
export const PHASES = [
  "queue",
  "connect",
  "plugins",
  "network",
  "app",
  "retry",
  "transfer",
] as const;
export type Phase = (typeof PHASES)[number];

/** Milliseconds in each phase, in the order of PHASES. A lookup by a variable name is much slower. */
export type PhaseDurations = [number, number, number, number, number, number, number];

export const PHASE_INDEX = {
  queue: 0,
  connect: 1,
  plugins: 2,
  network: 3,
  app: 4,
  retry: 5,
  transfer: 6,
} as const satisfies Record<Phase, number>;
export type PhaseIndex = (typeof PHASE_INDEX)[Phase];

/** Durations leave an agent in steps of 0.1 ms. Finer ones would help a client's timing attack. */
export const STEPS_PER_MS = 10;

export const zeroDurations = (): PhaseDurations => [0, 0, 0, 0, 0, 0, 0];

/** The name of a phase's field in an access record. */
export const phaseField = (phase: Phase): string => `duration_${phase}`;
