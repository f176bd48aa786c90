// The kinds and fields that this build can enforce. Agents announce them as their capabilities, and
// closed-form.ts uses them. Kinds come from the table of kinds, and fields from the schemas
// (schema-fields.ts). Every agent loads this file at start, so it imports no schema.
//
// A new field may only narrow its sibling fields, because an older agent drops it from a DENY rule.
// A widening change must be a new value or form of an existing field (ADR 40).

import { SUPPORTED_KINDS } from "#agent/api/kinds.ts";
import { isNewField, NEW_FIELDS } from "#agent/api/new-fields.ts";
import { LARGE_MESHES } from "#agent/api/session/deltas.ts";
import { hashOfText } from "#agent/policy/packed-table.ts";
import { SCHEMA_FIELDS } from "./schema-fields.ts";
import type { FieldForm } from "./value-forms.ts";

/**
 * MeshConfig fields that only report or tune traffic. An agent that does not support them still
 * enforces the security settings beside them.
 */
export const REPORTING_FIELDS = [
  "defaultProviders",
  "accessLogFile",
  "accessLogFormat",
  "accessLogEncoding",
  "audit",
  "staging", // only servers read it
  "tcpKeepalive",
  "pluginLimits",
  "defaultImageRegistry", // only servers read it
];

/** Maps `KIND.FIELD` to the form of its value, or to its allowed values. */
export const FIELDS: ReadonlyMap<string, FieldForm> = new Map(
  Object.entries(SCHEMA_FIELDS).flatMap(([parent, fields]) =>
    Object.entries(fields).map(([name, form]) => [`${parent}.${name}`, form] as const),
  ),
);

/** `KIND.FIELD`, or `KIND.FIELD=WORD` for each allowed value. */
const OWN_FIELDS = [...FIELDS].flatMap(([path, form]) =>
  typeof form === "string" ? path : form.map((word) => `${path}=${word}`),
);

/** Every kind and field that this build enforces. */
export const ENFORCED: readonly string[] = [...SUPPORTED_KINDS, ...OWN_FIELDS];

export const FIELD_SET_PREFIX = "fields@";

/** A set's name is a hash of its fields, so a new field can never be credited to an older agent. */
const nameOfSet = (fields: readonly string[]): string =>
  `${FIELD_SET_PREFIX}${(hashOfText(fields.toSorted().join()) >>> 0).toString(16)}`;

/** Announced paths do not name the keys of a map. */
const NEW_PATHS = NEW_FIELDS.map((entry) => entry.replaceAll(".*", ""));
const PREVIOUS_FIELDS = OWN_FIELDS.filter((field) => !isNewField(field, NEW_PATHS));

/** It also covers the new fields inside a value that is announced as a whole. */
export const OWN_FIELD_SET = nameOfSet([...OWN_FIELDS, ...NEW_FIELDS]);
/** The name under which the previous release's agents and servers know their own fields. */
export const PREVIOUS_FIELD_SET = nameOfSet(PREVIOUS_FIELDS);

/** Field sets that are announced as one entry, to keep the hello small. */
export const FIELD_SETS: ReadonlyMap<string, readonly string[]> = new Map([
  [PREVIOUS_FIELD_SET, PREVIOUS_FIELDS],
  [OWN_FIELD_SET, OWN_FIELDS],
]);

/** The capabilities in this build's hello. A server of the previous release knows one of the sets. */
export const ANNOUNCED: readonly string[] = [
  ...SUPPORTED_KINDS,
  ...FIELD_SETS.keys(),
  LARGE_MESHES,
];
