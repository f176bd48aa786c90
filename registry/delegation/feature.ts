// Gives a host that joins the grants of the delegated Workloads that select it. All other changes
// get theirs in their own transaction. Until then, those Workloads are closed on the host.

import { Serial } from "#agent/base/serial.ts";
import type { ServerCore } from "#registry/core/core.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";
import { delegatedGrants, hasDelegations } from "./grants.ts";

export function delegationFeature({ events, store, mesh, log, stack }: ServerCore) {
  const checked = new WeakSet<HostRecord>();
  const serial = new Serial();
  let isStopped = false;
  const missingIn = (state: MeshState) => {
    const hosts = new Set(state.hosts.flatMap((host) => (checked.has(host) ? [] : host.name)));
    return delegatedGrants(state, { hosts, namespaces: [] });
  };
  const grant = async (): Promise<void> => {
    const state = isStopped ? undefined : await store.state();
    if (state === undefined || !hasDelegations(state)) return;
    if (missingIn(state).actions.length === 0) {
      for (const host of state.hosts) checked.add(host);
      return;
    }
    const done = await mesh.change({ user: "server/delegation", isDryRun: false }, missingIn);
    if (!done.ok) throw new Error(done.error.problems[0]?.reason ?? done.error.code);
  };
  const start = (): void => {
    serial.run(grant).catch((cause: unknown) => {
      const message = "failed to grant delegated accounts; retrying after the next change";
      log.error(message, { cause: String(cause) });
    });
  };
  events.on("published", start);
  stack.defer(() => {
    isStopped = true;
    return serial.run(async () => {});
  });
  return { start };
}
