// Finds the workload that has sent a DNS query. It pays for the query, and its namespace completes
// short names. The result grants no identity.
import { possibleWorkloads } from "#agent/policy/lookup/applied-selectors.ts";
import type { DnsSender, Ends } from "#agent/proxy/dns/query-queue.ts";
import type { ProxyContext } from "./proxy-context.ts";

/** Senders outside any workload differ by user, and containers by address. */
export function findDnsSender(
  { deps, view, containers, clientChanges }: ProxyContext,
  { from, to }: Ends,
  transport: "udp" | "tcp",
): DnsSender {
  const owner = deps.ownerOf(from, to, transport === "udp");
  const workload =
    owner === undefined
      ? view?.client(containers.workloadOf(view, from.address)).workloadName
      : possibleWorkloads(clientChanges.rules, owner, new Map()).at(-1);
  const group = deps.scheduler.groupNamed(workload);
  if (workload !== undefined) return { name: workload, group, namespace: workload.split("/")[0] };
  const name = owner === undefined ? from.address : `uid ${owner.uid}`;
  return { name, group: group.child(name) };
}
