// Parses YAML (or JSON) with one or more documents into resources. Reports every problem of every
// document with its file and line.

import { type Document, isMap, isNode, isScalar, isSeq, LineCounter, type Node } from "yaml";
import { messageOf } from "#agent/base/errors.ts";
import type { Problem } from "#agent/base/result.ts";
import type { FieldPath } from "./empty-fields.ts";
import { parseKubernetesYaml, valueOfDocument } from "./kubernetes-yaml.ts";
import { checkResource } from "./parse-resource.ts";
import { refOf, titleOf } from "./resource.ts";
import type { ResourceDocument } from "./schema/document.ts";

export const TEXT_LENGTH_MAX = 16 * 1024 * 1024;
export const DOCUMENTS_MAX = 20_000;

export interface ReadResources {
  /** The resources without errors, in file order. */
  readonly resources: readonly ResourceDocument[];
  readonly problems: readonly Problem[];
  /** The source locations of each resource's fields, keyed by titleOf. See locateProblem. */
  readonly locations: SourceLocations;
}
export type SourceLocations = ReadonlyMap<string, (path: FieldPath) => string>;

/** Parses user-written YAML. `file` labels the problems: a path, or `stdin`. */
export function readResources(text: string, file: string): ReadResources {
  const refused = (reason: string, line = 1): ReadResources => ({
    resources: [],
    problems: [{ location: `${file}:${line}`, path: "", reason, severity: "error" }],
    locations: new Map(),
  });
  if (text.length > TEXT_LENGTH_MAX)
    return refused(`is too large: more than ${TEXT_LENGTH_MAX} characters`);
  const lines = new LineCounter();
  const documents = parseKubernetesYaml(text, lines);
  if (documents.length > DOCUMENTS_MAX) return refused(`has more than ${DOCUMENTS_MAX} documents`);

  const resources: ResourceDocument[] = [];
  const problems: Problem[] = [];
  const locations = new Map<string, (path: FieldPath) => string>();
  documents.forEach((document, i) => {
    const locationOf = (offset: number): string => `${file}:${lines.linePos(offset).line}`;
    const read = readDocument(document, locationOf);
    resources.push(...read.resources);
    problems.push(...read.problems.map((p) => withDocumentNumber(p, i)).sort(byLine));
    for (const [title, at] of read.locations) locations.set(title, at);
  });
  problems.push(...findDuplicates(resources, file));
  return { resources, problems, locations };
}

const NOTHING: ReadResources = { resources: [], problems: [], locations: new Map() };

/**
 * Adds the file and line to a problem that the server found in these resources. Returns other
 * problems unchanged.
 */
export function locateProblem(problem: Problem, locations: SourceLocations): Problem {
  const at = problem.location === undefined ? locations.get(problem.document ?? "") : undefined;
  return at === undefined ? problem : { ...problem, location: at(pathOfText(problem.path)) };
}

/** The inverse of pathText. */
const pathOfText = (text: string): FieldPath =>
  [...text.matchAll(/\[([0-9]+)\]|\["([^"]*)"\]|([^.[\]]+)/g)].map(([, index, key, name]) =>
    index === undefined ? (key ?? name ?? "") : Number(index),
  );

function readDocument(document: Document, locationOf: (offset: number) => string): ReadResources {
  const broken = (offset: number, reason: string): Problem => ({
    location: locationOf(offset),
    path: "",
    reason,
    severity: "error",
  });
  if (document.errors.length > 0) {
    const problems = document.errors.map((e) => broken(e.pos[0], `is not YAML: ${e.message}`));
    return { ...NOTHING, problems };
  }
  const { contents } = document;
  if (contents === null) return NOTHING;
  let value: unknown;
  const warnings: Problem[] = [];
  try {
    value = valueOfDocument(document, (offset, key) => {
      const reason = `has a \`<<\` that overrides the earlier key ${JSON.stringify(key)}, as in Kubernetes: write \`<<\` first to keep that value`;
      warnings.push({ ...broken(offset, reason), severity: "warning" });
    });
  } catch (error) {
    const reason = messageOf(error);
    return { ...NOTHING, problems: [broken(contents.range?.[0] ?? 0, reason)] };
  }
  if (value === null) return NOTHING;
  const checked = itemsOf(value).map(([item, path]) => {
    const at = (inner: FieldPath) => locationOf(offsetOf(contents, [...path, ...inner]));
    return { ...checkResource(item, at), at };
  });
  const accepted = checked.flatMap(({ resource, at }) =>
    resource === undefined ? [] : [{ resource, at }],
  );
  return {
    resources: accepted.map(({ resource }) => resource),
    problems: [...warnings, ...checked.flatMap(({ problems }) => problems)],
    locations: new Map(accepted.map(({ resource, at }) => [titleOf(resource), at])),
  };
}

/**
 * Unwraps a `v1 List`, as printed by `kubectl get -o yaml` and `meshctl get -o json`, or a typed
 * list such as `VirtualServiceList`.
 */
export function itemsOf(value: unknown): (readonly [item: unknown, path: FieldPath])[] {
  if (typeof value === "object" && value !== null && "kind" in value && "items" in value) {
    const { kind, items } = value;
    if (typeof kind === "string" && kind.endsWith("List") && Array.isArray(items))
      return items.map((item: unknown, i) => [item, ["items", i]]);
  }
  return [[value, []]];
}

const withDocumentNumber = (problem: Problem, index: number): Problem => ({
  ...problem,
  document: `document ${index + 1}${problem.document === undefined ? "" : `, ${problem.document}`}`,
});

const lineOf = (problem: Problem): number => Number(/:([0-9]+)$/.exec(problem.location ?? "")?.[1]);
const byLine = (a: Problem, b: Problem): number => lineOf(a) - lineOf(b);

/** The offset of the deepest existing part of a path: a mapping key or a list item. */
function offsetOf(contents: Node, path: FieldPath): number {
  let node: unknown = contents;
  let offset = contents.range?.[0] ?? 0;
  for (const part of path) {
    const found = childOf(node, part);
    if (found === undefined) break;
    offset = found.offset ?? offset;
    node = found.node;
  }
  return offset;
}

function childOf(
  parent: unknown,
  part: PropertyKey,
): { node: unknown; offset: number | undefined } | undefined {
  if (isMap(parent)) {
    const pair = parent.items.find((p) => isScalar(p.key) && String(p.key.value) === String(part));
    return pair && isScalar(pair.key)
      ? { node: pair.value, offset: pair.key.range?.[0] }
      : undefined;
  }
  if (!isSeq(parent)) return undefined;
  const item: unknown = parent.items[Number(part)];
  return isNode(item) ? { node: item, offset: item.range?.[0] } : undefined;
}

/** Reports duplicate resources, because the second would silently overwrite the first. */
export function findDuplicates(resources: readonly ResourceDocument[], file: string): Problem[] {
  const seen = new Set<string>();
  return resources.flatMap((resource): Problem[] => {
    const ref = refOf(resource);
    if (!seen.has(ref)) {
      seen.add(ref);
      return [];
    }
    const reason = `${resource.kind} ${resource.metadata.namespace}/${resource.metadata.name} stands twice`;
    return [{ location: file, path: "metadata.name", reason, severity: "error" }];
  });
}
