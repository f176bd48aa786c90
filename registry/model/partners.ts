// Reads the stored TrustDomains.

import type { TrustDomainSpec } from "#agent/api/ironmesh/trust-domain.ts";
import { readTrustDomain } from "#agent/api/resource.ts";
import { type ResourceDocument, trustDomainStatusOf } from "#agent/api/schema/document.ts";
import { spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import {
  importedHost,
  type PartnerEndpoint,
  type PartnerService,
  type TrustDomainStatus,
} from "#agent/api/security/federation.ts";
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

export interface StoredImport extends PartnerService {
  readonly partner: string;
}

/** By the host of each imported service. */
export const importsOf = (partners: readonly StoredPartner[]): ReadonlyMap<string, StoredImport> =>
  new Map(
    partners.flatMap(({ name: partner, status }) =>
      (status.imported?.services ?? []).map((one) => [
        importedHost(one, partner),
        { ...one, partner },
      ]),
    ),
  );

export const importedIdentity = (
  { partner, namespace }: StoredImport,
  { serviceAccount }: PartnerEndpoint,
): string => spiffeIdOf({ trustDomain: partner, namespace, serviceAccount });

/** As `ADDRESS:PORT`. */
export const importedAddresses = ({ addresses }: PartnerEndpoint): string[] =>
  addresses.map(
    ({ address, port }) => `${address.includes(":") ? `[${address}]` : address}:${port}`,
  );
