// Validates a resource's metadata. Names must fit DNS and the mesh protocol, labels must be usable
// in selectors, and unknown fields are rejected.

import { MODULE_DIGESTS } from "#agent/api/extensions/module-source.ts";
import { KINDS, type Kind, namespaceFor } from "#agent/api/kinds.ts";
import { APPLY_SET } from "#agent/api/operator/apply-set.ts";
import { REGISTRY_SOURCE } from "#agent/api/operator/discovered.ts";
import { EXPIRES, parseExpiry } from "#agent/api/security/user-principals.ts";
import type { Problem } from "#agent/base/result.ts";
import { CLOSED_ANNOTATION, LOCATIONS_ANNOTATION } from "#agent/contracts/hosts/task-mark.ts";
import { DEFAULT_NAMESPACE, MESH_CONFIG_NAME, ROOT_NAMESPACE } from "./constants.ts";
import type { ResourceDocument } from "./document.ts";
import { isMapping, type Mapping } from "./document.ts";
import { DECLARING_KINDS, EXPECTED_STATUSES, parseStatuses } from "./expected-statuses.ts";
import { DRY_RUN, isDryRunText } from "./policy-values.ts";
import { suggest } from "./suggest.ts";
import { TRACE_URL, traceUrlProblem } from "./trace-url.ts";

export interface Finding {
  readonly path: readonly (string | number)[];
  readonly reason: string;
  readonly severity: Problem["severity"];
}

export const missing = (value: unknown): string =>
  value === undefined ? "is missing" : "must be text";
export const unknownField = (name: string, known: readonly string[]): string => {
  const near = suggest(name, known);
  if (near !== undefined) return `is not a field here; did you mean \`${near}\`?`;
  return `is not a field here; known are ${known.join(", ")}`;
};

const METADATA = ["name", "namespace", "labels", "annotations"];
/**
 * Kubernetes bookkeeping fields, as printed by `kubectl get -o yaml`. They do not affect traffic.
 * `meshctl get -o yaml` also prints the first one.
 */
export const BOOKKEEPING_FIELDS = [
  "creationTimestamp",
  "uid",
  "resourceVersion",
  "generation",
  "managedFields",
  "selfLink",
  "generateName",
  "deletionGracePeriodSeconds",
];
/** These have an effect in Kubernetes and none here. */
const WITHOUT_EFFECT: ReadonlyMap<string, string> = new Map([
  ["ownerReferences", "is not used: the resource stays when its owner is deleted"],
  ["finalizers", "is not used: nothing delays the resource's deletion here"],
  ["deletionTimestamp", "is not used: Kubernetes is deleting the resource, and it stays here"],
]);
/** This annotation holds a copy of the whole resource. */
const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";

/**
 * RFC 1123 subdomain. A Workload's name must be a single label, because the mesh protocol puts it
 * in the SNI.
 */
