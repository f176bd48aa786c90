// The server's part that steps of `meshctl adopt` and staged changes share: their transitions are
// transactions, and their deadline is stored. So any server undoes an overdue one, even after a restart.
import type { StepReportResponse } from "../../agent/api/session/adoption.ts";
import type { Clock, Timer, Timers } from "../../agent/base/clock.ts";
import type { Log } from "../../agent/base/log.ts";
import { err, ok, type Problem, type Result } from "../../agent/base/result.ts";
import type { Mesh } from "../changes/mesh.ts";
import { pendingOf } from "../model/pending/current.ts";
import { NO_CHANGE, type PendingChange, type StepChange } from "../model/pending/pending-change.ts";
import type { Hub } from "../push/hub.ts";
import type { MeshState } from "../store/store.ts";
import { PendingClock } from "./pending-clock.ts";

const CHECK_MS = 500;

export interface PendingDeps {
  readonly mesh: Mesh;
  readonly hub: Hub;
  readonly clock: Clock;
  readonly timers: Timers;
  readonly log: Log;
}

export interface StepRefusal {
  readonly message: string;
  readonly problems?: readonly Problem[];
}

export class PendingChanges {
  /** Called periodically while a change is pending. */
  onCheck: (() => void) | undefined;
  readonly #deps: PendingDeps;
  readonly #time: PendingClock;
  #timer: Timer;
  #isUndoing = false;

  /** Construct it after Mesh.open(). */
  constructor(deps: PendingDeps) {
    this.#deps = deps;
    this.#time = new PendingClock(deps.clock, this.published);
    this.#timer = this.#wait();
  }

  stop(): void {
    this.#timer.cancel();
  }

  get published(): PendingChange | undefined {
    return this.#deps.hub.latest?.overlay?.change;
  }

  /** Time until the undo of that change. 0 if it is overdue or has ended. */
  leftMs(state: MeshState, id: string): number {
    const pending = pendingOf(state);
    return pending?.record.id === id ? this.#time.leftMs(pending) : 0;
  }

  /** Every agent that runs the change sends this query once, so it is served from memory. */
  timeOf(id: string): StepReportResponse {
    const pending = this.published;
    if (pending?.record.id !== id) return { phase: "undone", mayProceed: false };
    const { phase } = pending.record;
    const leftMs = phase === "preparing" ? undefined : this.#time.leftMs(pending);
    return { phase, mayProceed: false, leftMs };
  }

  /** The reason why no change can start now, if any. */
  refuseStart(state: MeshState): string | undefined {
    const pending = pendingOf(state);
    return pending?.busyMessage(Math.ceil(this.#time.leftMs(pending) / 1_000));
  }

  /**
   * `compute` returns the transition of the change `id`, or the reason to reject it. An overdue
   * change is undone instead, because agents have already dropped it.
   */
  async commit(
    author: { readonly user: string; readonly isByWriter?: boolean },
    id: string,
    compute: (state: MeshState) => StepChange | string,
  ): Promise<Result<undefined, StepRefusal>> {
    const { mesh, clock } = this.#deps;
    let refusal: string | undefined;
    const done = await mesh.change({ ...author, isDryRun: false }, (state) => {
      const pending = pendingOf(state);
      const isOverdue = pending?.record.id === id && this.#time.leftMs(pending) === 0;
      const change = isOverdue
        ? pending.end("undone", pending.overdueNotes(), clock.wallMs())
        : compute(state);
      refusal = typeof change === "string" ? change : undefined;
      return typeof change === "string" ? NO_CHANGE : change;
    });
    if (refusal !== undefined) return err({ message: refusal });
    return done.ok
      ? ok(undefined)
      : err({ message: "the mesh rejected this change", ...done.error });
  }

  #wait(): Timer {
    return this.#deps.timers.after(CHECK_MS, () => {
      this.#timer = this.#wait();
      const pending = this.published;
      if (pending === undefined) return;
      if (this.#time.leftMs(pending) > 0) this.onCheck?.();
      else if (!this.#isUndoing) void this.#undoOverdue(pending.record.id);
    });
  }

  async #undoOverdue(id: string): Promise<void> {
    this.#isUndoing = true;
    const done = await this.commit({ user: "server" }, id, () => NO_CHANGE).catch(
      (cause: unknown) => err({ message: String(cause) }),
    );
    this.#isUndoing = false;
    if (!done.ok)
      this.#deps.log.error("failed to undo an overdue change; retrying", {
        reason: done.error.message,
      });
  }
}
