// The server's part that steps of `meshctl adopt` and staged changes share: their transitions are
// transactions, and their deadline is stored. So any server undoes an overdue one, even after a restart.
import type { StepReportResponse } from "#agent/api/session/adoption.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { type AuthorDeps, isAuthorized } from "#registry/auth/author-access.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import type { Hub } from "#registry/push/hub.ts";
import { type MeshState, StoreDiskFault } from "#registry/store/store.ts";
import { pendingOf } from "./current.ts";
import { NO_CHANGE, type PendingChange, type PendingTransition } from "./pending-change.ts";
import { PendingClock } from "./pending-clock.ts";

const CHECK_MS = 500;
/** A waiting command repeats its request after a second, and its prediction takes a few more. */
const AWAITED_MS = 8_000;

export interface PendingDeps extends AuthorDeps, RuntimeDeps {
  readonly mesh: Mesh;
  readonly hub: Hub;
}

export interface PendingRefusal {
  readonly message: string;
  readonly problems?: readonly Problem[];
}

export class PendingChanges {
  /** Called periodically while a change is pending. */
  onCheck: (() => void) | undefined;
  readonly #deps: PendingDeps;
  readonly #time: PendingClock;
  readonly #task: PeriodicTask;
  /** By the id of a change. Its command has ended with that error, so it must not continue later. */
  readonly #storeFaults = new Map<string, string>();
  #isChecking = false;
  #awaitedAtMs = Number.NEGATIVE_INFINITY;

  /** Construct it after Mesh.open(). */
  constructor(deps: PendingDeps) {
    this.#deps = deps;
    this.#time = new PendingClock(deps.clock, this.#published);
    this.#task = new PeriodicTask({ everyMs: CHECK_MS }, deps, () => this.#poll()).start();
  }

  stop(): void {
    this.#task.stop();
  }

  get #published(): readonly PendingChange[] {
    return this.#deps.hub.latest?.overlay?.changes ?? [];
  }

  /** Time until the undo of that change. 0 if it is overdue or has ended. */
  leftMs(state: MeshState, id: string): number {
    const pending = withId(pendingOf(state), id);
    return pending ? this.#time.leftMs(pending) : 0;
  }

  /** See PendingView.storeFault. */
  storeFaultOf(id: string): string | undefined {
    const pending = withId(this.#published, id);
    return pending && this.#storeFaults.get(pending.record.id);
  }

  /** Every agent that runs the change sends this query once, so it is served from memory. */
  timeOf(id: string): StepReportResponse {
    const pending = withId(this.#published, id);
    if (pending === undefined) return { phase: "rolled_back", mayProceed: false };
    const { phase } = pending.record;
    const leftMs = phase === "preparing" ? undefined : this.#time.leftMs(pending);
    return { phase, mayProceed: false, leftMs };
  }

  /** The reason why a change must wait for `pending`, with the next action. */
  busyMessage(pending: PendingChange): string {
    return pending.busyMessage(Math.ceil(this.#time.leftMs(pending) / 1_000));
  }

  /** Records that an operator's change must wait. */
  markAwaited(): void {
    this.#awaitedAtMs = this.#deps.clock.nowMs();
  }

  /** True if that change may still be waiting for its turn at this server. */
  get isAwaited(): boolean {
    return this.#deps.clock.nowMs() - this.#awaitedAtMs < AWAITED_MS;
  }

  /**
   * `compute` returns the transition of the change `id`, or the reason to reject it. An overdue
   * change is undone instead, because agents have already dropped it. So is the change of an author
   * who has lost access.
   */
  async commit(
    author: { readonly user: string; readonly isByWriter?: boolean },
    id: string,
    compute: (state: MeshState) => PendingTransition | string,
  ): Promise<Result<undefined, PendingRefusal>> {
    const { mesh, clock } = this.#deps;
    let refusal: string | undefined;
    const stored = mesh.change({ ...author, isDryRun: false }, async (state) => {
      const pending = withId(pendingOf(state), id);
      const notes = pending && (await this.#undoNotes(pending));
      const change =
        pending && notes ? pending.end("rolled_back", notes, clock.wallMs()) : compute(state);
      refusal = typeof change === "string" ? change : undefined;
      return typeof change === "string" ? NO_CHANGE : change;
    });
    const done = await stored.catch((cause: unknown) => {
      const pending = withId(this.#published, id);
      if (cause instanceof StoreDiskFault && pending)
        this.#storeFaults.set(pending.record.id, cause.message);
      throw cause;
    });
    if (refusal !== undefined) return err({ message: refusal });
    return done.ok
      ? ok(undefined)
      : err({ message: "the mesh rejected this change", ...done.error });
  }

  /** Undefined: the change may continue. */
  async #undoNotes(pending: PendingChange): Promise<readonly string[] | undefined> {
    const fault = this.#storeFaults.get(pending.record.id) ?? pending.fault;
    if (fault !== undefined) return [fault];
    if (this.#time.leftMs(pending) === 0) return pending.overdueNotes();
    const access = await this.#deps.store.access();
    const isRevoked = !isAuthorized(pending.record, access, this.#deps.userSessions);
    return isRevoked ? [`${pending.record.by} lost its token, session or role`] : undefined;
  }

  #poll(): void {
    const published = this.#published;
    for (const id of this.#storeFaults.keys())
      if (!withId(published, id)) this.#storeFaults.delete(id);
    if (published.some((pending) => this.#time.leftMs(pending) > 0)) this.onCheck?.();
    if (published.length > 0 && !this.#isChecking) void this.#check(published);
  }

  async #check(published: readonly PendingChange[]): Promise<void> {
    this.#isChecking = true;
    for (const pending of published) {
      const reason = await this.#undoIfDue(pending).catch(String);
      if (reason !== undefined)
        this.#deps.log.error("failed to check or roll back a pending change; retrying", { reason });
    }
    this.#isChecking = false;
  }

  /** Resolves to the reason for a failure. */
  async #undoIfDue(pending: PendingChange): Promise<string | undefined> {
    if ((await this.#undoNotes(pending)) === undefined) return undefined;
    const done = await this.commit({ user: "server" }, pending.record.id, () => NO_CHANGE);
    return done.ok ? undefined : done.error.message;
  }
}

const withId = (changes: readonly PendingChange[], id: string): PendingChange | undefined =>
  changes.find(({ record, stepIds }) => record.id === id || stepIds?.includes(id));
