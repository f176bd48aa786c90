// Derives one change from a seed: a resource, one of its fields, and a new value or a deletion. Each
// choice is uniform. It uses the schemas, but nothing about the mesh's detection of harm.
import * as z from "zod";
import { KIND_SCHEMAS } from "#agent/api/kind-schemas.ts";
import { type Kind, kindOf } from "#agent/api/kinds.ts";
import { type Random, SeededRandom } from "#agent/base/clock.ts";
import type { Document } from "./documents.ts";

export interface Mutation {
  readonly original: Document;
  readonly changed: Document;
  readonly description: string;
}

interface Field {
  readonly path: readonly string[];
  readonly value: unknown;
}

interface Shape {
  readonly properties?: Readonly<Record<string, Shape>>;
  readonly items?: Shape;
  readonly required?: readonly string[];
  readonly enum?: readonly unknown[];
}

const DELETED_SHARE = 0.25;

export function mutate(documents: readonly Document[], seed: number): Mutation {
  const random = randomFrom(seed);
  const original = choose(random, documents);
  const { spec } = KIND_SCHEMAS[kindOf(original) as Kind];
  const schema = z.toJSONSchema(spec, { io: "input", unrepresentable: "any" }) as Shape;
  const shapeAt = (path: readonly string[]) =>
    path.reduce<Shape | undefined>((shape, key) => shape?.items ?? shape?.properties?.[key], {
      properties: { spec: schema },
    });
  const fields = fieldsOf(original);
  const optional = fields.filter(
    ({ path }) => !shapeAt(path.slice(0, -1))?.required?.includes(path.at(-1) ?? ""),
  );
  const isDeleted = random.unit() < DELETED_SHARE && optional.length > 0;
  const field = choose(
    random,
    isDeleted ? optional : fields.filter(({ value }) => typeof value !== "object"),
  );
  const value = isDeleted ? undefined : alter(random, field, shapeAt(field.path), documents);
  const { name, namespace = name } = original.metadata;
  return {
    original,
    changed: replace(original, field.path, value) as Document,
    description: `${kindOf(original)} ${namespace}/${name} ${field.path.join(".")}: ${JSON.stringify(field.value)} -> ${JSON.stringify(value) ?? "deleted"}`,
  };
}

/** Hashes the seed, because xorshift is linear and consecutive seeds would be correlated. */
export const randomFrom = (seed: number): Random =>
  new SeededRandom(Bun.hash.murmur32v3(`${seed}`));

export const choose = <T>(random: Random, items: readonly T[]): T =>
  items[Math.floor(random.unit() * items.length)] as T;

const fieldsOf = ({ spec, metadata }: Document): Field[] => [
  ...fieldsBelow(spec, ["spec"]),
  ...fieldsBelow(metadata.labels, ["metadata", "labels"]),
];

export function fieldsBelow(parent: unknown, parentPath: readonly string[]): Field[] {
  if (typeof parent !== "object" || parent === null) return [];
  return Object.entries(parent).flatMap(([key, value]) => {
    const path = [...parentPath, key];
    return [{ path, value }, ...fieldsBelow(value, path)];
  });
}

const nameOf = ({ path }: Field) => path.findLast((key) => !/^\d+$/.test(key));

/** Returns another value of the enum, a similar value, or that of another field with this name. */
export function alter(
  random: Random,
  field: Field,
  shape: Shape | undefined,
  documents: readonly Document[],
): unknown {
  const copied = documents
    .flatMap(fieldsOf)
    .filter((other) => nameOf(other) === nameOf(field) && typeof other.value === typeof field.value)
    .map(({ value }) => value);
  const sources = (shape?.enum ? [shape.enum] : [similarValues(random, field.value), copied])
    .map((values) => [...new Set(values)].filter((value) => value !== field.value))
    .filter((values) => values.length > 0);
  return sources.length === 0 ? `${field.value}s` : choose(random, choose(random, sources));
}

function similarValues(random: Random, value: unknown): unknown[] {
  if (typeof value === "boolean") return [!value];
  if (typeof value === "number")
    return [value + 1, value - 1, value * 10, Math.floor(value / 10), 1];
  const text = String(value);
  if (/^\d+s$/.test(text)) return ["ms", "0s", "00ms", "m"].map((unit) => text.replace("s", unit));
  if (/\d$/.test(text)) return [text.replace(/\d+$/, (digits) => `${Number(digits) + 1}`)];
  const at = Math.floor(random.unit() * (text.length - 1));
  const head = text.slice(0, at);
  return [
    head + text.charAt(at + 1) + text.charAt(at) + text.slice(at + 2),
    head + text.slice(at + 1),
    `${text}s`,
  ];
}

/** Returns a copy. The value `undefined` deletes the field. */
export function replace(
  parent: unknown,
  [key, ...rest]: readonly string[],
  value: unknown,
): unknown {
  if (key === undefined) return value;
  const entries = Object.entries(parent as object)
    .map(([name, child]) => [name, name === key ? replace(child, rest, value) : child])
    .filter(([, child]) => child !== undefined);
  return Array.isArray(parent) ? entries.map(([, child]) => child) : Object.fromEntries(entries);
}
