// What an apply adds to a TrustDomain, and the checks that need the mesh's settings. Pure.

import { readTrustDomain, refOf, titleOf } from "#agent/api/resource.ts";
import { type ResourceDocument, trustDomainStatusOf } from "#agent/api/schema/document.ts";
import type { Problem } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import { usableRoot } from "#agent/io/partner-chain.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { ofKind } from "#registry/model/document-index.ts";

export const PARTNERS_MAX = 32;

/** Leaves room in a DNS name for a service and its namespace. */
const NAME_CHARS_MAX = 100;

/** A TrustDomain retains what the servers have fetched, unless the apply names other roots. */
export const withPartnerStatuses = (
  documents: readonly ResourceDocument[],
  stored: ReadonlyMap<string, ResourceDocument>,
  nowMs: number,
): ResourceDocument[] =>
  documents.map((document) => {
    if (document.kind !== "TrustDomain") return document;
    const before = stored.get(refOf(document));
    const status = trustDomainStatusOf(before);
    const { roots = [], servers } = readTrustDomain(document);
    const old = before && readTrustDomain(before);
    if (status && isSameJson(old?.roots ?? [], roots) && !old?.servers === !servers)
      return { ...document, status };
    // The partner's gateways and agents know the id, and its services keep their names meanwhile.
    const id = status?.id ?? sha256Hex(JSON.stringify([document, nowMs])).slice(0, 12);
    const imported = servers &&
      status?.imported && { ...status.imported, position: [0, 0] as const };
    const first = { id, roots: roots.flatMap((pem) => usableRoot(pem) ?? []), rootsSinceMs: nowMs };
    return { ...document, status: imported ? { ...first, imported } : first };
  });

/** `all` are the resources after the change. */
export function trustDomainProblems(
  put: readonly ResourceDocument[],
  all: () => readonly ResourceDocument[],
  ownDomain: string,
): Problem[] {
  return put
    .filter(({ kind }) => kind === "TrustDomain")
    .flatMap((document) => {
      const error = (path: string, reason: string): Problem[] => [
        { document: titleOf(document), path, reason, severity: "error" },
      ];
      if ([ownDomain, "cluster.local"].includes(document.metadata.name))
        return error(
          "metadata.name",
          "means this mesh in policies: give the partner another name, such as its company's",
        );
      if (document.metadata.name.length > NAME_CHARS_MAX)
        return error("metadata.name", `must have at most ${NAME_CHARS_MAX} characters`);
      if (ofKind(all(), "TrustDomain").length > PARTNERS_MAX)
        return error("", `is one partner too many: the limit is ${PARTNERS_MAX}`);
      const unusable = readTrustDomain(document).roots?.findIndex((pem) => !usableRoot(pem)) ?? -1;
      return unusable < 0
        ? []
        : error(`spec.roots[${unusable}]`, "must be a CA's certificate without name constraints");
    });
}
