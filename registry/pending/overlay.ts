// Builds each host's config units while changes are pending. A host that runs some of them also
// receives the difference to the stored configuration, so that it can revert without a server.
import { canonicalJson } from "#agent/api/resource.ts";
import { type ConfigUnit, FALLBACK_PREFIX, type UnitBody } from "#agent/api/session/session.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { type HostView, Segment } from "#registry/model/host-view.ts";
import { hashesOf } from "#registry/model/unit-packs.ts";
import type { PendingChange } from "./pending-change.ts";

export class Overlay<Stored extends { viewFor(host: string): HostView }> {
  readonly changes: readonly PendingChange[];
  /** The same version without the changes. */
  readonly stored: Stored;
  readonly #partial: readonly Stored[];
  /** Hosts with the same difference share a segment, which is then compressed once. */
  readonly #segments = new Map<string, Segment>();

  /** `partial`: the version with each of combinationsOf(changes), except the last. */
  constructor(changes: readonly PendingChange[], partial: readonly Stored[]) {
    this.changes = changes;
    this.stored = partial[0] as Stored;
    this.#partial = partial;
  }

  /** The version with only the selected changes. Undefined if all are selected. */
  withOnly(isSelected: (change: PendingChange) => boolean): Stored | undefined {
    const bits = this.changes.map((change, at) => (isSelected(change) ? 1 << at : 0));
    return this.#partial[bits.reduce((a, b) => a + b, 0)];
  }

  /** The version with only the changes that all these hosts run. Undefined if they run all. */
  runningOn(hosts: readonly string[]): Stored | undefined {
    return this.withOnly((change) =>
      hosts.every((host) => change.unitFor(host).phase !== "preparing"),
    );
  }

  /** `complete` is the host's view with all changes. */
  viewFor(host: string, complete: HostView): HostView {
    const [stored, running] = [this.stored.viewFor(host), this.runningOn([host])];
    const view = running === this.stored ? stored : (running?.viewFor(host) ?? complete);
    const [added, replaced] = [onlyIn(view, stored), onlyIn(stored, view)];
    const steps = this.changes.flatMap((change) => [
      change.unitFor(host),
      ...(change.moreUnitsFor?.(host) ?? []),
    ]);
    const body = canonicalJson({ is: "step", steps, units: hashesOf(added) } satisfies UnitBody);
    const key = `${body}${hashesOf(replaced)}`;
    const fallbacks = () => replaced.map((unit) => `${FALLBACK_PREFIX}${unit.body}}`);
    const segment =
      this.#segments.get(key) ?? new Segment("/pending", [body, ...fallbacks()].map(unitOf));
    this.#segments.set(key, segment);
    return view.with(segment);
  }
}

const onlyIn = (view: HostView, other: HostView): readonly ConfigUnit[] =>
  view === other ? [] : view.editFrom(other).added.flatMap(({ units }) => units);

const unitOf = (body: string): ConfigUnit => ({
  hash: sha256Hex(body),
  body,
});
