// Finds the names in fields that have `refersTo`. The compiler resolves the other references, such as
// the destinations and parents of routes, and warns about them itself.

import { caCredentialOf } from "#agent/base/net/tls-settings.ts";
import { kindOf } from "./kinds.ts";
import { REFERENCE_FIELDS } from "./reference-fields.ts";
import { titleOf } from "./resource.ts";
import type { ResourceDocument } from "./schema/document.ts";
import type { ReferenceType } from "./schema/refers-to.ts";

export interface Reference {
  readonly type: ReferenceType;
  readonly path: string;
  /** A label is `KEY=VALUE`. */
  readonly name: string;
}

/** By the key of a condition. */
const CONDITIONS: Readonly<Record<string, ReferenceType>> = {
  "source.principal": "principal",
  "source.serviceAccount": "account",
  "source.namespace": "namespace",
  "destination.port": "workloadPort",
};

const KINDS_WITH_REFERENCES = new Set(
  Object.keys(REFERENCE_FIELDS).map((key) => key.split(".")[0]),
);

export function referencesIn(document: ResourceDocument): Reference[] {
  const kind = kindOf(document);
  return KINDS_WITH_REFERENCES.has(kind) ? referencesAt(document.spec, "spec", kind) : [];
}

/** `field` is `path` as a key of REFERENCE_FIELDS. */
function referencesAt(value: unknown, path: string, field: string): Reference[] {
  const type = REFERENCE_FIELDS[field];
  if (type !== undefined && type !== "condition" && type !== "trafficSelector")
    return namesAt(value, path, type);
  if (Array.isArray(value))
    return value.flatMap((item, i) => referencesAt(item, `${path}[${i}]`, field));
  if (typeof value !== "object" || value === null) return [];
  if (type === "condition") return inCondition(value as { readonly key: string }, path);
  if (type === "trafficSelector") return inTrafficSelector(value, path);
  return Object.entries(value).flatMap(([key, inner]) =>
    referencesAt(inner, `${path}.${key}`, `${field}.${key}`),
  );
}

/** The ports of the other modes may belong to any service. */
function inTrafficSelector(
  { mode, ports = [] }: { readonly mode?: string; readonly ports?: readonly { number: number }[] },
  path: string,
): Reference[] {
  if (mode !== "SERVER") return [];
  return ports.flatMap(({ number }, i) =>
    namesAt(number, `${path}.ports[${i}].number`, "workloadPort"),
  );
}

function namesAt(value: unknown, path: string, type: ReferenceType): Reference[] {
  if (value === undefined || value === null) return [];
  if (Array.isArray(value)) return value.flatMap((item, i) => namesAt(item, `${path}[${i}]`, type));
  if (typeof value === "object")
    return Object.entries(value).map(([key, inner]) => ({
      type,
      path,
      name: type === "workloadPort" ? key : `${key}=${inner}`,
    }));
  if (type !== "service") return [{ type, path, name: String(value) }];
  const [namespace = "", host = ""] = String(value).split("/");
  return [
    { type: "namespace", path, name: namespace.replace(/^~(?=.)/, "") },
    { type, path, name: host },
  ];
}

function inCondition({ key, ...lists }: { readonly key: string }, path: string): Reference[] {
  const type = CONDITIONS[key];
  if (type === undefined) return [];
  return Object.entries(lists).flatMap(([name, values]) =>
    namesAt(values, `${path}.${name}`, type),
  );
}

/** The fields that need a secret, each as `KIND NAMESPACE/NAME: PATH`. */
export const usersOfSecret = (secret: string, documents: readonly ResourceDocument[]): string[] =>
  documents.flatMap((document) =>
    referencesIn(document)
      .filter(({ type }) => type === "secret" || type === "caSecret")
      .filter(({ name }) => name === secret || caCredentialOf(name) === secret)
      .map(({ path }) => `${titleOf(document)}: ${path}`),
  );
