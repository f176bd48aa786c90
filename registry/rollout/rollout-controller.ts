// Advances Rollouts from the request counts that agents report. Several servers may run this at
// once. Each sees the total of all servers, and computes a step from the stored status in one
// commit, so only one applies it. Agents resend their counts to a restarted server.

import type {
  RolloutStatus,
  RolloutView,
  VersionFigures,
} from "#agent/api/ironmesh/rollout-status.ts";
import { type RolloutReport, serverNote } from "#agent/api/messages/rollout-report.ts";
import { readRollout, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { rolloutStatusOf } from "#agent/api/schema/document.ts";
import { assert } from "#agent/base/assert.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { FAILED, type Group, latencyQuantile, requestsOf } from "#agent/policy/rollout-analysis.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { ofKind } from "#registry/model/document-index.ts";
import type { Publication } from "#registry/model/units.ts";
import type { Hub } from "#registry/push/hub.ts";
import type { Store } from "#registry/store/store.ts";
import { forcedWeightsOf } from "./forced-weights.ts";
import { advance, waitsFor } from "./rollout-steps.ts";
import { type RolloutCounts, RolloutSums, type ServerNote } from "./rollout-sums.ts";

const CHECK_MS = 1_000;
/** After startup, agents get this long to reconnect and report before a Rollout advances. */
const RETURN_MS = 15_000;

export interface RolloutControllerDeps extends RuntimeDeps {
  readonly hub: Hub;
  readonly mesh: Mesh;
  readonly store: Pick<Store, "exchange">;
}

interface Stored {
  readonly name: string;
  readonly document: ResourceDocument;
  readonly status: RolloutStatus;
  /** When this server first saw the step, monotonic. */
  readonly knownSinceMs: number;
}

const isUnderWay = ({ status: { phase } }: Stored): boolean =>
  phase === "running" || phase === "paused";

export class RolloutController {
  readonly #deps: RolloutControllerDeps;
  readonly #sums = new RolloutSums();
  readonly #startedMs: number;
  /** Identifies this server process among the mesh's servers. */
  readonly #id = crypto.randomUUID();
  readonly #task: PeriodicTask;
  #published: Publication | undefined;
  #rollouts: readonly Stored[] = [];

  constructor(deps: RolloutControllerDeps) {
    this.#deps = deps;
    this.#startedMs = deps.clock.nowMs();
    this.#task = new PeriodicTask(
      { everyMs: CHECK_MS, warning: { message: "cannot advance rollouts; waiting for the store" } },
      deps,
      () => this.#reconcile(),
    ).start();
  }

  onReport(host: string, { rollouts }: RolloutReport): void {
    // Drop unknown names, so that hosts cannot fill memory with invented ones.
    const known = rollouts.filter(({ name, sinceMs }) =>
      this.#stored.some((one) => one.name === name && one.status.sinceMs === sinceMs),
    );
    if (this.#sums.recordHost(host, known, this.#deps.clock.nowMs())) void this.#task.request();
  }

  stop(): void {
    this.#task.stop();
  }

  /** Returns a function that gives a Rollout's mesh-wide counts since its step began. */
  #seen(): (one: Stored) => RolloutCounts {
    const { hub, clock } = this.#deps;
    const own = this.#sums.own(hub.connectedHosts, clock.nowMs());
    return ({ name, status }) => this.#sums.seen(own, name, status.sinceMs);
  }

  views(): RolloutView[] {
    const seenOf = this.#seen();
    return this.#stored.map((one) => {
      const { name, document, status } = one;
      const spec = readRollout(document);
      const seen = seenOf(one);
      const { step: _, ...rest } = status;
      const waits = waitsFor(spec, status, seen);
      const view = {
        name,
        from: spec.from,
        to: spec.to,
        ...rest,
        before: figuresOf(seen.before),
        now: figuresOf(seen.now),
        ...(waits === undefined ? {} : { waitsFor: waits }),
      };
      const { published } = this.#deps.mesh;
      return withForcedWeight(view, published && forcedWeightsOf(published).get(titleOf(document)));
    });
  }

  get #stored(): readonly Stored[] {
    const { latest } = this.#deps.hub;
    if (latest === this.#published) return this.#rollouts;
    this.#published = latest;
    const before = new Map(this.#rollouts.map((one) => [`${one.name} ${one.status.sinceMs}`, one]));
    const nowMs = this.#deps.clock.nowMs();
    // A pending edit must not set the stored Rollout's weight, or end its supervision.
    const stored = latest?.overlay?.stored ?? latest;
    this.#rollouts = ofKind(stored?.resources ?? [], "Rollout").flatMap((document) => {
      const [{ metadata }, status] = [document, rolloutStatusOf(document)];
      if (status === undefined) return [];
      const name = `${metadata.namespace}/${metadata.name}`;
      const knownSinceMs = before.get(`${name} ${status.sinceMs}`)?.knownSinceMs ?? nowMs;
      return [{ name, document, status, knownSinceMs }];
    });
    if (this.#rollouts.length === 0) this.#sums.forget();
    return this.#rollouts;
  }

  async #reconcile(): Promise<void> {
    const running = this.#stored.filter(isUnderWay);
    if (running.length > 0) await this.#exchange();
    const seenOf = this.#seen();
    for (const one of running) await this.#move(one, seenOf(one));
  }

  async #exchange(): Promise<void> {
    const { hub, store, clock } = this.#deps;
    const rollouts = this.#sums.own(hub.connectedHosts, clock.nowMs());
    const note: ServerNote = { server: this.#id, rollouts };
    const texts = await store.exchange(JSON.stringify(note));
    const notes = texts.flatMap((text) => serverNote.safeParse(JSON.parse(text)).data ?? []);
    this.#sums.recordServers(notes, clock.nowMs());
  }

  async #move(one: Stored, seen: RolloutCounts): Promise<void> {
    const { name, document, status, knownSinceMs } = one;
    const { mesh, clock, log } = this.#deps;
    const nowMs = clock.wallMs();
    // A wall clock that was set back must not delay a step.
    const lastedMs = Math.max(nowMs - status.sinceMs, clock.nowMs() - knownSinceMs);
    const isComplete = clock.nowMs() - this.#startedMs >= RETURN_MS;
    const next = advance(readRollout(document), status, seen, { nowMs, lastedMs, isComplete });
    if (next === undefined) return;
    assert(next.sinceMs > status.sinceMs, "each step of a Rollout has its own, later start");
    assert(next.weight === 0 || status.phase === "running", "a paused Rollout only rolls back");
    // The counts are invalid if another server or an operator has started a different step.
    let isOurs = false;
    const moved = await mesh.updateRollout(name, "rollout", (_spec, stored) => {
      isOurs = stored.sinceMs === status.sinceMs && stored.phase === status.phase;
      return isOurs ? next : undefined;
    });
    const { phase, weight, reason } = next;
    if (!moved.ok) log.warn("failed to advance rollout", { rollout: name, code: moved.error.code });
    else if (isOurs) log.info("rollout advanced", { rollout: name, phase, weight, reason });
  }
}

function withForcedWeight(view: RolloutView, weight: number | undefined): RolloutView {
  if (weight === undefined || weight === view.weight) return view;
  const [empty, other] = weight === 0 ? ["new", "old"] : ["old", "new"];
  const fallback = `the ${empty} version has no ready endpoint or no declared subset, so the ${other} version gets all requests`;
  return {
    ...view,
    weight,
    reason: view.phase === "promoted" ? fallback : `${view.reason}, but ${fallback}`,
    ...(view.waitsFor === undefined
      ? {}
      : { waitsFor: `a ready endpoint of the ${empty} version, or its subset` }),
  };
}

function figuresOf(group: Group): VersionFigures {
  const requests = requestsOf(group);
  if (requests === 0) return { requests };
  const successRatio = 1 - (group[FAILED] ?? 0) / requests;
  return { requests, successRatio, p95Ms: latencyQuantile(group, 0.95) };
}
