// Warns about the exports of a TrustDomain that its partner cannot call.

import { readAuthorizationPolicy, readTrustDomain, titleOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { namesPartner } from "#agent/policy/authz/partners.ts";
import { selects } from "#registry/changes/dry-compile-slice.ts";
import { backing, inNamespace, ofKind } from "#registry/model/document-index.ts";

/** `all` are the mesh's resources. */
export function lintExports(
  document: ResourceDocument,
  all: readonly ResourceDocument[],
): Problem[] {
  if (document.kind !== "TrustDomain") return [];
  const partner = document.metadata.name;
  const admitsPartner = (policy: ResourceDocument): boolean =>
    sourcesOf(policy).some(({ source }) => namesPartner(source, partner)) &&
    (readAuthorizationPolicy(policy).action ?? "ALLOW") === "ALLOW";
  const admitting = new Map<string, ResourceDocument[]>();
  const policiesIn = (namespace: string) =>
    admitting.getOrInsertComputed(namespace, () =>
      inNamespace(all, namespace).filter(admitsPartner),
    );
  return (readTrustDomain(document).exports ?? []).flatMap((service, i) => {
    const [name = "", namespace = ""] = service.split(".");
    const workloads = backing(ofKind(all, "Workload"), namespace, name);
    const isAdmitted = [namespace, ROOT_NAMESPACE]
      .flatMap(policiesIn)
      .some((policy) => workloads.some(({ metadata }) => selects(policy, metadata.labels ?? {})));
    if (isAdmitted) return [];
    const reason =
      workloads.length === 0
        ? `names the service ${service}, which no Workload declares`
        : `exports ${service}, but none of its ALLOW policies names ${partner}, so all its calls are denied: \`meshctl explain --from ${partner}/ns/NAMESPACE/sa/ACCOUNT --to ${service}\` suggests one`;
    return { document: titleOf(document), path: `spec.exports[${i}]`, reason, severity: "warning" };
  });
}

/** The sources of an AuthorizationPolicy, with their paths. Other kinds have none. */
export function sourcesOf(document: ResourceDocument) {
  if (document.kind !== "AuthorizationPolicy") return [];
  return (readAuthorizationPolicy(document).rules ?? []).flatMap(({ from = [] }, i) =>
    from.map(({ source: { trustDomains, principals } }, j) => ({
      path: `spec.rules[${i}].from[${j}].source`,
      source: { trustDomains, principals: principals?.map((one) => one.replace("spiffe://", "")) },
    })),
  );
}
