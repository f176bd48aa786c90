// Shared parts of a pending change: the host's dependencies, and the state of one running
// step with its reports to the server.

import type { StepReport } from "#agent/api/messages/host-requests.ts";
import type { StageReport } from "#agent/api/messages/stage-report.ts";
import type { AgentStatus } from "#agent/api/session/admin.ts";
import {
  NOTE_CHARS_MAX,
  NOTES_MAX,
  type PendingStep,
  STEP_REPORT_PATH,
  type StepReportResponse,
} from "#agent/api/session/adoption.ts";
import type { PendingUnit } from "#agent/api/staging/stage-report.ts";
import { sleep } from "#agent/base/clock.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { ServerClient } from "#agent/control/client/server-client.ts";
import type { IssuedIdentity } from "#agent/control/identity/identity-files.ts";
import type { TableView } from "#agent/observe/metrics/prometheus.ts";
import type { TrustRoots } from "#agent/pki/trust-bundle.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { DeferredPorts } from "#agent/redirect/deferred-ports.ts";
import type { RedirectSettings } from "#agent/redirect/redirect-input.ts";
import type { HostChecks } from "./stage-outages.ts";

export interface RedirectView {
  readonly settings: RedirectSettings;
  readonly status: Omit<AgentStatus["redirect"], "bridged">;
  defer(ports: DeferredPorts): void;
  endDeferral(): Promise<void>;
}

export interface StepDeps extends RuntimeDeps {
  readonly host: string;
  readonly stateDir: string;
  readonly trust: TrustRoots;
  /**
   * Opens a new connection for each request, so a response proves that the server is reachable now.
   */
  readonly client: ServerClient;
  readonly redirect?: RedirectView | undefined;
  readonly hostChecks?: HostChecks | undefined;
  readonly stageFile?: string | undefined;
  snapshot(): Snapshot | undefined;
  identities(): readonly IssuedIdentity[];
  hostAddresses(): readonly string[];
  series(): readonly TableView[];
  /** Drops the report if no server is connected. */
  reportStage(report: StageReport): void;
  /** Persists the running version. Resolves when it is on disk. */
  persist(): Promise<void>;
  /**
   * Reverts to the last version without a pending step. Resolves to false if the agent is stopping
   * and no longer changes rules.
   */
  fallBack(): Promise<boolean>;
}

/** Delay between two attempts of a check or a report. */
export const PAUSE_MS = 1_000;
const POLL_INTERVAL_MS = 100;

/** Thrown to abort a run whose step has ended. */
export class StepOver extends Error {}

export class StepRun<Step extends PendingUnit = PendingStep> {
  /** The step as the server last sent it. */
  step: Step;
  isOver = false;
  readonly #deps: StepDeps;

  constructor(step: Step, deps: StepDeps) {
    this.step = step;
    this.#deps = deps;
  }

  /** Rejects with StepOver if the step has ended meanwhile. */
  readonly pause = async (ms = PAUSE_MS): Promise<void> => {
    await sleep(this.#deps.timers, ms);
    if (this.isOver) throw new StepOver();
  };

  async until(isDone: () => boolean): Promise<void> {
    while (!isDone()) await this.pause(POLL_INTERVAL_MS);
  }

  /** Retries the report until the server responds. Rejects with StepOver if the step has ended. */
  async sendReport(
    event: StepReport["event"],
    notes: readonly string[] = [],
    appAddresses?: StepReport["listenAddresses"],
  ): Promise<StepReportResponse> {
    for (;;) {
      const response = await report(this.#deps.client, {
        id: this.step.id,
        event,
        notes,
        listenAddresses: appAddresses,
      });
      if (this.isOver || response?.phase === "rolled_back") throw new StepOver();
      if (response !== undefined) return response;
      await this.pause();
    }
  }
}

/** Sends one report. Resolves to undefined if no server responded. */
export async function report(
  client: ServerClient,
  { notes, ...rest }: StepReport,
): Promise<StepReportResponse | undefined> {
  const bounded = notes.slice(0, NOTES_MAX).map((note) => note.slice(0, NOTE_CHARS_MAX));
  const response = await client.post(STEP_REPORT_PATH, { ...rest, notes: bounded });
  return response.ok ? (response.value as StepReportResponse) : undefined;
}
