// Builds each host's config units while a change is pending. A host that runs the change also
// receives the difference to the stored configuration, so that it can revert without a server.
import { canonicalJson } from "#agent/api/resource.ts";
import { type ConfigUnit, FALLBACK_PREFIX, type UnitBody } from "#agent/api/session/session.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { type HostView, Segment } from "#registry/model/host-view.ts";
import { hashesOf } from "#registry/model/unit-packs.ts";
import type { PendingChange } from "./pending-change.ts";

export class Overlay<Stored extends { viewFor(host: string): HostView }> {
  readonly change: PendingChange;
  /** The same version without the change. */
  readonly stored: Stored;
  /** Hosts with the same difference share a segment, which is then compressed once. */
  readonly #segments = new Map<string, Segment>();

  constructor(change: PendingChange, stored: Stored) {
    this.change = change;
    this.stored = stored;
  }

  runsOn(host: string): boolean {
    return this.change.unitFor(host).phase !== "preparing";
  }

  /** `changed` is the host's view with the change. */
  viewFor(host: string, changed: HostView): HostView {
    const stored = this.stored.viewFor(host);
    const view = this.runsOn(host) ? changed : stored;
    const [added, replaced] = [onlyIn(view, stored), onlyIn(stored, view)];
    const step = this.change.unitFor(host);
    const body = canonicalJson({ is: "step", step, units: hashesOf(added) } satisfies UnitBody);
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
