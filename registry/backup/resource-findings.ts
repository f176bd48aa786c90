// Compares the resources that hosts run with those that a restored server would send them. Pure.
import type { RestoreFinding } from "#agent/api/operator/restore.ts";
import { canonicalJson, refOf, titleOf } from "#agent/api/resource.ts";
import { type ResourceDocument, trustDomainStatusOf } from "#agent/api/schema/document.ts";
import { withSecretsOf } from "#registry/model/provider-secrets.ts";
import type { Publication } from "#registry/model/units.ts";
import { type Evidence, resourceIn } from "./evidence.ts";

export function resourceFindings(evidence: Evidence, publication: Publication): RestoreFinding[] {
  const { onHosts, onServer, missing } = collect(evidence, publication);
  const stored = new Map(publication.resources.map((one) => [refOf(one), one]));
  const findings: RestoreFinding[] = [];
  for (const [ref, document] of onHosts) {
    const before = onServer.get(ref) ?? stored.get(ref);
    findings.push(...rootFindings(before, document));
    if (before !== undefined && contentOf(before) === contentOf(document)) continue;
    const [found, effect] = before
      ? ["differs on hosts", "hosts get the server's version"]
      : ["exists only on hosts", "hosts lose it"];
    findings.push({ subject: titleOf(document), found, effect, document });
  }
  for (const document of missing.values())
    findings.push({
      subject: titleOf(document),
      found: "missing on hosts",
      effect:
        document.kind === "KubernetesCluster"
          ? `the cluster is connected again: first run \`meshctl cluster disconnect ${document.metadata.name}\``
          : document.kind === "TrustDomain"
            ? `the partner is trusted again: first run \`meshctl cluster partner disconnect ${document.metadata.name}\``
            : "hosts get it",
    });
  return findings;
}

/** No apply restores a status, and the backup's roots cannot verify a partner that has rotated. */
function rootFindings(
  stored: ResourceDocument | undefined,
  onHosts: ResourceDocument,
): RestoreFinding[] {
  const [old, now] = [stored, onHosts].map((one) => trustDomainStatusOf(one)?.roots);
  if (
    old === undefined ||
    now === undefined ||
    new Set(old).symmetricDifference(new Set(now)).size === 0
  )
    return [];
  const effect = `hosts get the backup's roots: if the partner's calls then fail, run \`meshctl cluster partner connect ${onHosts.metadata.name}\` with its current root`;
  return [{ subject: titleOf(onHosts), found: "has other roots on hosts", effect }];
}

/** The maps are by refOf(). For each resource, the host with the newest version decides. */
function collect(evidence: Evidence, publication: Publication) {
  const onHosts = new Map<string, ResourceDocument>();
  const onServer = new Map<string, ResourceDocument>();
  const missing = new Map<string, ResourceDocument>();
  // Hosts share most of their units.
  const seen = new Set<unknown>();
  const isNew = (unit: unknown): boolean => !seen.has(unit) && Boolean(seen.add(unit));
  for (const { receipt, resources } of evidence.newer) {
    if (resources === undefined) continue;
    for (const document of resources.filter(isNew)) add(onHosts, document);
    const units = publication.unitsFor(receipt.host.name).filter(({ hash }) => isNew(hash));
    for (const document of units.flatMap(({ body }) => resourceIn(body) ?? [])) {
      add(onServer, document);
      if (!onHosts.has(refOf(document))) missing.set(refOf(document), document);
    }
  }
  return { onHosts, onServer, missing };
}

const add = (known: Map<string, ResourceDocument>, document: ResourceDocument) =>
  known.set(refOf(document), withSecretsOf(known.get(refOf(document)) ?? document, document));

/** Without the creation time and the status, which change when an operator applies it again. */
const contentOf = ({ metadata: { labels, annotations }, spec }: ResourceDocument): string =>
  canonicalJson({ labels, annotations, spec });
