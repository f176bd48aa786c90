// This folder declares each message that a server validates, once, as a schema. Agents import only
// its types, so that they load no zod at start. The limits that agents need are in other folders.
import type * as z from "zod";

/** The output of a schema, read-only at every level. */
export type Parsed<Schema> = DeepReadonly<z.infer<Schema>>;

type DeepReadonly<T> = T extends object ? { readonly [K in keyof T]: DeepReadonly<T[K]> } : T;
