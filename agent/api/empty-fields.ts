// Fields that stand there without a value, as templates and programs leave them. Kubernetes drops `gateways:` with no list below it. In Istio's own
// resources `subset: ""` and `targetPort: 0` mean the same, because protocol buffers do not tell them from what is left out.
import * as z from "zod";

type FieldPath = readonly PropertyKey[];

interface Options {
  /** Of protocol buffers: values that the schema refuses, and that mean nothing. */
  readonly hasZeros: boolean;
  readonly onDropped: (path: FieldPath) => void;
}

/** What keeps clients out. Without a value it is most likely a mistake, which would let them in. */
const SECURITY_FIELDS = ["tls", "validation"];

/** Not an empty list: where the schema refuses one, it would mean the opposite of what its writer thinks. */
const isZero = (value: unknown): boolean => value === "" || value === 0;

/** A copy without them. Names that the writer chooses, such as those of headers, stay: dropping one would widen a match. */
export function withoutEmpty(
  schema: z.core.$ZodType | undefined,
  value: unknown,
  options: Options,
  path: FieldPath = [],
): unknown {
  if (schema instanceof z.ZodOptional || schema instanceof z.ZodDefault)
    return withoutEmpty(schema.def.innerType, value, options, path);
  if (Array.isArray(value)) {
    const element = schema instanceof z.ZodArray ? schema.element : undefined;
    return value.map((one, i) => withoutEmpty(element, one, options, [...path, i]));
  }
  if (typeof value !== "object" || value === null || !(schema instanceof z.ZodObject)) return value;
  const shape: Readonly<Record<string, z.core.$ZodType>> = schema.shape;
  return Object.fromEntries(
    Object.entries(value).flatMap(([name, inner]) => {
      if (SECURITY_FIELDS.includes(name)) return [[name, inner]];
      const field = Object.hasOwn(shape, name) ? shape[name] : undefined;
      const at = [...path, name];
      if (!isUnset(field, inner, options)) return [[name, withoutEmpty(field, inner, options, at)]];
      options.onDropped(at);
      return [];
    }),
  );
}

function isUnset(
  field: z.core.$ZodType | undefined,
  value: unknown,
  { hasZeros }: Options,
): boolean {
  if (!(field instanceof z.ZodOptional || field instanceof z.ZodDefault)) return false;
  if (value === null) return true;
  const issues = hasZeros && isZero(value) ? (field.safeParse(value).error?.issues ?? []) : [];
  // A number where text is wanted is a mistake of another kind.
  return issues.length > 0 && issues.every(({ code }) => code !== "invalid_type");
}
