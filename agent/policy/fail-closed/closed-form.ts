// What an agent enforces of a document that it knows only in part: never more open than what was written, and written in fields that
// it knows. Agents close by their own list before they compile; servers close for each host by the list that it announced.
// Why so, and what a new field must keep to: docs/decisions/0040-closed-forms.md

import { groupOf, kindOf, titleOf } from "../../api/resource.ts";
import type { ResourceDocument } from "../../api/schema/document.ts";
import { isMapping } from "../../api/schema/document.ts";
import { isDryRun } from "../../api/schema/policy-values.ts";
import { closedAuthorization, denyAll } from "./closed-authorization.ts";
import {
  closedConcurrencyLimit,
  closedMeshConfig,
  closedPeerAuthentication,
  closedRateLimit,
  closedWorkload,
  guardsNobody,
} from "./closed-guards.ts";
import {
  closedDestinationRule,
  closedServiceEntry,
  closedVirtualService,
} from "./closed-routing.ts";
import { closedTokens } from "./closed-tokens.ts";
import { DocumentReader, OWN_VOCABULARY, Place, type Vocabulary } from "./document-reader.ts";
import { DRY_RUN_WORD } from "./enforced-fields.ts";

export interface ClosedForm {
  /** The document itself when all of it is known. Undefined: it guards nothing, and is left out. */
  readonly document: ResourceDocument | undefined;
  /** Paths of the parts that cannot be enforced; of many, the first. */
  readonly unknown: readonly string[];
}

/** On a closed form: what it is closed for, so that an agent that is sent one can name it too. */
const CLOSED_FOR = "ironmesh.dev/closed-for";
export const closedFor = ({ metadata }: ResourceDocument): readonly string[] =>
  metadata.annotations?.[CLOSED_FOR]?.split(", ") ?? [];

/** Groups whose kinds guard no workload. A kind of any other group is taken for a guard. */
const GROUPS_WITHOUT_GUARDS = [
  "networking.istio.io",
  "telemetry.istio.io",
  "gateway.networking.k8s.io",
];

const DENY_ALL = { action: "DENY", rules: [{}] };
/** Kinds of ours that keep nobody out. */
const isOpen = ({ kind, spec }: ResourceDocument): boolean =>
  kind === "ConcurrencyLimit" ||
  kind === "Rollout" ||
  (kind === "MeshConfig" && guardsNobody(spec));

export function closedForm(
  document: ResourceDocument,
  vocabulary: Vocabulary = OWN_VOCABULARY,
): ClosedForm {
  const { apiVersion, kind } = document;
  const reader = new DocumentReader();
  const place = new Place("spec", vocabulary.fieldsOf(kindOf(document)));
  if (!vocabulary.hasKind(kind)) {
    const isGuard = !GROUPS_WITHOUT_GUARDS.includes(groupOf(apiVersion)) && !isOpen(document);
    const selecting = new Place("spec", vocabulary.fieldsOf("AuthorizationPolicy"));
    const spec = isGuard && denyAll(document.spec, new DocumentReader(), selecting);
    return told(isGuard ? asPolicy(document, spec) : undefined, ["kind"]);
  }
  if (!vocabulary.hasVersion(apiVersion, kind)) reader.note(new Place("apiVersion", undefined));
  noteStrangers(document, DOCUMENT, reader);
  noteStrangers(document.metadata, METADATA, reader, new Place("metadata", undefined));
  const closed = closeKind(document, reader, place);
  return reader.count === 0 ? { document, unknown: [] } : told(closed, reader.unknown);
}

function told(document: ResourceDocument | undefined, unknown: readonly string[]): ClosedForm {
  if (document === undefined) return { document, unknown };
  const { metadata } = document;
  const annotations = { ...metadata.annotations, [CLOSED_FOR]: unknown.join(", ") };
  return { document: { ...document, metadata: { ...metadata, annotations } }, unknown };
}

