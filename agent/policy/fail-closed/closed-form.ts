// Rewrites a document that an agent supports only in part into its fail-closed form. That form uses
// only supported fields and is never more permissive than the original. Agents apply it with their
// own capabilities before compiling. Servers apply it per host, with the capabilities that the host
// announced. ADR 40 has the reasons and the rules for new fields.

import { groupOf, isKind, isKindWith, KINDS, type KindWith, kindOf } from "#agent/api/kinds.ts";
import { newFieldsIn } from "#agent/api/new-fields.ts";
import { targetingOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isMapping } from "#agent/api/schema/document.ts";
import { closedAuthorization, denyAll } from "./closed-authorization.ts";
import { closedPlugin } from "./closed-plugins.ts";
import {
  closedBodyLimit,
  closedConcurrencyLimit,
  closedMeshConfig,
  closedPeerAuthentication,
  closedRateLimit,
  closedWorkload,
  restrictsNoAccess,
} from "./closed-policies.ts";
import { closedDestinationRule, closedVirtualService, withoutAuth } from "./closed-routing.ts";
import { closedServiceEntry, closedSidecar } from "./closed-services.ts";
import { closedTokens } from "./closed-tokens.ts";
import {
  type Capabilities,
  DocumentReader,
  FieldPath,
  OWN_CAPABILITIES,
} from "./document-reader.ts";

export interface FailClosedForm {
  /**
   * The original document if it is fully supported. Undefined: it restricts no access and is
   * dropped.
   */
  readonly document: ResourceDocument | undefined;
  /** Paths of the parts that cannot be enforced. Only the first ones if there are many. */
  readonly unknown: readonly string[];
}

/**
 * Annotation on a fail-closed form that lists the unsupported paths, so that an agent that receives
 * the form can report them too.
 */
const CLOSED_FOR = "ironmesh.dev/closed-for";
export const closedFor = ({ metadata }: ResourceDocument): readonly string[] =>
  metadata.annotations?.[CLOSED_FOR]?.split(", ") ?? [];

/**
 * API groups whose kinds do not restrict access. A kind that is in another group and not in KINDS is
 * assumed to restrict access.
 */
const GROUPS_WITHOUT_ACCESS_CONTROL = [
  "networking.istio.io",
  "telemetry.istio.io",
  "gateway.networking.k8s.io",
];

const DENY_ALL = { action: "DENY", rules: [{}] };

function restrictsAccess(document: ResourceDocument): boolean {
  const kind = kindOf(document);
  const group = groupOf(document.apiVersion);
  if (!isKind(kind) || KINDS[kind].group !== group)
    return !GROUPS_WITHOUT_ACCESS_CONTROL.includes(group);
  if (kind === "MeshConfig" && restrictsNoAccess(document.spec)) return false;
  return KINDS[kind].ifUnsupported === "deny";
}

export function failClosedForm(
  document: ResourceDocument,
  capabilities: Capabilities = OWN_CAPABILITIES,
): FailClosedForm {
  const { apiVersion, kind } = document;
  const reader = new DocumentReader();
  const path = new FieldPath("spec", capabilities.fieldsOf(kindOf(document)));
  if (!capabilities.hasKind(kind)) {
    if (!restrictsAccess(document)) return { document: undefined, unknown: ["kind"] };
    const selecting = new FieldPath("spec", capabilities.fieldsOf("AuthorizationPolicy"));
    const spec = denyAll(targetingOf(document), new DocumentReader(), selecting);
    return annotated(asPolicy(document, spec), ["kind"]);
  }
  if (!capabilities.hasVersion(apiVersion, kind))
    reader.note(new FieldPath("apiVersion", undefined));
  noteUnknownFields(document, DOCUMENT, reader);
  noteUnknownFields(document.metadata, METADATA, reader, new FieldPath("metadata", undefined));
  const closed = closeKind(document, reader, path);
  if (reader.count > 0) return annotated(closed, reader.unknown);
  // A route's rules are announced as a whole, so the reader cannot find a new filter.
  const isOlderRoute = capabilities.isPreviousRelease && kind === "HTTPRoute";
  const unknown = isOlderRoute ? newFieldsIn(document) : [];
  return unknown.length === 0 ? { document, unknown } : annotated(withoutAuth(document), unknown);
}

function annotated(
  document: ResourceDocument | undefined,
  unknown: readonly string[],
): FailClosedForm {
  if (document === undefined) return { document, unknown };
  const { metadata } = document;
  const annotations = { ...metadata.annotations, [CLOSED_FOR]: unknown.join(", ") };
  return { document: { ...document, metadata: { ...metadata, annotations } }, unknown };
}

function closeKind(
  document: ResourceDocument,
  reader: DocumentReader,
  path: FieldPath,
): ResourceDocument | undefined {
  const kind = kindOf(document);
  if (isKindWith(kind, "ifFieldUnsupported", "custom"))
    return CLOSERS[kind](document, reader, path);
  if (isKindWith(kind, "ifFieldUnsupported", "drop")) {
    reader.readDeep(document.spec, path);
    // An unknown part of a route or listener may restrict clients. A dropped one admits none.
    return reader.count === 0 ? document : undefined;
  }
  // Only the server reads the other kinds.
  return withObjectSpec(() => document)(document, reader, path);
}

/** Records the unsupported parts in the reader, and returns the fail-closed form. */
type Closer<Document = ResourceDocument> = (
  document: Document,
  reader: DocumentReader,
  path: FieldPath,
) => ResourceDocument | undefined;

