// Flattens a JSON Schema into facts. Descriptions and the names of types leave no trace, so that
// only a change of the data changes the record.
import { below, entry, type Fact, field } from "../record/facts.ts";

export interface Schema {
  readonly [keyword: string]: unknown;
  readonly type?: string | readonly string[];
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly required?: readonly string[];
  readonly additionalProperties?: Schema | boolean;
  readonly items?: Schema | boolean;
  readonly prefixItems?: readonly Schema[];
  readonly anyOf?: readonly Schema[];
  readonly oneOf?: readonly Schema[];
  readonly allOf?: readonly Schema[];
  readonly enum?: readonly unknown[];
  readonly $ref?: string;
}

const BOUNDS = [
  ...["minimum", "exclusiveMinimum", "maximum", "exclusiveMaximum"],
  ...["minLength", "maxLength", "pattern", "minItems", "maxItems"],
];
const DISCRIMINATORS = ["type", "is", "name", "kind"];

export function schemaFacts(root: Schema): Fact[] {
  const resolve = (schema: Schema): Schema => {
    if (schema.$ref === undefined) return schema;
    const keys = schema.$ref.split("/").slice(1);
    return resolve(keys.reduce((parent, key) => parent[key] as Schema, root));
  };
  const alternativesOf = (schema: Schema): Schema[] => {
    const target = resolve(schema);
    return (target.anyOf ?? target.oneOf ?? target.allOf)?.flatMap(alternativesOf) ?? [target];
  };

  function visit(schemas: readonly Schema[], ancestors: readonly Schema[]): Fact[] {
    const all = [...new Set(schemas.flatMap(alternativesOf))];
    const fresh = all.filter((one) => !ancestors.includes(one));
    const inner = (parts: readonly Schema[]) =>
      visit(parts, [...ancestors, ...fresh.filter(isContainer)]);
    const objects = fresh.filter(({ properties = {} }) => Object.keys(properties).length > 0);
    const defaults = [...schemas, ...fresh].filter((one) => "default" in one);
    return [
      ...(fresh.length < all.length ? [["", "recursive"] as const] : []),
      ...defaults.map((one): Fact => ["", `default ${JSON.stringify(one["default"])}`]),
      ...fresh.flatMap((one) => (objects.includes(one) ? [] : ownFacts(one))),
      ...fresh.flatMap((one) => elementFacts(one, inner)),
      ...objectFacts(objects, inner),
    ];
  }
  return visit([root], []);
}

type Visit = (schemas: readonly Schema[]) => Fact[];

const isSchema = (value: Schema | boolean | undefined): value is Schema =>
  typeof value === "object";
const isContainer = ({ type }: Schema): boolean => type === "object" || type === "array";
const isAny = (schema: Schema): boolean => Object.keys(schema).length === 0;
const valuesOf = (schema: Schema | undefined): readonly unknown[] | undefined =>
  schema !== undefined && "const" in schema ? [schema["const"]] : schema?.enum;

function ownFacts(schema: Schema): Fact[] {
  const values = valuesOf(schema);
  if (values !== undefined) return values.map((value) => ["", JSON.stringify(value)]);
  const bounds = BOUNDS.filter(
    (name) => name in schema && Math.abs(Number(schema[name])) !== Number.MAX_SAFE_INTEGER,
  ).map((name) => ` ${name}=${schema[name]}`);
  const hasElements = [schema.items, schema.prefixItems?.[0], schema.additionalProperties];
  if (bounds.length === 0 && hasElements.some((one) => isSchema(one) && !isAny(one))) return [];
  return [schema.type ?? "any"].flat().map((type) => ["", type + bounds.join("")]);
}

function elementFacts({ items, prefixItems = [], additionalProperties }: Schema, visit: Visit) {
  // A resource's schema admits any further field, in order to report it with a better message.
  const isMap = isSchema(additionalProperties) && !isAny(additionalProperties);
  return [
    ...prefixItems.flatMap((item, at) => below(`[${at}]`, visit([item]))),
    ...(isSchema(items) ? below("[]", visit([items])) : []),
    ...(isMap ? below("{}", visit([additionalProperties])) : []),
  ];
}

/** Separates the variants of a tagged union by their tag, and merges those of any other union. */
function objectFacts(
  objects: readonly Schema[],
  visit: Visit,
  tags: readonly string[] = [],
): Fact[] {
  const names = [...new Set(objects.flatMap(({ properties = {} }) => Object.keys(properties)))];
  const isRequired = (name: string) => objects.every(({ required }) => required?.includes(name));
  const tagsIn = (object: Schema, name: string) => valuesOf(object.properties?.[name]) ?? [];
  const tag = [...DISCRIMINATORS, ...names.toSorted()].find(
    (name) =>
      !tags.includes(name) &&
      isRequired(name) &&
      objects.every((object) => tagsIn(object, name).length > 0) &&
      new Set(objects.map((object) => tagsIn(object, name).join())).size > 1,
  );
  if (tag !== undefined)
    return [...new Set(objects.flatMap((object) => tagsIn(object, tag)))].flatMap((value) => {
      const variants = objects.filter((object) => tagsIn(object, tag).includes(value));
      const facts = objectFacts(variants, visit, [...tags, tag]);
      return below(entry(`${tag}=${value}`), facts.length > 0 ? facts : [["", "object"]]);
    });
  return names
    .filter((name) => !tags.includes(name))
    .flatMap((name) => {
      const schemas = objects.flatMap<Schema>(({ properties }) => properties?.[name] ?? []);
      return below(field(name, isRequired(name)), visit(schemas));
    });
}
