// Parses YAML (or JSON) with one or more documents into resources. Reports the problems of every
// document with their file and line.

import type { Problem } from "#agent/base/result.ts";
import type { FieldPath } from "./empty-fields.ts";
import { checkResource } from "./parse-resource.ts";
import { ProblemList } from "./problem-list.ts";
import { refOf, titleOf } from "./resource.ts";
import type { ResourceDocument } from "./schema/document.ts";
import { type InputFile, readYaml, type YamlFinding } from "./yaml/documents.ts";

export interface ReadResources {
  /** The resources without errors, in file order. */
  readonly resources: readonly ResourceDocument[];
  readonly problems: readonly Problem[];
  /** The source locations of each resource's fields, keyed by titleOf. See locateProblem. */
  readonly locations: SourceLocations;
}
export type SourceLocations = ReadonlyMap<string, (path: FieldPath) => string>;

/** Parses user-written YAML. `file` labels the problems: a path, or `stdin`. */
export const readResources = (text: string, file: string): ReadResources =>
  readResourceFiles([{ location: file, text }]);

/** The limits apply to all files together. Reading stops after PROBLEMS_MAX errors. */
export function readResourceFiles(files: readonly InputFile[]): ReadResources {
  const resources: ResourceDocument[] = [];
  const problems = new ProblemList();
  const locations = new Map<string, (path: FieldPath) => string>();
  const refs = new Set<string>();
  const add = (resource: ResourceDocument, at: (path: FieldPath) => string): void => {
    const [ref, title] = [refOf(resource), titleOf(resource)];
    // The second would silently overwrite the first.
    if (refs.has(ref)) {
      const reason = `${title} stands twice`;
      problems.add([{ location: at([]), path: "metadata.name", reason, severity: "error" }]);
    }
    refs.add(ref);
    resources.push(resource);
    locations.set(title, at);
  };
  for (const { number, following, items, findings, locate } of readYaml(files)) {
    const report = (found: readonly Problem[], unlisted = 0): void => {
      const numbered = found.map((one) => withDocumentNumber(one, number));
      problems.add(numbered.sort(byLine), unlisted);
    };
    report(findings.map(problemOf));
    for (const [item, path] of findings.some(isError) ? [] : items) {
      if (problems.skips(1)) continue;
      const at = (inner: FieldPath) => locate([...path, ...inner]);
      const { resource, problems: found, unlisted } = checkResource(item, at);
      report(found, unlisted);
      if (resource !== undefined) add(resource, at);
    }
    if (problems.skips(following)) break;
  }
  return { resources, problems: problems.list, locations };
}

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

const isError = ({ is }: YamlFinding): boolean => is !== "merged_key";

const problemOf = (finding: YamlFinding): Problem => ({
  location: finding.location,
  path: "",
  reason: finding.reason,
  severity: isError(finding) ? "error" : "warning",
});

const withDocumentNumber = (problem: Problem, number: number | undefined): Problem =>
  number === undefined
    ? problem
    : { ...problem, document: [`document ${number}`, problem.document ?? []].flat().join(", ") };

const lineOf = (problem: Problem): number => Number(/:([0-9]+)$/.exec(problem.location ?? "")?.[1]);
const byLine = (a: Problem, b: Problem): number => lineOf(a) - lineOf(b);
