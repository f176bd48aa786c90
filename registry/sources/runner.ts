// Runs one discovery source: restarts it with backoff when it fails, and batches and stores its
// changes. The stored part changes only while the source has a complete view, so an outage does not
// affect traffic.
//
//   starting -> synced <-> unreachable
import {
  type DiscoveredService,
  REGISTRY_SOURCE,
  serviceKey,
} from "#agent/api/operator/discovered.ts";
import type { SourceStatus } from "#agent/api/operator/operator-api.ts";
import { readTaskWorkload } from "#agent/api/resource.ts";
import { Backoff } from "#agent/base/backoff.ts";
import { sleep, type Timer } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Problem, Result } from "#agent/base/result.ts";
import { selectsTask } from "#registry/catalog/task-selection.ts";
import type { DiscoveredChange, MeshState } from "#registry/store/store.ts";
import { changeOfPart, changeSince, type PartChange, storedPart } from "./part-change.ts";
import { type Part, RETRY, type Source, type SourceDeps } from "./source.ts";
import { WriteFence } from "./write-fence.ts";

/**
 * Minimum interval between two writes of one source, because each creates a version for all agents.
 */
export const WRITE_GAP_MS = 250;
/**
 * Resync interval without changes. Another server may have overwritten the part, or a name may have
 * become free.
 */
export const COMPARE_EVERY_MS = 30_000;
/** Tasks that no TaskWorkload selects are written at most this often. Batch frameworks start thousands. */
export const UNSELECTED_GAP_MS = 10_000;
/** The same, if an agent holds such a task's connections until it learns of the task. */
const HELD_GAP_MS = 1_000;
/** Retry delay after a failed or deferred write. */
const WRITE_RETRY_MS = 1_000;
/** How long an empty first result is distrusted. */
export const DISTRUST_EMPTY_MS = 600_000;
/** Limit on the commits of one write. A source with more rejected services continues later. */
const ATTEMPTS_MAX = 32;
const NOTES_MAX = 20;
const TEXT_MAX = 400;
/** The reason of a restart that is no failure. */
const RELIST = Symbol("relist");

interface Refusal {
  readonly code: string;
  readonly problems: readonly Problem[];
}

export interface SourceRunnerDeps extends SourceDeps {
  state(): Promise<MeshState>;
  /**
   * Commits a change. `compute` may run several times, and returns undefined to write nothing.
   * Rejects if the store is unavailable.
   */
  discover(
    source: string,
    compute: (state: MeshState) => DiscoveredChange | undefined,
  ): Promise<Result<unknown, Refusal>>;
}

type Health = Pick<SourceStatus, "state" | "problem" | "hint"> & { readonly sinceMs: number };

export class SourceRunner {
  readonly source: Source;
  readonly #deps: SourceRunnerDeps;
  readonly #stop = new AbortController();
  readonly #backoff: Backoff;
  readonly #fence: WriteFence | undefined;
  #attempt = new AbortController();
  #health: Health;
  #notes: readonly string[] = [];
  /** By serviceKey(). */
  readonly #rejected = new Map<string, { readonly note: string; readonly atMs: number }>();
  /** Undefined: the source has no complete view. */
  #read: ((stored: Part) => Part) | undefined;
  /**
   * An empty report is ignored until this time. Undefined: the source has returned data since it
   * started.
   */
  #distrustUntilMs: number | undefined;
  /** The report of the running write, and that of the last one if it was stored completely. */
  #planned: Part | undefined;
  #written: Part | undefined;
  /** The last comparison of a whole report, with the notes that it added. */
  #compared = { atMs: Number.NEGATIVE_INFINITY, notes: [] as readonly string[] };
  #isDirty = false;
  #isWriting = false;
  #timer: Timer | undefined;
  #triedMs = Number.NEGATIVE_INFINITY;
  #wroteMs = Number.NEGATIVE_INFINITY;
  #running: Promise<unknown> = Promise.resolve();
  #writing: Promise<unknown> = Promise.resolve();

