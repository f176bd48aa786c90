// Parses a resource's Kubernetes-style envelope: apiVersion, kind and metadata. Classifies the
// document as a supported kind, a Kubernetes kind to skip, an Istio kind that is not supported yet,
// or unknown.

import {
  apiVersionsOf,
  groupOf,
  isKind,
  KIND_NAMES,
  KINDS,
  type Kind,
  kindOf,
  namespaceFor,
  typeOf,
} from "./kinds.ts";
import { DEFAULT_NAMESPACE } from "./schema/constants.ts";
import type { ResourceDocument } from "./schema/document.ts";
import { isMapping } from "./schema/document.ts";
import { type Finding, missing, readMetadata, unknownField } from "./schema/metadata.ts";
import { suggest } from "./schema/suggest.ts";

export interface Envelope {
  readonly apiVersion: string;
  /** Undefined if there is nothing further to validate. */
  readonly kind: Kind | undefined;
  /** Undefined when it cannot be read. */
  readonly metadata: ResourceDocument["metadata"] | undefined;
  readonly spec: unknown;
  /**
   * Identifies the document in error messages, as far as it can be read: `VirtualService
   * default/reviews`.
   */
  readonly title: string | undefined;
  readonly findings: readonly Finding[];
}

export function envelopeOf(document: unknown): Envelope {
  const findings: Finding[] = [];
  const refuse = (path: readonly string[], reason: string): void => {
    findings.push({ path, reason, severity: "error" });
  };
  const nothing = { apiVersion: "", kind: undefined, metadata: undefined, spec: undefined };
  if (!isMapping(document)) {
    refuse([], "is not a resource: it must be a mapping with apiVersion, kind, metadata and spec");
    return { ...nothing, title: undefined, findings };
  }
  const { metadata, spec } = document;
  const { apiVersion, kind } = currentTypeOf(document);
  if (typeof apiVersion !== "string" || typeof kind !== "string") {
    if (typeof apiVersion !== "string") refuse(["apiVersion"], missing(apiVersion));
    if (typeof kind !== "string") refuse(["kind"], missing(kind));
    return { ...nothing, title: titleOf(kind, metadata), findings };
  }
  const title = titleOf(kind, metadata);
  const known = findKind(apiVersion, kind, findings);
  if (known === undefined) return { ...nothing, apiVersion, title, findings };
  for (const name of Object.keys(document)) {
    // `status` is written by controllers.
    if (["apiVersion", "kind", "metadata", "spec", "status"].includes(name)) continue;
    refuse([name], unknownField(name, ["apiVersion", "kind", "metadata", "spec"]));
  }
  const read = readMetadata(metadata, known, findings);
  const given = known === "Namespace" ? (spec ?? {}) : spec;
  return { apiVersion, kind: known, metadata: read, spec: given, title, findings };
}

/** Maps an experimental kind to its later name, which has the same fields. */
function currentTypeOf({ apiVersion, kind }: { readonly [name: string]: unknown }) {
  return kind === "XListenerSet" && apiVersion === "gateway.networking.x-k8s.io/v1alpha1"
    ? typeOf("ListenerSet")
    : { apiVersion, kind };
}

function titleOf(kind: unknown, metadata: unknown): string | undefined {
  if (typeof kind !== "string") return undefined;
  const { name, namespace } = isMapping(metadata) ? metadata : {};
  if (typeof name !== "string") return kind;
  const implied = isKind(kind) ? namespaceFor(kind, name, DEFAULT_NAMESPACE) : DEFAULT_NAMESPACE;
  return `${kind} ${typeof namespace === "string" ? namespace : implied}/${name}`;
}

/** The kinds of Istio and the Gateway API that are rejected by name, each with its alternative. */
const NOT_YET = new Map([
  ["InboundTrafficPolicy", "write a Compression of ironmesh.dev/v1"],
  ["XBackend", "write a ServiceEntry"],
  ["XBackendTrafficPolicy", "write a DestinationRule"],
  ["XMesh", "write the MeshConfig"],
  ["XTelemetryPolicy", "write a Telemetry"],
]);

function findKind(apiVersion: string, kind: string, findings: Finding[]): Kind | undefined {
  const group = groupOf(apiVersion);
  const refuse = (path: string, reason: string): undefined => {
    findings.push({ path: [path], reason, severity: "error" });
    return undefined;
  };
  const known = kindNamed(apiVersion, kind);
  if (known !== undefined) {
    if (apiVersionsOf(known).includes(apiVersion)) return known;
    const wanted = `must be ${apiVersionsOf(known).join(" or ")}`;
    return refuse("apiVersion", KINDS[known].group === group ? wanted : `${wanted} for a ${kind}`);
  }
  const instead = NOT_YET.get(kind);
  if (instead !== undefined) return refuse("kind", `${kind} is not supported yet: ${instead}`);
  // The other kinds of the core group are Kubernetes' own.
  const ours = KIND_NAMES.filter((name) => group !== "" && KINDS[name].group === group);
  if (ours.length > 0) {
    const names = ours.map((one) => typeOf(one).kind);
    const near = suggest(kind, names);
    return refuse(
      "kind",
      `${kind} is not a kind of ${group}${near === undefined ? "" : `; did you mean \`${near}\`?`}`,
    );
  }
  if (!isKubernetes(group)) return refuse("apiVersion", unknownGroup(apiVersion));
  findings.push({ path: ["kind"], reason: skippedText(apiVersion, kind), severity: "warning" });
  return undefined;
}

function kindNamed(apiVersion: string, kind: string): Kind | undefined {
  const name = kindOf({ apiVersion, kind });
  return isKind(name) && typeOf(name).kind === kind ? name : undefined;
}

const skippedText = (apiVersion: string, kind: string): string =>
  `${apiVersion} ${kind} is a Kubernetes kind and is skipped${kind === "Secret" ? ": import certificates with `meshctl resource secret create -f`" : ""}`;

/** Matches the core group (`v1`), undotted groups such as `apps/v1`, and `*.k8s.io`. */
const isKubernetes = (group: string): boolean =>
  !group.includes(".") || group.endsWith(".k8s.io") || group === "k8s.io";
const unknownGroup = (apiVersion: string): string => {
  const groups = [...new Set(KIND_NAMES.map((name) => KINDS[name].group))].filter(Boolean);
  const near = suggest(groupOf(apiVersion), groups);
  return `${apiVersion} is not known${near === undefined ? `; known are ${groups.join(", ")}` : `; did you mean \`${near}\`?`}`;
};