/** Drops a document whose spec is not an object, and passes any other to `close`. */
const withObjectSpec =
  (close: Closer<ResourceDocument & { readonly spec: object }>): Closer =>
  (document, reader, path) => {
    if (hasObjectSpec(document)) return close(document, reader, path);
    reader.note(path);
    return undefined;
  };

const hasObjectSpec = (one: ResourceDocument): one is ResourceDocument & { spec: object } =>
  typeof one.spec === "object" && one.spec !== null;

const CLOSERS: Readonly<Record<KindWith<"ifFieldUnsupported", "custom">, Closer>> = {
  AuthorizationPolicy: (document, reader, path) => {
    if (!wouldBeWronglyEnforced(document, path))
      return { ...document, spec: closedAuthorization(document.spec, reader, path) };
    reader.note(path.in("action"));
    return undefined;
  },
  PeerAuthentication: (document, reader, path) => {
    const closed = closedPeerAuthentication(document.spec, reader, path);
    return closed.isUnsure ? asPolicy(document, closed.spec) : { ...document, spec: closed.spec };
  },
  RequestAuthentication: (document, reader, path) => {
    const closed = closedTokens(document.spec, reader, path);
    return closed === undefined ? document : asPolicy(document, closed);
  },
  OIDCAuthentication: (document, reader, path) => {
    reader.readDeep(document.spec, path);
    return reader.count === 0
      ? document
      : asPolicy(document, denyAll(document.spec, new DocumentReader(), path));
  },
  TrafficExtension: closedPlugin,
  WasmPlugin: closedPlugin,
  EnvoyFilter: closedPlugin,
  RateLimit: (document, reader, path) => ({
    ...document,
    spec: closedRateLimit(document.spec, reader, path),
  }),
  BodyLimit: (document, reader, path) =>
    withSpec(document, closedBodyLimit(document.spec, reader, path)),
  ConcurrencyLimit: (document, reader, path) =>
    closedConcurrencyLimit(document.spec, reader, path) ? document : undefined,
  // The resource may exempt pages with secrets, so its closed form compresses nothing.
  Compression: (document, reader, path) => {
    reader.readDeep(document.spec, path);
    const { selector, targetRefs } = denyAll(document.spec, new DocumentReader(), path);
    return withSpec(document, { selector, targetRefs, disabled: true });
  },
  MeshConfig: (document, reader, path) => {
    const closed = closedMeshConfig(document.spec, reader, path);
    return closed === undefined ? asPolicy(document, DENY_ALL) : { ...document, spec: closed };
  },
  Workload: withObjectSpec((document, reader, path) => ({
    ...document,
    spec: closedWorkload(document.spec, reader, path, titleOf(document)),
  })),
  VirtualService: withObjectSpec((document, reader, path) =>
    withSpec(document, closedVirtualService(document.spec, reader, path)),
  ),
  DestinationRule: withObjectSpec((document, reader, path) =>
    withSpec(document, closedDestinationRule(document.spec, reader, path)),
  ),
  ServiceEntry: withObjectSpec((document, reader, path) =>
    withSpec(document, closedServiceEntry(document.spec, reader, path)),
  ),
  Sidecar: withObjectSpec(closedSidecar),
  // A Gateway whose class is dropped would be served. One whose class has a foreign controller is not.
  GatewayClass: (document, reader, path) => {
    reader.read(document.spec, path);
    return { ...document, spec: { controllerName: "ironmesh.dev/unsupported" } };
  },
  BackendTLSPolicy: withObjectSpec((document, reader, path) => {
    reader.read(document.spec, path);
    return reader.count === 0 ? document : { ...document, spec: closedBackendTls(document.spec) };
  }),
};

/**
 * Dropping the policy would make gateways use plaintext. An empty validation names no CA, so no
 * backend is trusted (backend-tls.ts).
 */
const closedBackendTls = (spec: object) => ({
  targetRefs: (spec as { readonly targetRefs?: unknown }).targetRefs,
  validation: {},
});

/** True for an AUDIT policy that the agent would enforce, because it lacks that action. */
function wouldBeWronglyEnforced({ spec }: ResourceDocument, { field }: FieldPath): boolean {
  const isAudit = isMapping(spec) && spec["action"] === "AUDIT";
  return isAudit && field?.fields.get("action")?.values.has("AUDIT") === false;
}

const withSpec = (document: ResourceDocument, spec: unknown): ResourceDocument | undefined =>
  spec === undefined ? undefined : { ...document, spec };

/**
 * Wraps a spec as an AuthorizationPolicy. Its name appears in denials, and cannot collide with a
 * real policy by accident.
 */
const asPolicy = ({ kind, metadata }: ResourceDocument, spec: unknown): ResourceDocument => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name: `${kind.toLowerCase()}.${metadata.name}`, namespace: metadata.namespace },
  spec,
});

const DOCUMENT = ["apiVersion", "kind", "metadata", "spec", "status"];
const METADATA = ["name", "namespace", "labels", "annotations", "creationTimestamp"];

function noteUnknownFields(
  value: object,
  known: readonly string[],
  reader: DocumentReader,
  path?: FieldPath,
): void {
  for (const name of Object.keys(value))
    if (!known.includes(name)) reader.note(path?.in(name) ?? new FieldPath(name, undefined));
}