  constructor(source: Source, deps: SourceRunnerDeps) {
    this.source = source;
    this.#deps = deps;
    this.#backoff = new Backoff(RETRY, deps.random);
    this.#fence = source.listsConsistently && new WriteFence();
    this.#health = { state: "starting", sinceMs: deps.clock.wallMs() };
  }

  start(): void {
    this.#running = this.#run();
  }

  async stop(): Promise<void> {
    this.#stop.abort();
    this.#timer?.cancel();
    await Promise.all([this.#running, this.#writing]);
  }

  get status(): Health & Pick<SourceStatus, "notes"> {
    return { ...this.#health, notes: this.#notes };
  }

  async #run(): Promise<void> {
    const { timers, state, clock } = this.#deps;
    while (!this.#stop.signal.aborted) {
      const attempt = new AbortController();
      this.#attempt = attempt;
      const abort = (): void => attempt.abort();
      this.#stop.signal.addEventListener("abort", abort);
      const startedMs = clock.nowMs();
      const sink = {
        changed: (read: (stored: Part) => Part) => {
          if (!attempt.signal.aborted) this.#changed(read);
        },
        unavailable: (cause: unknown) => this.#onUnavailable(attempt.signal.reason ?? cause),
        stored: async () => storedPart(this.source.name, await state()),
      };
      this.#fence?.allow((await sink.stored()).services);
      await this.source.run(sink, attempt.signal).catch(sink.unavailable);
      abort();
      this.#stop.signal.removeEventListener("abort", abort);
      // Reset the backoff only after a long run. Otherwise a platform that fails after each full
      // listing would be listed four times a second.
      if (clock.nowMs() - startedMs > RETRY.maxMs) this.#backoff.reset();
      await sleep(timers, this.#backoff.nextMs(), this.#stop.signal);
    }
  }

  #changed(read: (stored: Part) => Part): void {
    const nowMs = this.#deps.clock.nowMs();
    if (this.#read === undefined && this.source.hidesSilently === true)
      this.#distrustUntilMs = nowMs + DISTRUST_EMPTY_MS;
    this.#read = read;
    if (this.#isDirty) return;
    this.#isDirty = true;
    if (!this.#isWriting) this.#writeAfter(Math.max(0, this.#triedMs + WRITE_GAP_MS - nowMs));
  }

  #onUnavailable(cause: unknown): void {
    if (this.#stop.signal.aborted) return;
    this.#read = undefined;
    this.#isDirty = false;
    this.#timer?.cancel();
    if (cause !== RELIST) this.#fail(cause);
  }

  #writeAfter(afterMs: number): void {
    this.#timer?.cancel();
    if (this.#stop.signal.aborted || this.#read === undefined) return;
    this.#timer = this.#deps.timers.after(afterMs, () => {
      this.#writing = this.#write();
    });
  }

  async #write(): Promise<void> {
    this.#isWriting = true;
    this.#isDirty = false;
    let afterMs = COMPARE_EVERY_MS;
    let written: Part | undefined;
    try {
      if ((await this.#store()) === "deferred") {
        afterMs = WRITE_RETRY_MS;
        written = this.#written;
      } else if (this.#rejected.size === 0) written = this.#planned;
      if (this.#planned?.failure !== undefined) this.#fail(this.#planned.failure);
      else if (this.#read !== undefined) this.#markHealthy();
    } catch (cause) {
      afterMs = WRITE_RETRY_MS;
      this.#fail(cause);
    }
    this.#written = written;
    this.#isWriting = false;
    this.#triedMs = this.#deps.clock.nowMs();
    this.#writeAfter(this.#isDirty ? WRITE_GAP_MS : afterMs);
  }

  /**
   * Commits the source's changes. If the mesh rejects them, it commits the changed services in ever
   * smaller batches, so that one rejected service never blocks the rest. Throws if the mesh also
   * rejects the change without any service.
   */
  async #store(): Promise<"stored" | "deferred"> {
    let batchMax = Number.POSITIVE_INFINITY;
    for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
      const { refusal, batch, left, isDeferred } = await this.#commit(batchMax);
      if (isDeferred) return "deferred";
      this.#written = undefined;
      if (refusal !== undefined) batchMax = this.#afterRefusal(refusal, batch, attempt === 0);
      else if (left === 0) return "stored";
      else batchMax = Math.max(1, 2 * batch.length);
    }
    return "deferred";
  }

  /** Returns the size of the next batch. */
  #afterRefusal(refusal: Refusal, batch: readonly DiscoveredService[], isFirst: boolean): number {
    const reason = refusal.problems.find((one) => one.severity === "error")?.reason;
    const [service] = batch;
    if (service === undefined || refusal.code !== "invalid_resource")
      throw new Error(`the mesh rejected its changes: ${reason ?? refusal.code}`);
    // The first retry has no service, because the cause may be a task or a removal.
    if (isFirst) return 0;
    if (batch.length === 1) this.#reject(service, reason);
    return Math.max(1, batch.length >> 1);
  }

  /** Commits the pending change, with at most `batchMax` of its new or changed services. */
  async #commit(batchMax: number) {
    let batch: readonly DiscoveredService[] = [];
    let [left, isDeferred] = [0, false];
    let hasChange = false;
    const done = await this.#deps.discover(this.source.name, (state) => {
      [batch, left] = [[], 0];
      hasChange = false;
      const stored = storedPart(this.source.name, state);
      const planned = this.#plan(stored, state);
      isDeferred =
        planned !== undefined && (this.#isFenced(planned, stored) || this.#canWait(planned, state));
      if (planned === undefined || isDeferred) return undefined;
      batch = planned.change.putDiscovered.slice(0, batchMax);
      left = planned.change.putDiscovered.length - batch.length;
      hasChange = changesServices(planned.change);
      return { ...planned.change, putDiscovered: batch };
    });
    if (done.ok && hasChange)
      this.#fence?.allow(storedPart(this.source.name, await this.#deps.state()).services);
    return { refusal: done.ok ? undefined : done.error, batch, left, isDeferred };
  }

  /** True if the stored part may be newer than the report. Restarts the source if that lasts. */
  #isFenced({ change }: PartChange, { services }: Part): boolean {
    if (this.#fence === undefined) return false;
    const keys = [...change.putDiscovered.map(serviceKey), ...change.removeDiscovered];
    const verdict = this.#fence.check(services, keys, this.#deps.clock.nowMs());
    if (verdict === "write" || verdict === "wait") return verdict === "wait";
    // Only a comparison of the whole report shows that this server has all of the other's changes.
    const isPartial = this.#written !== undefined;
    this.#written = undefined;
    if (verdict === "take_over") return isPartial;
    this.#onUnavailable(RELIST);
    this.#attempt.abort(RELIST);
    return true;
  }

  #reject(service: DiscoveredService, reason = "it is invalid"): void {
    const { namespace = "default", name } = service;
    const note = `service ${namespace}/${name} is not updated: ${reason}`;
    this.#rejected.set(serviceKey(service), { note, atMs: this.#deps.clock.nowMs() });
  }

