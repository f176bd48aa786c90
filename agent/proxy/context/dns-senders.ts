// Finds the workload that has sent a DNS query. The result only decides who pays for the query.
import type { OriginalDestination } from "#agent/base/net/net.ts";
import { possibleWorkloads } from "#agent/policy/lookup/applied-selectors.ts";
import type { DnsSender } from "#agent/proxy/dns/query-queue.ts";
import type { ProxyContext } from "./proxy-context.ts";

/** Senders outside any workload differ by user, and containers by address. */
export function findDnsSender(
  { deps, view, containers, clientChanges }: ProxyContext,
  { from, to }: { readonly from: OriginalDestination; readonly to: OriginalDestination },
): DnsSender {
  const owner = deps.ownerOf(from, to, true);
  const workload =
    owner === undefined
      ? view?.client(containers.workloadOf(view, from.address)).workloadName
      : possibleWorkloads(clientChanges.rules, owner, new Map()).at(-1);
  const group = deps.scheduler.groupNamed(workload);
  if (workload !== undefined) return { name: workload, group };
  const name = owner === undefined ? from.address : `uid ${owner.uid}`;
  return { name, group: group.child(name) };
}
