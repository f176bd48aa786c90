// Compares the listeners of a gateway's hosts. Only a difference between hosts blocks a drain or its
// end, so a site that is broken everywhere blocks neither.

import type { GatewayReport } from "#agent/api/messages/gateway-report.ts";
import { isServable, listenerTitle } from "#agent/api/operator/gateway-view.ts";
import type { EndpointOwner } from "#registry/catalog/drained.ts";
import { type HostQueryDeps, queryHosts } from "#registry/push/host-queries.ts";

const HEALTH = { broken: 0, degraded: 1, healthy: 2 };

/** One listener of a gateway Workload on one host. */
interface ComparedListener {
  readonly title: string;
  /** True also if the host sent no report. */
  readonly mayServe: boolean;
  /** The peers on which it is at least as healthy. */
  readonly replacements: readonly EndpointOwner[];
  readonly healthierPeer: EndpointOwner | undefined;
}

export async function compareListeners(
  own: EndpointOwner,
  peers: readonly EndpointOwner[],
  deps: HostQueryDeps,
): Promise<ComparedListener[]> {
  const members = [own, ...peers];
  const requests = [...new Set(members.map(({ host }) => host))].map((host) => ({ host }));
  const { replies } = await queryHosts(deps, "gateways", requests);
  const [here, ...others] = members.map(({ host, namespace, workload }) => {
    const reply = replies.get(host);
    const report =
      reply?.ok && reply.value.find(({ gateway }) => gateway === `${namespace}/${workload}`);
    return report ? healthByTitle(report) : undefined;
  });
  const titles = new Set(here?.keys() ?? others.flatMap((other) => [...(other?.keys() ?? [])]));
  return [...titles].map((title) => {
    const health = here?.get(title);
    const healthAt = (index: number) => others[index]?.get(title) ?? HEALTH.broken;
    return {
      title,
      mayServe: health !== HEALTH.broken,
      replacements: peers.filter((_, index) => healthAt(index) >= (health ?? HEALTH.degraded)),
      healthierPeer: peers.find((_, index) => healthAt(index) > (health ?? HEALTH.broken)),
    };
  });
}

function healthByTitle(report: GatewayReport): Map<string, number> {
  return new Map(
    Map.groupBy(report.listeners, listenerTitle)
      .entries()
      .map(([title, listeners]) => {
        const problems = [report, ...listeners].flatMap((part) => part.problems);
        if (!report.isReady || !problems.every(isServable)) return [title, HEALTH.broken];
        return [title, problems.length === 0 ? HEALTH.healthy : HEALTH.degraded];
      }),
  );
}