  /** Leaves out the services that the mesh rejected within COMPARE_EVERY_MS, and names them. */
  #withoutRejected({ change, notes, changedTasks }: PartChange): PartChange {
    for (const [key, { atMs }] of this.#rejected)
      if (this.#deps.clock.nowMs() - atMs >= COMPARE_EVERY_MS) this.#rejected.delete(key);
    const putDiscovered = change.putDiscovered.filter(
      (one) => !this.#rejected.has(serviceKey(one)),
    );
    const rejections = [...this.#rejected.values()].map(({ note }) => note);
    return { change: { ...change, putDiscovered }, notes: [...rejections, ...notes], changedTasks };
  }

  #plan(stored: Part, state: MeshState): PartChange | undefined {
    const { clock } = this.#deps;
    const part = this.#read?.(stored);
    this.#planned = undefined;
    if (part === undefined) return undefined;
    if (!isEmpty(part)) this.#distrustUntilMs = undefined;
    else if (
      !isEmpty(stored) &&
      clock.nowMs() < (this.#distrustUntilMs ?? Number.NEGATIVE_INFINITY)
    ) {
      this.#notes = [
        "the platform reports no services or tasks; the last known state is kept for 10 minutes: check the permissions of the source's credentials",
      ];
      return undefined;
    }
    const planned = this.#withoutRejected(this.#compare(withLostNodes(part, stored, state), state));
    const notes = [...new Set(planned.notes)].map((note) => note.slice(0, TEXT_MAX));
    const more = notes.splice(NOTES_MAX).length;
    this.#notes = more === 0 ? notes : [...notes, `${more} more notes are not shown`];
    return planned;
  }

  #compare(part: Part, state: MeshState): PartChange {
    const { clock } = this.#deps;
    const { name } = this.source;
    this.#planned = part;
    const isRecent = clock.nowMs() - this.#compared.atMs < COMPARE_EVERY_MS;
    const partial = isRecent && this.#written && changeSince(name, this.#written, part, state);
    if (partial) return { ...partial, notes: [...partial.notes, ...this.#compared.notes] };
    this.#written = undefined;
    const whole = changeOfPart(name, part, state, clock.wallMs());
    this.#compared = { atMs: clock.nowMs(), notes: whole.notes.slice(part.notes.length) };
    return whole;
  }

  /** True if the change does not affect traffic and the last write was recent. */
  #canWait({ change, changedTasks }: PartChange, { resources, hosts }: MeshState): boolean {
    const hasServices = changesServices(change);
    if (!hasServices && changedTasks.length === 0) return false;
    const nowMs = this.#deps.clock.nowMs();
    const rules = resources.flatMap(({ document }) =>
      document.kind === "TaskWorkload" ? document : [],
    );
    const isSelected = rules.some((rule) =>
      changedTasks.some((task) => selectsTask(readTaskWorkload(rule), task)),
    );
    const addresses = new Set(change.putTasks?.map(({ address }) => address));
    const isHeld =
      rules.some((rule) => readTaskWorkload(rule).source === this.source.name) &&
      hosts.some((host) => host.addresses.some((one) => addresses.has(one)));
    const gapMs = isHeld ? HELD_GAP_MS : UNSELECTED_GAP_MS;
    if (!hasServices && !isSelected && nowMs - this.#wroteMs < gapMs) return true;
    this.#wroteMs = nowMs;
    return false;
  }

  #markHealthy(): void {
    if (this.#health.state === "synced") return;
    this.#health = { state: "synced", sinceMs: this.#deps.clock.wallMs() };
    this.#deps.log.info("source is in sync", { source: this.source.name });
  }

  #fail(cause: unknown): void {
    const { clock, log } = this.#deps;
    const problem = messageOf(cause).slice(0, TEXT_MAX);
    const hint = cause instanceof Error && "hint" in cause ? { hint: String(cause.hint) } : {};
    const { state, sinceMs, problem: before } = this.#health;
    // Consul's discovery logs its own failures.
    if (problem !== before && this.source.name !== REGISTRY_SOURCE)
      log.warn("cannot read a source; keeping its last known services and tasks", {
        source: this.source.name,
        cause: problem,
        ...hint,
      });
    this.#health = {
      state: "unreachable",
      sinceMs: state === "unreachable" ? sinceMs : clock.wallMs(),
      problem,
      ...hint,
    };
  }
}

/** A platform forgets a machine that it cannot reach. Its tasks may still run, so its ports stay closed. */
function withLostNodes(part: Part, stored: Part, { hosts }: MeshState): Part {
  const listed = new Set(
    part.tasks.flatMap(({ isNode, id, address }) => (isNode ? [id, address] : [])),
  );
  const lost = stored.tasks
    .filter(({ isNode, id, address }) => isNode && !listed.has(id) && !listed.has(address))
    .filter(({ address }) => hosts.some(({ addresses }) => addresses.includes(address)));
  return lost.length === 0 ? part : { ...part, tasks: [...part.tasks, ...lost] };
}

const changesServices = (change: DiscoveredChange): boolean =>
  change.putDiscovered.length + change.removeDiscovered.length > 0;

const isEmpty = ({ services, tasks }: Part): boolean =>
  tasks.every(({ isNode }) => isNode) && services.every(({ endpoints }) => endpoints.length === 0);