const SUBDOMAIN = /^[a-z0-9](?:[-a-z0-9]*[a-z0-9])?(?:\.[a-z0-9](?:[-a-z0-9]*[a-z0-9])?)*$/;
const LABEL = /^[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?$/;
const LABEL_VALUE = /^(?:[a-z0-9](?:[-a-z0-9_.]{0,61}[a-z0-9])?)?$/i;
const AS_LABEL = "must be a DNS label: at most 63 of a-z, 0-9 and -, not first or last";

type Refuse = (path: readonly string[], reason: string) => void;

/** Appends problems to `findings`. Returns undefined if the name or namespace cannot be read. */
export function readMetadata(
  metadata: unknown,
  kind: Kind,
  findings: Finding[],
): ResourceDocument["metadata"] | undefined {
  const refuse: Refuse = (path, reason) => {
    findings.push({ path: ["metadata", ...path], reason, severity: "error" });
  };
  if (!isMapping(metadata)) {
    refuse([], metadata === undefined ? "is missing" : "must be a mapping");
    return undefined;
  }
  checkFields(metadata, refuse, findings);
  const { name } = metadata;
  const implied =
    typeof name === "string" ? namespaceFor(kind, name, DEFAULT_NAMESPACE) : DEFAULT_NAMESPACE;
  const { namespace = implied } = metadata;
  checkNames(kind, name, namespace, refuse);
  const labels = readTexts(metadata, "labels", refuse);
  const annotations = readTexts(metadata, "annotations", refuse);
  checkAnnotationNames(annotations, refuse);
  if (annotations?.[DRY_RUN] !== undefined) checkDryRun(kind, annotations[DRY_RUN], findings);
  if (annotations?.[EXPIRES] !== undefined) checkExpiry(kind, annotations[EXPIRES], refuse);
  checkStatuses(kind, annotations?.[EXPECTED_STATUSES], refuse);
  if (annotations?.[TRACE_URL] !== undefined) {
    const problem =
      kind === "MeshConfig" ? traceUrlProblem(annotations[TRACE_URL]) : "belongs in the MeshConfig";
    if (problem !== undefined) refuse(["annotations", TRACE_URL], problem);
  }
  if (typeof name !== "string" || typeof namespace !== "string") return undefined;
  return {
    name,
    namespace,
    ...(labels === undefined ? {} : { labels }),
    ...(annotations === undefined ? {} : { annotations }),
  };
}

const OWN_ANNOTATIONS = [EXPECTED_STATUSES, EXPIRES, TRACE_URL];
/** The server writes these, and they return in the output of `meshctl get` or of a restore. */
const SERVER_ANNOTATIONS = [
  APPLY_SET,
  MODULE_DIGESTS,
  LOCATIONS_ANNOTATION,
  CLOSED_ANNOTATION,
  "ironmesh.dev/closed-for",
  "ironmesh.dev/selects-more",
];
const ANNOTATIONS = [...OWN_ANNOTATIONS, ...SERVER_ANNOTATIONS];

function checkAnnotationNames(annotations: Mapping | undefined, refuse: Refuse): void {
  for (const key of Object.keys(annotations ?? {})) {
    if (!/(?:^|\.)ironmesh\.dev\//i.test(key) || ANNOTATIONS.includes(key)) continue;
    const near = suggest(key, ANNOTATIONS);
    const advice = near ? `did you mean \`${near}\`?` : `known are ${OWN_ANNOTATIONS.join(", ")}`;
    refuse(["annotations", key], `is an unknown annotation; ${advice}`);
  }
}

function checkStatuses(kind: Kind, text: string | undefined, refuse: Refuse): void {
  if (text === undefined) return;
  const path = ["annotations", EXPECTED_STATUSES];
  if (!DECLARING_KINDS.includes(kind))
    refuse(path, "belongs in the Workload, TaskWorkload or ServiceEntry that declares the service");
  else if (parseStatuses(text) === undefined)
    refuse(path, 'must list statuses from 400 to 599, such as "404, 503"');
}

function checkExpiry(kind: Kind, text: string, refuse: Refuse): void {
  const path = ["annotations", EXPIRES];
  if (kind !== "AuthorizationPolicy") refuse(path, "is only for an AuthorizationPolicy");
  else if (parseExpiry(text) === undefined)
    refuse(path, 'must be a time with a zone, such as "2030-01-31T18:00:00Z"');
}

function checkDryRun(kind: Kind, text: string, findings: Finding[]): void {
  const path = ["metadata", "annotations", DRY_RUN];
  if (kind !== "AuthorizationPolicy") {
    const reason =
      "is not used: only an AuthorizationPolicy supports dry runs, so this resource is enforced";
    findings.push({ path, reason, severity: "warning" });
  } else if (!isDryRunText(text))
    findings.push({ path, reason: 'must be "true" or "false"', severity: "error" });
}

function checkFields(metadata: Mapping, refuse: Refuse, findings: Finding[]): void {
  for (const name of Object.keys(metadata)) {
    const unused = WITHOUT_EFFECT.get(name);
    if (METADATA.includes(name) || BOOKKEEPING_FIELDS.includes(name)) continue;
    if (unused === undefined) refuse([name], unknownField(name, METADATA));
    else findings.push({ path: ["metadata", name], reason: unused, severity: "warning" });
  }
}

function checkNames(kind: Kind, name: unknown, namespace: unknown, refuse: Refuse): void {
  const isOneLabel = KINDS[kind].appliesTo === "endpoints" || kind === "KubernetesCluster";
  if (typeof name !== "string") refuse(["name"], missing(name));
  else if (isOneLabel && !LABEL.test(name)) refuse(["name"], AS_LABEL);
  else if (name.length > 253 || !SUBDOMAIN.test(name))
    refuse(["name"], "must be a DNS name in lower case: a-z, 0-9, - and .");
  if (typeof namespace !== "string") refuse(["namespace"], missing(namespace));
  else if (!LABEL.test(namespace)) refuse(["namespace"], AS_LABEL);
  if (kind === "Namespace" && typeof name === "string" && namespace !== name)
    refuse(["namespace"], "must be the Namespace's own name: leave it out");
  if (KINDS[kind].appliesTo === "mesh") checkMeshWideNames(kind, name, namespace, refuse);
}

function checkMeshWideNames(kind: Kind, name: unknown, namespace: unknown, refuse: Refuse): void {
  const ofMesh =
    kind === "MeshConfig" ? "the mesh has one MeshConfig" : "it applies to the whole mesh";
  if (kind === "KubernetesCluster" && name === REGISTRY_SOURCE)
    refuse(["name"], "is reserved for the Consul of `--registry consul`: choose another");
  if (kind === "MeshConfig" && name !== MESH_CONFIG_NAME)
    refuse(["name"], `must be ${MESH_CONFIG_NAME}: ${ofMesh}`);
  if (namespace !== ROOT_NAMESPACE) refuse(["namespace"], `must be ${ROOT_NAMESPACE}: ${ofMesh}`);
}

/**
 * Label values select endpoints, so they must be strings of bounded length. In YAML, an unquoted
 * `version: 1` is a number.
 */
function readTexts(
  metadata: Mapping,
  field: "labels" | "annotations",
  refuse: Refuse,
): Record<string, string> | undefined {
  const value = metadata[field];
  if (value === undefined || value === null) return undefined;
  if (!isMapping(value)) {
    refuse([field], "must be a mapping");
    return undefined;
  }
  const texts: [string, string][] = [];
  for (const [name, text] of Object.entries(value)) {
    if (typeof text !== "string") refuse([field, name], "must be text: put the value in quotes");
    else if (field === "labels" && !LABEL_VALUE.test(text))
      refuse([field, name], "must be at most 63 letters, digits, -, _ and .");
    else if (name !== LAST_APPLIED) texts.push([name, text]);
  }
  return Object.fromEntries(texts);
}
