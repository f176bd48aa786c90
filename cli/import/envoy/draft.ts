// Accumulates the result of an import of EnvoyFilters. It accepts only valid resources.
import type { SpecPath } from "#agent/api/extensions/plugin-code.ts";
import { type Kind, kindOf, typeOf } from "#agent/api/kinds.ts";
import { checkResource, pathText } from "#agent/api/parse-resource.ts";
import { canonicalJson, type SpecOfKind, specOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { isMapping, type Mapping, type ResourceDocument } from "#agent/api/schema/document.ts";
import { ORIGIN_LABEL } from "#cli/import/draft.ts";
import type { Advice, Loss } from "#cli/import/losses.ts";
import { type Origin, Patch, Untranslatable } from "./patch.ts";

type Metadata = ResourceDocument["metadata"];
export type Translator = (patch: Patch, draft: Draft) => void;

export const isImported = ({ labels }: Metadata): boolean =>
  labels?.[ORIGIN_LABEL] === "envoyfilter";

export class Draft {
  /** In the order in which Istio applies them. */
  patches: Patch[] = [];
  resources: ResourceDocument[] = [];
  /** Documents that `meshctl apply` skips. */
  readonly kubernetes: Mapping[] = [];
  readonly losses: Loss[] = [];
  /** The mesh's resources. Undefined without `--server`. */
  readonly stored: readonly ResourceDocument[] | undefined;

  constructor(stored: readonly ResourceDocument[] | undefined) {
    this.stored = stored;
  }

  report(subject: Patch | Origin, [effect, reason, hint]: Advice, path: SpecPath = []): void {
    const { location, title } = subject instanceof Patch ? subject.filter : subject;
    const field = subject instanceof Patch && path.length === 0 ? subject.root.path : path;
    this.losses.push({ effect, location, entry: title, path: pathText(field), reason, hint });
  }

  /** Runs a translation. If it fails, none of its resources and notes remain. */
  attempt(translate: () => void): Untranslatable | undefined {
    const resources = [...this.resources];
    const lossCount = this.losses.length;
    try {
      translate();
      return undefined;
    } catch (error) {
      if (!(error instanceof Untranslatable)) throw error;
      this.resources = resources;
      this.losses.length = lossCount;
      return error;
    }
  }

  all<K extends Kind>(kind: K): { metadata: Metadata; spec: SpecOfKind[K] }[] {
    return this.resources
      .filter((resource) => kindOf(resource) === kind)
      .map((resource) => ({ metadata: resource.metadata, spec: specOf(resource, kind) }));
  }

  /** Adds a resource that is named after the patch's EnvoyFilter. */
  add({ filter }: Patch, kind: Kind, spec: Mapping): void {
    const { namespace, document } = filter;
    const siblings = this.all(kind)
      .map(({ metadata }) => metadata)
      .filter((other) => other.namespace === namespace);
    const name = unusedName(`${document.metadata.name}-imported`, siblings);
    const metadata = { name, namespace, labels: { [ORIGIN_LABEL]: "envoyfilter" } };
    this.resources.push(validated({ ...typeOf(kind), metadata, spec }));
  }

  /** Merges the result of `change` into each resource for which it has one. False if there is none. */
  edit<K extends Kind>(
    kind: K,
    change: (spec: SpecOfKind[K], metadata: Metadata) => Mapping | false,
  ): boolean {
    const before = this.resources;
    this.resources = before.map((resource) => {
      const fields = kindOf(resource) === kind && change(specOf(resource, kind), resource.metadata);
      return fields
        ? validated({ ...resource, spec: merged(resource.spec, withoutRepeats(fields)) })
        : resource;
    });
    return this.resources.some((resource, i) => resource !== before[i]);
  }

  #editMeshConfig(patch: Patch, spec: Mapping): void {
    if (this.edit("MeshConfig", () => spec)) return;
    const metadata = { name: "mesh", namespace: ROOT_NAMESPACE };
    this.resources.push(validated({ ...typeOf("MeshConfig"), metadata, spec }));
    if (this.stored === undefined)
      this.report(patch, [
        "todo",
        "the result has a MeshConfig, which replaces that of your mesh",
        "to merge the two, give --server",
      ]);
  }

  /** Adds an entry to `extensionProviders`, and returns the reference to it. */
  addProvider(patch: Patch, provider: Mapping): { name: string } {
    const others = this.all("MeshConfig")[0]?.spec.extensionProviders ?? [];
    const { namespace, document } = patch.filter;
    const wanted = `${namespace}-${document.metadata.name}`;
    const same = others.find(
      ({ name, ...other }) =>
        name.startsWith(wanted) && canonicalJson(other) === canonicalJson(provider),
    );
    if (same) return { name: same.name };
    const name = unusedName(wanted, others);
    this.#editMeshConfig(patch, { extensionProviders: [...others, { name, ...provider }] });
    return { name };
  }
}

export const distinct = <T>(items: readonly T[]): T[] => [
  ...new Map(items.map((item) => [canonicalJson(item), item])).values(),
];

/** A repeated import adds list entries that a stored resource has already. */
const withoutRepeats = (fields: Mapping): Mapping =>
  Object.fromEntries(
    Object.entries(fields).map(([name, value]) => [
      name,
      Array.isArray(value) ? distinct(value) : value,
    ]),
  );

function unusedName(wanted: string, others: readonly { readonly name: string }[]): string {
  const taken = new Set(others.map(({ name }) => name));
  let name = wanted;
  for (let i = 2; taken.has(name); i++) name = `${wanted}-${i}`;
  return name;
}

/** Drops undefined fields. Throws Untranslatable with the errors of `meshctl resource validate`. */
export function validated(document: object): ResourceDocument {
  const { resource, problems } = checkResource(JSON.parse(JSON.stringify(document)));
  if (resource !== undefined) return resource;
  const errors = problems.filter(({ severity }) => severity === "error");
  const reasons = errors.map(({ path, reason }) => `${path} ${reason}`).join("; ");
  throw new Untranslatable(
    `${errors[0]?.document ?? "the document"} would be rejected: ${reasons}`,
    "correct that value in the input",
  );
}

/** Merges mappings deeply. Any other defined value replaces the old one. */
export function merged(base: unknown, changes: Mapping): Mapping {
  const before = isMapping(base) ? base : {};
  const entries = Object.entries(changes).flatMap(([name, change]) => {
    const value = isMapping(change) ? merged(before[name], change) : change;
    return isEmpty(value) ? [] : [[name, value]];
  });
  return { ...before, ...Object.fromEntries(entries) };
}

const isEmpty = (value: unknown): boolean =>
  value === undefined || (isMapping(value) && Object.values(value).every(isEmpty));
