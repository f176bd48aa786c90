// Finds the fields of all kinds that have `.meta({ refersTo })`.
import type * as z from "zod";
import { KIND_SCHEMAS } from "#agent/api/kind-schemas.ts";
import type { RefersTo } from "#agent/api/schema/refers-to.ts";

/** The parts of a zod definition that are read here. */
interface Definition {
  readonly innerType?: z.ZodType;
  readonly element?: z.ZodType;
  readonly shape?: Readonly<Record<string, z.ZodType>>;
}

export const deriveReferenceFields = (): Record<string, RefersTo> =>
  Object.fromEntries(
    Object.entries(KIND_SCHEMAS).flatMap(([kind, { spec }]) => fieldsIn(kind, spec)),
  );

function fieldsIn(path: string, schema: z.ZodType): (readonly [string, RefersTo])[] {
  const refersTo = schema.meta()?.refersTo;
  if (refersTo !== undefined) return [[path, refersTo]];
  const { innerType, element = innerType, shape = {} } = schema.def as Definition;
  if (element !== undefined) return fieldsIn(path, element);
  return Object.entries(shape).flatMap(([name, field]) => fieldsIn(`${path}.${name}`, field));
}
