// Finds the settings that a change weakens. It compares their effect, so a renamed or replaced
// resource loses nothing. protections/ compares the policies.

import type { LostProtection } from "#agent/api/operator/operator-api.ts";
import { readDestinationRule, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { hostsIn } from "#registry/changes/rule-references.ts";
import type { Edit } from "#registry/model/edits.ts";
import { configuresGateways } from "./declared-mesh.ts";
import { weakenedListeners } from "./weakened-listeners.ts";

type Documents = readonly ResourceDocument[];
/** The protections of each subject. */
type Protections = ReadonlyMap<string, readonly (string | false)[]>;

/** The losses of gateway listeners, of clients' TLS, and of the outbound policy. */
export function weakenedSettings(
  before: Documents,
  after: Documents,
  edits: readonly Edit[],
): LostProtection[] {
  const subjects = edits.map(({ subject }) => subject);
  const hasEdit = (...kinds: string[]) => subjects.some(({ kind }) => kinds.includes(kind));
  const found: LostProtection[] = [];
  if (subjects.some(configuresGateways)) found.push(...weakenedListeners(before, after));
  if (hasEdit("DestinationRule")) found.push(...weakenedClientTls(before, after));
  if (hasEdit("MeshConfig", "Sidecar")) found.push(...openedEgress(before, after, edits));
  return found;
}

const compare = (before: Protections, after: Protections): LostProtection[] =>
  [...before].flatMap(([subject, protections]) =>
    [...new Set(protections)].flatMap((protection) =>
      protection && !after.get(subject)?.includes(protection) ? { subject, protection } : [],
    ),
  );

function weakenedClientTls(before: Documents, after: Documents): LostProtection[] {
  const old = clientTlsByHost(before);
  const now = clientTlsByHost(after);
  const external = new Set(after.filter(({ kind }) => kind === "ServiceEntry").flatMap(hostsIn));
  const protectionsOf = (version: typeof old): Protections =>
    new Map(
      [...old, ...now].map(([subject, [first]]) => {
        const settings = version.get(subject) ?? [];
        const originated = settings.filter(({ mode }) => mode === "SIMPLE" || mode === "MUTUAL");
        const protections = [
          !external.has(first?.host ?? "") &&
            settings.every(({ mode }) => mode === "ISTIO_MUTUAL") &&
            "mTLS",
          originated.length > 0 && "TLS origination",
          originated.every((tls) => !tls.insecureSkipVerify) &&
            "the verification of the server's certificate",
        ];
        return [subject, protections];
      }),
    );
  return compare(protectionsOf(old), protectionsOf(now));
}

function clientTlsByHost(documents: Documents) {
  const settings = documents
    .filter(({ kind }) => kind === "DestinationRule")
    .flatMap((document) => {
      const { host, trafficPolicy, subsets = [] } = readDestinationRule(document);
      const { namespace } = document.metadata;
      return [trafficPolicy, ...subsets.map((subset) => subset.trafficPolicy)]
        .flatMap((policy) => [policy, ...(policy?.portLevelSettings ?? [])])
        .flatMap((policy) => (policy?.tls ? { ...policy.tls, host, namespace } : []));
    });
  return Map.groupBy(
    settings,
    ({ host, namespace }) => `calls to ${host} (namespace ${namespace})`,
  );
}

type EgressSpec = { readonly outboundTrafficPolicy?: { readonly mode?: string } } | undefined;
const modeOf = (document?: ResourceDocument) =>
  (document?.spec as EgressSpec)?.outboundTrafficPolicy?.mode;

/** The edited Sidecars that begin to override the MeshConfig's REGISTRY_ONLY. */
export const overriddenEgress = (before: Documents, edits: readonly Edit[]): LostProtection[] =>
  modeOf(before.find(({ kind }) => kind === "MeshConfig")) === "REGISTRY_ONLY"
    ? openedEgress(before, before, edits)
    : [];

function openedEgress(before: Documents, after: Documents, edits: readonly Edit[]) {
  const [oldDefault, newDefault] = [before, after].map((documents) =>
    modeOf(documents.find(({ kind }) => kind === "MeshConfig")),
  );
  return edits
    .filter(({ subject }) => subject.kind === "MeshConfig" || subject.kind === "Sidecar")
    .filter((edit) => (modeOf(edit.before) ?? oldDefault) === "REGISTRY_ONLY")
    .filter((edit) => (modeOf(edit.after) ?? newDefault) !== "REGISTRY_ONLY")
    .map(({ subject }) => ({ subject: titleOf(subject), protection: "REGISTRY_ONLY" }));
}
