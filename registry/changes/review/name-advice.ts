// Adds "did you mean" to the compiler's and the catalog's warnings about names that do not exist. The
// compiler cannot, because it may see only a slice of the mesh.

import { specOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { suggest } from "#agent/api/schema/suggest.ts";
import type { Problem } from "#agent/base/result.ts";
import type { Candidate } from "#registry/changes/compile-hosts.ts";
import { hostsIn } from "#registry/changes/rule-references.ts";
import { documentsOf, resolverOf, withTitles } from "#registry/model/document-index.ts";

/** Each suggestion reads all services. */
const SUGGESTIONS_MAX = 8;
const NAME_PATH =
  /\.(host|hosts\[\d+\]|subset|(backendRef|parentRef|provider|delegate)s?(\[\d+\])?\.name)$/;

export function withNameAdvice(problems: readonly Problem[], candidate: Candidate): Problem[] {
  let left = SUGGESTIONS_MAX;
  return problems.map((problem) => {
    if (!NAME_PATH.test(problem.path) || problem.reason.endsWith("?") || left-- <= 0)
      return problem;
    const titles = new Set([problem.document ?? ""]);
    const [document] = withTitles(documentsOf(candidate.state.resources), titles);
    const meant = document && meantAt(document, problem.path, candidate);
    return meant
      ? { ...problem, reason: `${problem.reason}: did you mean \`${meant}\`?` }
      : problem;
  });
}

function meantAt(
  document: ResourceDocument,
  path: string,
  candidate: Candidate,
): string | undefined {
  const names = plainNamesFor(document, path, candidate);
  if (names === undefined) return meantService(document, path, candidate);
  const written = textAt(document, path);
  return names.includes(written) ? undefined : suggest(written, names);
}

/** The valid values of a field. Undefined: it names a service or a subset. */
function plainNamesFor(document: ResourceDocument, path: string, { state }: Candidate) {
  const ofKind = (kind: string) =>
    state.resources.flatMap((stored) => (stored.document.kind === kind ? stored.document : []));
  if (document.kind === "Workload") return state.hosts.map(({ name }) => name);
  if (path.includes(".provider"))
    return ofKind("MeshConfig")
      .flatMap((config) => specOf(config, "MeshConfig").extensionProviders ?? [])
      .map(({ name }) => name);
  if (!/\.(parentRef|delegate)/.test(path)) return undefined;
  const kind = path.includes(".delegate")
    ? "VirtualService"
    : textAt(document, path.replace(/name$/, "kind")) || "Gateway";
  return kind === "Service" ? undefined : ofKind(kind).map(({ metadata }) => metadata.name);
}

function meantService(
  document: ResourceDocument,
  path: string,
  { catalog, publication: { resources } }: Candidate,
): string | undefined {
  const resolver = resolverOf(catalog.services);
  const resolved = (one: ResourceDocument) =>
    hostsIn(one).map((host) => resolver.resolve(host, one.metadata.namespace));
  const host = resolver.resolve(
    textAt(document, path.replace(/subset$/, "host")),
    document.metadata.namespace,
  );
  const isSubset = path.endsWith("subset");
  const written = isSubset ? textAt(document, path) : host;
  const known = isSubset
    ? resources
        .filter((one) => one.kind === "DestinationRule" && resolved(one).includes(host))
        .flatMap((one) => specOf(one, "DestinationRule").subsets?.map(({ name }) => name) ?? [])
    : [
        ...catalog.services.map((one) => one.host),
        ...resources.filter(({ kind }) => kind === "ServiceEntry").flatMap(hostsIn),
      ];
  return known.includes(written) || written.includes("*") ? undefined : suggestName(written, known);
}

function textAt(document: ResourceDocument, path: string): string {
  let value: unknown = document;
  for (const key of path.match(/\w+/g) ?? [])
    value = (value as Record<string, unknown> | undefined)?.[key];
  return typeof value === "string" ? value : "";
}

/**
 * Like suggest(), for names with parts, such as `default/shop`. Each part must be close, or a long
 * namespace would make all its short names look alike.
 */
export function suggestName(name: string, known: readonly string[]): string | undefined {
  const parts = name.split(/[./]/);
  const isClose = (part: string, i: number): boolean =>
    suggest(parts[i] ?? "", [part]) !== undefined;
  return suggest(
    name,
    known.filter((one) => one.split(/[./]/).every(isClose)),
  );
}
