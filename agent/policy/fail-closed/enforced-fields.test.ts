// Tests that the list of enforced fields matches the schemas and the announced capabilities.

import { expect, test } from "bun:test";
import * as z from "zod";
import { KIND_SCHEMAS } from "#agent/api/kind-schemas.ts";
import { isKind, kindsWith, typeOf } from "#agent/api/kinds.ts";
import { LARGE_MESHES } from "#agent/api/session/deltas.ts";
import { deriveFields } from "#test/support/policy/derive-fields.ts";
import { failClosedForm } from "./closed-form.ts";
import { Capabilities } from "./document-reader.ts";
import { ANNOUNCED, ENFORCED, FIELD_SETS, PREVIOUS_FIELD_SET } from "./enforced-fields.ts";
import { SCHEMA_FIELDS } from "./schema-fields.ts";

interface Shape {
  readonly type?: string;
  readonly enum?: readonly string[];
  readonly properties?: Readonly<Record<string, Shape>>;
  readonly items?: Shape;
  readonly additionalProperties?: Shape;
}

const fields = ENFORCED.filter((word) => !word.includes("/"));
const paths = new Set(fields.map((word) => word.split("=")[0] ?? ""));
const isInside = (path: string): boolean =>
  [...paths].some((known) => known.startsWith(`${path}.`));

/** Lists the fields of the schema and their enum values, as deep as the list goes. */
function schemaWords(shape: Shape, path: string): string[] {
  const inner =
    shape.items ?? (shape.properties === undefined ? shape.additionalProperties : undefined);
  if (inner !== undefined && isInside(path)) return schemaWords(inner, path);
  if (!isInside(path)) return shape.enum?.map((word) => `${path}=${word}`) ?? [path];
  return Object.entries(shape.properties ?? {}).flatMap(([name, field]) =>
    schemaWords(field, `${path}.${name}`),
  );
}

test("schema-fields.ts is up to date: run `npm run generate`", () => {
  expect(SCHEMA_FIELDS).toEqual(deriveFields());
});

// Agents announce every field of a schema as enforced, so a new field needs a deliberate step: test that
// it changes traffic, and list it in NEW_FIELDS. The name below changes only after a release.
test("without the new fields, the announced set is that of the previous release", () => {
  expect(PREVIOUS_FIELD_SET).toBe("fields@50de3fa4");
});

test("an unknown field set grants no fields", () => {
  const words = ANNOUNCED.map((word) => (FIELD_SETS.has(word) ? "fields@0" : word));
  expect(new Capabilities(ANNOUNCED).fieldsOf("Rollout")).toBeDefined();
  expect(new Capabilities(words).fieldsOf("Rollout")).toBeUndefined();
});

test("a kind marked `drop` is dropped for an unsupported field, as deep as its fields are announced", () => {
  const words = ["ironmesh.dev/v1/Rollout", "Rollout.from.host", "Rollout.steps.weight"];
  const close = (spec: object) =>
    failClosedForm(
      { ...typeOf("Rollout"), metadata: { name: "a", namespace: "b" }, spec },
      new Capabilities(words),
    );
  expect(close({ from: { host: "a" }, steps: [{ weight: 1 }] }).unknown).toEqual([]);
  expect(close({ from: { subset: "a" }, steps: [{ weight: 1 }, { pause: 1 }] })).toEqual({
    document: undefined,
    unknown: ["spec.from.subset", "spec.steps[1].pause"],
  });
});

test("the list has exactly the fields and values that the schemas of security-relevant kinds accept", () => {
  const kinds = [...new Set(fields.map((word) => word.split(".")[0] ?? ""))];
  expect(kinds.length).toBeGreaterThan(5);
  const accepted = kinds.filter(isKind).flatMap((kind) => {
    const options = { io: "input", unrepresentable: "any", reused: "inline" } as const;
    const shape = z.toJSONSchema(KIND_SCHEMAS[kind].spec, options) as Shape;
    return schemaWords(shape, kind);
  });
  // The schema validates these keys with a function, while the list enumerates their values.
  const keys = [
    "AuthorizationPolicy.rules.when.key",
    "RateLimit.limits.when.key",
    "RateLimit.external.descriptors.when.key",
  ];
  // The server resolves this field, and no agent receives it: registry/model/selected-hosts.test.ts.
  const resolved = "Workload.hostSelector";
  expect(accepted.sort()).toEqual(
    [
      ...fields.filter((word) => !keys.some((key) => word.startsWith(`${key}=`))),
      ...keys,
      resolved,
    ].sort(),
  );
});

/**
 * One value for each object of the schema whose fields are announced. It has an unknown field in
 * that object.
 */
function withUnknownField(shape: Shape, path: string): unknown[] {
  if (!isInside(path)) return [];
  if (shape.items !== undefined) return withUnknownField(shape.items, path).map((one) => [one]);
  if (shape.properties === undefined)
    return withUnknownField(shape.additionalProperties ?? {}, path).map((one) => ({ 80: one }));
  const nested = Object.entries(shape.properties).flatMap(([name, field]) =>
    withUnknownField(field, `${path}.${name}`).map((one) => ({ [name]: one })),
  );
  return [{ future: true }, ...nested];
}

test.each(kindsWith("sentTo", "all", "namespace", "hosts"))(
  "an agent detects an unknown field in every announced object of a %s",
  (kind) => {
    const options = { io: "input", unrepresentable: "any", reused: "inline" } as const;
    const specs = withUnknownField(z.toJSONSchema(KIND_SCHEMAS[kind].spec, options) as Shape, kind);
    expect(specs).not.toEqual([]);
    const metadata = { name: "a", namespace: "b" };
    const missed = specs.filter((spec) => {
      const { unknown } = failClosedForm({ ...typeOf(kind), metadata, spec });
      return !unknown.some((path) => path.endsWith(".future"));
    });
    expect(missed).toEqual([]);
  },
);

test("the schema accepts each listed condition key", () => {
  const words = fields.filter((word) => word.startsWith("AuthorizationPolicy.rules.when.key="));
  expect(words).toHaveLength(15);
  for (const word of words) {
    const when = [{ key: word.split("=")[1], values: ["80"] }];
    const name = word.endsWith(".principal") ? "a/ns/b/sa/c" : "a";
    const values = word.endsWith(".ip") ? ["10.0.0.1"] : [word.endsWith(".port") ? "80" : name];
    const spec = { rules: [{ when: when.map((one) => ({ ...one, values })) }] };
    expect(KIND_SCHEMAS.AuthorizationPolicy.spec.safeParse(spec).success).toBe(true);
  }
});

test("the announced capabilities cover all that this version enforces", () => {
  const announced = ANNOUNCED.flatMap((word) => FIELD_SETS.get(word) ?? word);
  expect([...new Set(announced)].sort()).toEqual([...ENFORCED, LARGE_MESHES].sort());
});

test("the announcement has at most 256 entries of 128 characters", () => {
  expect(ANNOUNCED.length).toBeLessThanOrEqual(256);
  expect(Math.max(...ANNOUNCED.map(({ length }) => length))).toBeLessThanOrEqual(128);
});
