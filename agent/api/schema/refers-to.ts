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
  /** A port of one of a VirtualService's hosts or Gateways. */
  | "calledPort"
  | "workloadPort"
  | "workloadLabel"
  | "endpointLabel";

/** In a policy's `condition` the key determines the type, and in a `trafficSelector` the mode. */
export type RefersTo = ReferenceType | "condition" | "trafficSelector";

declare module "zod" {
  interface GlobalMeta {
    refersTo?: RefersTo;
  }
}
