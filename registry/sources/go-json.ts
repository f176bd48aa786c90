// Schemas for JSON from Go programs, which write an empty list or map as null.
import * as z from "zod";

export const listOf = <T extends z.ZodType>(item: T) =>
  z
    .array(item)
    .nullish()
    .transform((given) => given ?? []);

export const mapOf = <T extends z.ZodType>(item: T) =>
  z
    .record(z.string(), item)
    .nullish()
    .transform((given) => Object.entries(given ?? {}));
