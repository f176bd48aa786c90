// The phases into which the access log and `meshctl tap` split a request's duration (ADR 133).

/** The order is part of the mesh protocol. docs/tasks/latency.md defines each phase. */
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

/** Milliseconds in each phase. */
export type PhaseDurations = Record<Phase, number>;

/** Durations leave an agent in steps of 0.1 ms. Finer ones would help a client's timing attack. */
export const STEPS_PER_MS = 10;

export const zeroDurations = (): PhaseDurations => ({
  queue: 0,
  connect: 0,
  plugins: 0,
  network: 0,
  app: 0,
  retry: 0,
  transfer: 0,
});

/** The name of a phase's field in an access record. */
export const phaseField = (phase: Phase): string => `duration_${phase}`;
