// Predicts the calls to a cluster's Services that a change stops discovering. The new configuration
// still has them, because the source removes them only after the commit.

import type { KubernetesClusterSpec } from "#agent/api/ironmesh/kubernetes-cluster.ts";
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import { clustersIn } from "#agent/api/security/trusted-namespaces.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { addressBlocks } from "#agent/policy/match/address-block.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { ofKind } from "#registry/model/document-index.ts";
import { withinBlocks } from "#registry/sources/kubernetes/cidrs.ts";
import { certain, type Outcome } from "./outcome.ts";

/** The reason for each service, by its canonical host. */
type LostServices = ReadonlyMap<string, string>;
type Discovery = NonNullable<KubernetesClusterSpec["discovery"]>;

export function findLostServices(before: Candidate, after: Candidate): LostServices {
  const lost = new Map<string, string>();
  const [old, now] = [discoveriesIn(before), discoveriesIn(after)];
  if (isSameJson([...old], [...now])) return lost;
  for (const row of after.state.discovered) {
    const { source = "", name, namespace = "default" } = row;
    const discovery = old.get(source);
    const reason = discovery && whyLost(row, discovery, now.get(source));
    if (reason !== undefined) lost.set(`${name}.${namespace}.mesh`, reason);
  }
  for (const { services } of after.publication.facts.workloads)
    for (const declared of services) lost.delete(declared);
  return lost;
}

const discoveriesIn = ({ publication }: Candidate) =>
  new Map(
    clustersIn(ofKind(publication.facts.resources, "KubernetesCluster")).map(({ name, spec }) => [
      name,
      spec.discovery,
    ]),
  );

/** The store does not have the Service's labels. */
function whyLost(
  row: DiscoveredService,
  old: Discovery,
  now: Discovery | undefined,
): string | undefined {
  const { owner: namespace = "" } = row;
  if (!now?.namespaces.includes(namespace))
    return `the namespace ${namespace} is no longer discovered`;
  if ((now.meshNamespace ?? namespace) !== (old.meshNamespace ?? namespace))
    return "the service moves to another mesh namespace";
  if (!isSameJson(now.cidrs, old.cidrs)) {
    const { outside } = withinBlocks(row, addressBlocks(now.cidrs));
    if (outside !== undefined)
      return `if it needs ${outside}, which is outside the cluster's CIDRs`;
  }
  return now.labelSelector && now.labelSelector !== old.labelSelector
    ? `unless the Service matches ${now.labelSelector}`
    : undefined;
}

/** Fails a call to a lost service, and the parts of a route that lead to one. */
export function withoutServices(lost: LostServices, route: Outcome, called = ""): Outcome {
  if (lost.has(called)) return certain("unroutable", lost.get(called));
  if (lost.size === 0 || route.is === "unknown") return route;
  const parts = route.parts.map((part) => {
    const reason = lost.get(part.to?.service ?? "");
    return reason === undefined ? part : { ...part, kind: "unroutable" as const, reason };
  });
  return { ...route, parts };
}
