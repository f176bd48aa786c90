// Lists a resource's fields from its schema, so that a test can remove each one and check the
// effect.
import * as z from "zod";

interface Shape {
  readonly required?: readonly string[];
  readonly properties?: Readonly<Record<string, Shape>>;
  readonly items?: Shape;
  readonly additionalProperties?: Shape;
}

/** The path of each optional leaf field. `*` stands for the user-chosen keys of a map. */
function fieldsIn(
  { required = [], properties, items, additionalProperties }: Shape,
  path: string[],
): string[][] {
  if (items !== undefined) return fieldsIn(items, path);
  if (properties !== undefined)
    return Object.entries(properties).flatMap(([name, field]) => {
      const inner = fieldsIn(field, [...path, name]);
      return required.includes(name)
        ? inner.filter(({ length }) => length > path.length + 1)
        : inner;
    });
  return additionalProperties?.properties === undefined
    ? [path]
    : fieldsIn(additionalProperties, [...path, "*"]);
}

export const fieldsOf = (spec: z.ZodType): string[][] =>
  fieldsIn(
    z.toJSONSchema(spec, { io: "input", unrepresentable: "any", reused: "inline" }) as Shape,
    [],
  );

/** Returns a copy without any occurrence of the field. */
export function without(value: unknown, path: readonly string[]): unknown {
  if (Array.isArray(value)) return value.map((one) => without(one, path));
  if (typeof value !== "object" || value === null) return value;
  const [name = "", ...rest] = path;
  return Object.fromEntries(
    Object.entries(value).flatMap(([key, inner]) => {
      if (key !== name && name !== "*") return [[key, inner]];
      return rest.length === 0 ? [] : [[key, without(inner, rest)]];
    }),
  );
}
