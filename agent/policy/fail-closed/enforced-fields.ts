// The kinds and fields that this build can enforce. Agents announce them as their capabilities, and
// closed-form.ts uses them. Kinds come from the table of kinds, and fields from the schemas
// (schema-fields.ts). Every agent loads this file at start, so it imports no schema.
//
// A new field may only narrow its sibling fields, because an older agent drops it from a DENY rule.
// A widening change must be a new value or form of an existing field (ADR 40).
import { SUPPORTED_KINDS } from "../../api/kinds.ts";
import { hashOfText } from "../packed-table.ts";
import { ENFORCED_BY_ALL } from "./baseline.ts";
import { SCHEMA_FIELDS } from "./schema-fields.ts";
import type { FieldForm } from "./value-forms.ts";

/** Capability of honouring the dry-run annotation on policies. It is not a spec field. */
export const DRY_RUN_CAPABILITY = "dry-run";

/** Capability of path templates, announced below a list of paths. */
export const TEMPLATE_CAPABILITY = "{*}";

/** Capability of routing by claims, announced below a match's headers. */
export const ROUTE_CLAIMS_CAPABILITY = "@claims";

/** Capability of presence matches on query parameters, in Istio's older syntax. */
export const PRESENCE_CAPABILITY = "@presence";

/** Capability of namespace lists in `exportTo`. */
export const NAMESPACES_CAPABILITY = "@namespaces";
/** Capability of names other than `mesh` in a VirtualService's `gateways`. */
export const GATEWAYS_CAPABILITY = "@names";

/** Capability of all parts of HTTP route fields that were added after 0.1.0 (closed-routing.ts). */
export const ROUTE_PARTS_CAPABILITY = "@parts";

/** Capability of ServiceEntries without virtual IPs on all ports, and of address blocks. */
export const ORIGINAL_DST_CAPABILITY = "@anywhere";

/** Capabilities that are not fields of a schema. */
const FEATURES: readonly string[] = [
  `AuthorizationPolicy.${DRY_RUN_CAPABILITY}`,
  `AuthorizationPolicy.rules.to.operation.paths.${TEMPLATE_CAPABILITY}`,
  `AuthorizationPolicy.rules.to.operation.notPaths.${TEMPLATE_CAPABILITY}`,
  `RateLimit.limits.to.operation.paths.${TEMPLATE_CAPABILITY}`,
  `RateLimit.limits.to.operation.notPaths.${TEMPLATE_CAPABILITY}`,
  `DestinationRule.exportTo.${NAMESPACES_CAPABILITY}`,
  `ServiceEntry.${ORIGINAL_DST_CAPABILITY}`,
  `VirtualService.exportTo.${NAMESPACES_CAPABILITY}`,
  `VirtualService.gateways.${GATEWAYS_CAPABILITY}`,
  `VirtualService.http.${ROUTE_PARTS_CAPABILITY}`,
  `VirtualService.http.match.headers.${ROUTE_CLAIMS_CAPABILITY}`,
  `VirtualService.http.match.withoutHeaders.${ROUTE_CLAIMS_CAPABILITY}`,
  `VirtualService.http.match.queryParams.${PRESENCE_CAPABILITY}`,
];

/**
 * MeshConfig fields that only report traffic. An agent that does not support them still enforces
 * the security settings beside them.
 */
export const REPORTING_FIELDS = [
  "defaultProviders",
  "accessLogFile",
  "accessLogFormat",
  "accessLogEncoding",
];

/** Maps `KIND.FIELD` to the form of its value, or to its allowed values. */
export const FIELDS: ReadonlyMap<string, FieldForm> = new Map([
  ...Object.entries(SCHEMA_FIELDS).flatMap(([parent, fields]) =>
    Object.entries(fields).map(([name, form]) => [`${parent}.${name}`, form] as const),
  ),
  ...FEATURES.map((path) => [path, "boolean"] as const),
]);

const BASELINE: ReadonlySet<string> = new Set(ENFORCED_BY_ALL);
const KINDS_SINCE = SUPPORTED_KINDS.filter((kind) => !BASELINE.has(kind));
/** `KIND.FIELD`, or `KIND.FIELD=WORD` for each allowed value. */
const FIELDS_SINCE = [...FIELDS]
  .flatMap(([path, form]) =>
    typeof form === "string" ? path : form.map((word) => `${path}=${word}`),
  )
  .filter((field) => !BASELINE.has(field));

/** Kinds and fields that this build enforces beyond the baseline. */
export const ENFORCED_SINCE: readonly string[] = [...KINDS_SINCE, ...FIELDS_SINCE];

/** A set's name is a hash of its fields, so a new field can never be credited to an older agent. */
const OWN_SET = `fields@${(hashOfText(FIELDS_SINCE.toSorted().join()) >>> 0).toString(16)}`;

/**
 * Field sets that are announced as one entry, because a hello holds at most 256. An unknown set
 * counts as no fields. After a release, add that release's set here under its name.
 */
export const FIELD_SETS: ReadonlyMap<string, readonly string[]> = new Map([
  [OWN_SET, FIELDS_SINCE],
]);

/** The capabilities that this build announces in its hello. */
export const ANNOUNCED: readonly string[] = [...ENFORCED_BY_ALL, ...KINDS_SINCE, OWN_SET];
