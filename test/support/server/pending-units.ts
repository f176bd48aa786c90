// Builds the config units of a host that runs a pending change, with the server's code.
import type { ConfigUnit } from "#agent/api/session/session.ts";
import { HostView, Segment, SharedSegments } from "#registry/model/host-view.ts";
import { Overlay } from "#registry/pending/overlay.ts";
import type { PendingChange } from "#registry/pending/pending-change.ts";

const viewOf = (units: readonly ConfigUnit[]) =>
  new HostView(new SharedSegments(new Segment("*", units)));

export function pendingUnits(
  changed: readonly ConfigUnit[],
  stored: readonly ConfigUnit[],
): ConfigUnit[] {
  const change = { unitFor: () => ({ phase: "watching" }) } as unknown as PendingChange;
  return new Overlay([change], [{ viewFor: () => viewOf(stored) }]).viewFor("", viewOf(changed))
    .units;
}
