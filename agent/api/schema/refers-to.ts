// A field that names something else says so in its schema: `.meta({ refersTo: "secret" })`. Every
// kind that uses the field inherits that, through `npm run generate` (references.ts).
import type {} from "zod";

export type ReferenceType =
  | "secret"
  /** The secret NAME-cacert satisfies it too. */
  | "caSecret"
  | "principal"
  | "account"
  | "namespace"
  | "gateway"
  | "plugin"
  | "service"
  | "servicePort"
  | "workloadPort"
  | "workloadLabel"
  | "endpointLabel";

/** `condition`: the field is a policy's condition, whose key determines the type. */
export type RefersTo = ReferenceType | "condition";

declare module "zod" {
  interface GlobalMeta {
    refersTo?: RefersTo;
  }
}
