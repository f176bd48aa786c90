import { expect, test } from "bun:test";
import * as z from "zod";
import { SPEC_SCHEMAS } from "../../api/parse-resource.ts";
import { isKind, SUPPORTED_KINDS } from "../../api/resource.ts";
import { sha256Hex } from "../../pki/sha256.ts";
import { ANNOUNCED, ENFORCED_BY_ALL, ENFORCED_SINCE, FIELD_SETS } from "./enforced-fields.ts";

interface Shape {
  readonly type?: string;
  readonly enum?: readonly string[];
  readonly properties?: Readonly<Record<string, Shape>>;
  readonly items?: Shape;
  readonly additionalProperties?: Shape;
}

const fields = [...ENFORCED_BY_ALL, ...ENFORCED_SINCE].filter(
  // An annotation and forms, which no schema names.
  (word) => !/\/|\.dry-run$|\.\{\*\}$|\.@\w+$/.test(word),
);
const paths = new Set(fields.map((word) => word.split("=")[0] ?? ""));
const isInside = (path: string): boolean =>
  [...paths].some((known) => known.startsWith(`${path}.`));

/** Every field of the schema down to what the list names, with its words. */
function schemaWords(shape: Shape, path: string): string[] {
  const inner =
    shape.items ?? (shape.properties === undefined ? shape.additionalProperties : undefined);
  if (inner !== undefined && isInside(path)) return schemaWords(inner, path);
  if (!isInside(path)) return shape.enum?.map((word) => `${path}=${word}`) ?? [path];
  return Object.entries(shape.properties ?? {}).flatMap(([name, field]) =>
    schemaWords(field, `${path}.${name}`),
  );
}

test("the list names every field and word that the schemas accept in what guards, and no other", () => {
  const kinds = [...new Set(fields.map((word) => word.split(".")[0] ?? ""))];
  expect(kinds.length).toBeGreaterThan(5);
  const accepted = kinds.filter(isKind).flatMap((kind) => {
    const options = { io: "input", unrepresentable: "any", reused: "inline" } as const;
    const shape = z.toJSONSchema(SPEC_SCHEMAS[kind], options) as Shape;
    return schemaWords(shape, kind);
  });
  // The schema has a function where the list has words.
  const key = "AuthorizationPolicy.rules.when.key";
  // The server resolves this field, and no agent receives it: registry/model/selected-hosts.test.ts.
  const resolved = "Workload.hostSelector";
  expect(accepted.sort()).toEqual(
    [...fields.filter((word) => !word.startsWith(`${key}=`)), key, resolved].sort(),
  );
});

test("each word for a condition's key is one that the schema accepts", () => {
  const words = fields.filter((word) => word.startsWith("AuthorizationPolicy.rules.when.key="));
  expect(words).toHaveLength(15);
  for (const word of words) {
    const when = [{ key: word.split("=")[1], values: ["80"] }];
    const values = word.endsWith(".ip") ? ["10.0.0.1"] : ["80"];
    const spec = { rules: [{ when: when.map((one) => ({ ...one, values })) }] };
    expect(SPEC_SCHEMAS.AuthorizationPolicy.safeParse(spec).success).toBe(true);
  }
});

test("every kind that an agent runs is in the list", () => {
  const kinds = [...ENFORCED_BY_ALL, ...ENFORCED_SINCE].filter((word) => word.includes("/"));
  expect(kinds.sort()).toEqual([...SUPPORTED_KINDS].sort());
});

test("what 0.1.0 enforces never changes: a new field belongs to those since", () => {
  expect(sha256Hex([...ENFORCED_BY_ALL].sort().join("\n"))).toBe(
    "e7707af0876968cb631090a4089e6671a23a5df09b273a45c373e5fcda8c6258",
  );
});

test("the announcement says all that this version enforces", () => {
  const announced = ANNOUNCED.flatMap((word) => FIELD_SETS.get(word) ?? word);
  expect(announced.sort()).toEqual([...ENFORCED_BY_ALL, ...ENFORCED_SINCE].sort());
});

test("a server of 0.1.0 takes the announcement: at most 256 words of 128 characters", () => {
  expect(ANNOUNCED.length).toBeLessThanOrEqual(256);
  expect(Math.max(...ANNOUNCED.map(({ length }) => length))).toBeLessThanOrEqual(128);
});
