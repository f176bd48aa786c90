// Reads the stored TrustDomains.

import type { TrustDomainSpec } from "#agent/api/ironmesh/trust-domain.ts";
import { readTrustDomain } from "#agent/api/resource.ts";
import { type ResourceDocument, trustDomainStatusOf } from "#agent/api/schema/document.ts";
import type { TrustDomainStatus } from "#agent/api/security/federation.ts";
import { ofKind } from "./document-index.ts";

export interface StoredPartner {
  readonly name: string;
  /** The one in its certificates. */
  readonly trustDomain: string;
  readonly spec: TrustDomainSpec;
  readonly status: TrustDomainStatus;
  readonly document: ResourceDocument;
}

export const partnersIn = (resources: readonly ResourceDocument[]): StoredPartner[] =>
  ofKind(resources, "TrustDomain").flatMap((document) => {
    const { name } = document.metadata;
    const [spec, status] = [readTrustDomain(document), trustDomainStatusOf(document)];
    return status ? { name, trustDomain: spec.trustDomain ?? name, spec, status, document } : [];
  });