function closeKind(
  document: ResourceDocument,
  reader: DocumentReader,
  place: Place,
): ResourceDocument | undefined {
  const { spec } = document;
  switch (document.kind) {
    case "AuthorizationPolicy":
      if (isSilentElsewhere(document, place)) {
        reader.note(place.in("action"));
        return undefined;
      }
      return { ...document, spec: closedAuthorization(spec, reader, place) };
    case "PeerAuthentication": {
      const closed = closedPeerAuthentication(spec, reader, place);
      return closed.isUnsure ? asPolicy(document, closed.spec) : { ...document, spec: closed.spec };
    }
    case "RequestAuthentication": {
      const closed = closedTokens(spec, reader, place);
      return closed === undefined ? document : asPolicy(document, closed);
    }
    case "RateLimit":
      return { ...document, spec: closedRateLimit(spec, reader, place) };
    case "ConcurrencyLimit":
      return closedConcurrencyLimit(spec, reader, place) ? document : undefined;
    case "MeshConfig": {
      const closed = closedMeshConfig(spec, reader, place);
      return closed === undefined ? asPolicy(document, DENY_ALL) : { ...document, spec: closed };
    }
  }
  if (typeof spec === "object" && spec !== null) return closeRouting(document, spec, reader, place);
  reader.note(place);
  return undefined;
}

/** Kinds that say who a workload is, and where requests go. */
function closeRouting(
  document: ResourceDocument,
  spec: object,
  reader: DocumentReader,
  place: Place,
): ResourceDocument | undefined {
  switch (kindOf(document)) {
    case "Workload":
      return { ...document, spec: closedWorkload(spec, reader, place, titleOf(document)) };
    case "VirtualService":
      return withSpec(document, closedVirtualService(spec, reader, place));
    case "Gateway":
    case "KubernetesGateway":
    case "HTTPRoute":
    case "GRPCRoute":
    case "TCPRoute":
    case "TLSRoute":
    case "UDPRoute":
    case "ListenerSet":
    case "ReferenceGrant":
      reader.read(spec, place);
      // What keeps clients out may be among the unknown parts, so nobody is let in.
      return reader.count === 0 ? document : undefined;
    case "BackendTLSPolicy":
      reader.read(spec, place);
      return reader.count === 0 ? document : { ...document, spec: closedBackendTls(spec) };
    case "Telemetry":
    case "Rollout":
      reader.read(spec, place);
      return reader.count === 0 ? document : undefined;
    case "ServiceEntry":
      return closedServiceEntry(spec, reader, place) ? undefined : document;
    case "DestinationRule":
      return withSpec(document, closedDestinationRule(spec, reader, place));
    default:
      return document;
  }
}

/** Without it gateways would call in plaintext. Nobody proves what no authority vouches for (backend-tls.ts). */
const closedBackendTls = (spec: object) => ({
  targetRefs: (spec as { readonly targetRefs?: unknown }).targetRefs,
  validation: {},
});

/** It decides nothing, and an agent that does not know its action or annotation would enforce it. */
function isSilentElsewhere({ metadata, spec }: ResourceDocument, { field }: Place): boolean {
  const isAudit = isMapping(spec) && spec["action"] === "AUDIT";
  return (
    (isAudit && field?.fields.get("action")?.words.has("AUDIT") === false) ||
    (isDryRun(metadata.annotations) && field?.fields.has(DRY_RUN_WORD) === false)
  );
}

const withSpec = (document: ResourceDocument, spec: unknown): ResourceDocument | undefined =>
  spec === undefined ? undefined : { ...document, spec };

/** Under a name that no policy of its own can have by accident: refusals show it. */
const asPolicy = ({ kind, metadata }: ResourceDocument, spec: unknown): ResourceDocument => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name: `${kind.toLowerCase()}.${metadata.name}`, namespace: metadata.namespace },
  spec,
});

const DOCUMENT = ["apiVersion", "kind", "metadata", "spec", "status"];
const METADATA = ["name", "namespace", "labels", "annotations", "creationTimestamp"];

function noteStrangers(
  value: object,
  known: readonly string[],
  reader: DocumentReader,
  place?: Place,
): void {
  for (const name of Object.keys(value))
    if (!known.includes(name)) reader.note(place?.in(name) ?? new Place(name, undefined));
}
