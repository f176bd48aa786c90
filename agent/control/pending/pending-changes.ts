// Runs this agent's part in pending changes: a step of `meshctl adopt --apply`, or staged changes.
// Loaded when the first one arrives. No host persists one, so a restart or reboot starts without it.
import { undoAfterMs } from "#agent/api/session/adoption.ts";
import type { PendingStage, PendingUnit } from "#agent/api/staging/stage-report.ts";
import type { Timer } from "#agent/base/clock.ts";
import { Comparison, callerChecks } from "./comparison.ts";
import { SavedStages } from "./saved-stage.ts";
import { reportStages } from "./stage-reporter.ts";
import { report, type StepDeps, StepOver, StepRun } from "./step-run.ts";
import { StepVerification } from "./step-verification.ts";

/** `pending` means: run the version, but do not persist it. */
export type PendingVerdict = "settled" | "pending" | { readonly refusal: string };

const NOT_ARMED =
  "this host has rolled back the step, or its agent has restarted since the step began";
const OVERDUE =
  "the step is overdue, and the server has not rolled it back: check the server's store";

/** This agent's state for one pending change. */
interface Running {
  readonly run: StepRun<PendingUnit>;
  /** When this agent first saw the step in preparation. The server's timeout starts later. */
  readonly preparingAtMs: number | undefined;
  verification?: StepVerification | undefined;
  /** Undoes another host's step locally if the server stops responding. */
  deadline?: Timer;
}

export class PendingRunner {
  readonly #deps: StepDeps;
  readonly #saved: SavedStages;
  /** By id. */
  readonly #running = new Map<string, Running>();
  /**
   * The step whose deadline has passed locally. A server that cannot write to its store continues
   * to send it.
   */
  #overdueId: string | undefined;

  constructor(deps: StepDeps) {
    this.#deps = deps;
    this.#saved = new SavedStages(deps);
  }

  /** Call before a version with these steps runs. */
  evaluate(steps: readonly PendingUnit[]): PendingVerdict {
    const verdicts = steps.map((step) => this.#evaluateOne(step));
    const refusal = verdicts.find((verdict) => typeof verdict !== "string");
    return refusal ?? (verdicts.includes("pending") ? "pending" : "settled");
  }

  #evaluateOne(step: PendingUnit): PendingVerdict {
    if (step.phase === "preparing") return "settled"; // it changes no resource yet
    if (step.id === this.#overdueId) return { refusal: OVERDUE };
    if (!this.#isOwn(step)) return "pending";
    const state = this.#running.get(step.id)?.verification?.state;
    if (state === "armed") return "pending";
    if (state === "confirmed") return "settled";
    void report(this.#deps.client, { id: step.id, event: "failed", notes: [NOT_ARMED] });
    return { refusal: NOT_ARMED };
  }

  /** Call when a version is served, with its steps. */
  update(steps: readonly PendingUnit[]): void {
    for (const [id, { run, deadline }] of this.#running) {
      if (steps.some((step) => step.id === id)) continue;
      run.isOver = true;
      deadline?.cancel();
      this.#running.delete(id);
    }
    for (const step of steps) {
      const running = this.#running.get(step.id) ?? this.#start(step);
      running.run.step = step;
      if (this.#isOwn(step) || step.phase === "preparing") continue;
      if (running.deadline === undefined) this.#spawn(this.#enforceDeadline(running));
    }
  }

  stop(): void {
    this.update([]);
  }

  /** True if this host's watchdog enforces the deadline. */
  #isOwn(step: PendingUnit): boolean {
    return "host" in step && step.host === this.#deps.host;
  }

  #start(step: PendingUnit): Running {
    const run = new StepRun(step, this.#deps);
    const preparingAtMs = step.phase === "preparing" ? this.#deps.clock.nowMs() : undefined;
    const running: Running = { run, preparingAtMs };
    this.#running.set(step.id, running);
    if ("stage" in step)
      this.#spawn(reportStages(run as StepRun<PendingStage>, this.#saved, this.#deps));
    else running.verification = this.#startProbes(run as StepRun);
    return running;
  }

  /** Returns the verification if the step is this host's. */
  #startProbes(run: StepRun): StepVerification | undefined {
    const { step } = run;
    if (step.phase !== "preparing") return undefined; // too late to record the baseline
    if (step.host === this.#deps.host) {
      const verification = new StepVerification(run, this.#deps);
      void verification.serve();
      return verification;
    }
    if (step.probes.some(({ host }) => host === this.#deps.host)) this.#spawn(this.#probe(run));
    return undefined;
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
  async #enforceDeadline(running: Running): Promise<void> {
    const { run, preparingAtMs } = running;
    const { clock, client } = this.#deps;
    const { id, withinMs } = run.step;
    const fullMs = undoAfterMs(run.step);
    const knownMs = (preparingAtMs ?? Number.NEGATIVE_INFINITY) + fullMs - clock.nowMs();
    this.#undoIn(running, Math.max(knownMs, withinMs - fullMs), undefined);
    for (;;) {
      const sentAtMs = clock.nowMs();
      const response = await report(client, { id, event: "running", notes: [] });
      if (run.isOver) return;
      if (response?.leftMs !== undefined) {
        const dueAtMs = sentAtMs + Math.min(response.leftMs, fullMs);
        return this.#undoIn(running, dueAtMs - clock.nowMs(), id);
      }
      await run.pause();
    }
  }

  /**
   * Reverts all pending changes, because the agent has no version with only some of them. `overdueId`
   * is undefined while the deadline is only an estimate, so that the server may send the step again.
   */
  #undoIn(running: Running, afterMs: number, overdueId: string | undefined): void {
    running.deadline?.cancel();
    running.deadline = this.#deps.timers.after(Math.max(0, afterMs), () => {
      const { id } = running.run.step;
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
