// gateway.networking.k8s.io ListenerSet: further listeners of a Gateway, which other teams may keep. https://gateway-api.sigs.k8s.io/geps/gep-1713/
import * as z from "zod";
import { GATEWAY_API_GROUP, resourceName } from "../schema/route-refs.ts";
import { fields } from "../schema/schema-parts.ts";
import { listeners } from "./gateway-api.ts";

export const listenerSetSpec = fields({
  parentRef: fields({
    group: z.literal(GATEWAY_API_GROUP).optional().describe("The only one."),
    kind: z.literal("Gateway").optional().describe("The only one."),
    name: resourceName.describe("The Gateway. Its `allowedListeners` must take the set."),
    namespace: resourceName.optional().describe("Default: the set's own."),
  }).describe("Whose listeners they become."),
  listeners: listeners.describe(
    "As those of the Gateway, which come first; then the older set. Of two with the same port, protocol and hostname the first holds. Routes name the set, not the Gateway.",
  ),
});
export type ListenerSetSpec = z.infer<typeof listenerSetSpec>;
