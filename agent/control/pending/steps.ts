// Runs this agent's part in a pending change: a step of `meshctl adopt --apply`, or a staged change.
// Loaded when the first one arrives. No host persists one, so a restart or reboot starts without it.
import { undoAfterMs } from "#agent/api/session/adoption.ts";
import type { PendingStage, PendingUnit } from "#agent/api/staging/stage-report.ts";
import type { Timer } from "#agent/base/clock.ts";
import { Comparison, callerChecks } from "./comparison.ts";
import { reportStages } from "./stage-reporter.ts";
import { report, type StepDeps, StepOver, StepRun } from "./step-run.ts";
import { StepVerification } from "./step-verification.ts";

/** `pending` means: run the version, but do not persist it. */
export type StepVerdict = "settled" | "pending" | { readonly refusal: string };

const NOT_ARMED =
  "this host has rolled back the step, or its agent has restarted since the step began";
const OVERDUE =
  "the step is overdue, and the server has not rolled it back: check the server's store";

export class Steps {
  readonly #deps: StepDeps;
  #run: StepRun<PendingUnit> | undefined;
  #verification: StepVerification | undefined;
  /** Undoes another host's step locally if the server stops responding. */
  #deadline: Timer | undefined;
  /** When this agent first saw the step in preparation. The server's timeout starts later. */
  #preparingAtMs: number | undefined;
  /**
   * The step whose deadline has passed locally. A server that cannot write to its store continues
   * to send it.
   */
  #overdueId: string | undefined;

  constructor(deps: StepDeps) {
    this.#deps = deps;
  }

  /** Call before a version with this step runs. */
  evaluate(step: PendingUnit): StepVerdict {
    if (step.phase === "preparing") return "settled"; // it changes no resource yet
    if (step.id === this.#overdueId) return { refusal: OVERDUE };
    if (!this.#isOwn(step)) return "pending";
    const state = this.#run?.step.id === step.id ? this.#verification?.state : undefined;
    if (state === "armed") return "pending";
    if (state === "confirmed") return "settled";
    void report(this.#deps.client, { id: step.id, event: "failed", notes: [NOT_ARMED] });
    return { refusal: NOT_ARMED };
  }

  /** Call when a version is served, with its step if it has one. */
  update(step: PendingUnit | undefined): void {
    if (step?.id !== this.#run?.step.id) this.stop();
    if (step === undefined) return;
    const run = this.#run ?? new StepRun(step, this.#deps);
    run.step = step;
    if (run !== this.#run) this.#startRun(run);
    if (this.#isOwn(step) || step.phase === "preparing") return;
    if (this.#deadline === undefined) this.#spawn(this.#enforceDeadline(run));
  }

  stop(): void {
    if (this.#run !== undefined) this.#run.isOver = true;
    this.#deadline?.cancel();
    this.#run = this.#verification = this.#deadline = this.#preparingAtMs = undefined;
  }

  /** True if this host's watchdog enforces the deadline. */
  #isOwn(step: PendingUnit): boolean {
    return "host" in step && step.host === this.#deps.host;
  }

  #startRun(run: StepRun<PendingUnit>): void {
    this.#run = run;
    if (run.step.phase === "preparing") this.#preparingAtMs = this.#deps.clock.nowMs();
    if ("stage" in run.step) this.#spawn(reportStages(run as StepRun<PendingStage>, this.#deps));
    else this.#startProbes(run as StepRun);
  }

  #startProbes(run: StepRun): void {
    const { step } = run;
    if (step.phase !== "preparing") return; // too late to record the baseline
    if (step.host === this.#deps.host) {
      this.#verification = new StepVerification(run, this.#deps);
      void this.#verification.serve();
    } else if (step.probes.some(({ host }) => host === this.#deps.host))
      this.#spawn(this.#probe(run));
  }

  #spawn(task: Promise<void>): void {
    task.catch((cause: unknown) => {
      if (!(cause instanceof StepOver))
        this.#deps.log.error("internal error while running a pending change", {
          cause: String(cause),
        });
    });
  }

  /**
   * Undoes another host's step at the server's deadline. Otherwise this host would continue to dial
   * an agent that has undone it. Versions can arrive late and clocks can differ, so the agent
   * requests the remaining time and counts from when it sent that request.
   */
  async #enforceDeadline(run: StepRun<PendingUnit>): Promise<void> {
    const { clock, client } = this.#deps;
    const { id, withinMs } = run.step;
    const fullMs = undoAfterMs(run.step);
    const knownMs = (this.#preparingAtMs ?? Number.NEGATIVE_INFINITY) + fullMs - clock.nowMs();
    this.#undoIn(Math.max(knownMs, withinMs - fullMs), undefined);
    for (;;) {
      const sentAtMs = clock.nowMs();
      const response = await report(client, { id, event: "running", notes: [] });
      if (run.isOver) return;
      if (response?.leftMs !== undefined)
        return this.#undoIn(sentAtMs + Math.min(response.leftMs, fullMs) - clock.nowMs(), id);
      await run.pause();
    }
  }

  /**
   * `overdueId` is undefined while the deadline is only an estimate, so that the server may send
   * the step again.
   */
  #undoIn(afterMs: number, overdueId: string | undefined): void {
    this.#deadline?.cancel();
    this.#deadline = this.#deps.timers.after(Math.max(0, afterMs), () => {
      const id = this.#run?.step.id;
      this.#overdueId = overdueId;
      this.stop();
      this.#deps.log.warn("the server did not end a step in time; running without it", { id });
      void this.#deps.fallBack();
    });
  }

  /** Probes another host's step on behalf of its clients on this host. */
  async #probe(run: StepRun): Promise<void> {
    await run.until(() => run.step.isLocating !== true);
    if (run.step.phase !== "preparing") return; // the step has started without this host
    const probes = await Comparison.record(callerChecks(run.step, this.#deps));
    await run.sendReport("ready");
    await run.until(() => run.step.phase === "watching");
    const untilMs = this.#deps.clock.nowMs() + run.step.watchMs;
    let found = await probes.differences(run.pause);
    if (found.length === 0) {
      await run.until(() => this.#deps.clock.nowMs() >= untilMs);
      found = await probes.differences(run.pause);
    }
    await (found.length > 0
      ? run.sendReport("failed", found)
      : run.sendReport("passed", probes.notes));
  }
}
