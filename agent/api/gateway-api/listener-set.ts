// Schema of gateway.networking.k8s.io ListenerSet, which lets other teams add listeners to a
// Gateway. https://gateway-api.sigs.k8s.io/geps/gep-1713/

import * as z from "zod";
import { GATEWAY_API_GROUP } from "#agent/api/schema/constants.ts";
import { resourceName } from "#agent/api/schema/route-refs.ts";
import { fields } from "#agent/api/schema/schema-parts.ts";
import { listeners } from "./gateway-api.ts";

export const listenerSetSpec = fields({
  parentRef: fields({
    group: z.literal(GATEWAY_API_GROUP).optional().describe("Must be `gateway.networking.k8s.io`."),
    kind: z.literal("Gateway").optional().describe("Must be `Gateway`."),
    name: resourceName.describe(
      "Name of the Gateway. Its `allowedListeners` must permit this set.",
    ),
    namespace: resourceName.optional().describe("Default: the ListenerSet's namespace."),
  }).describe("The Gateway to add the listeners to."),
  listeners: listeners.describe(
    "Same fields as a Gateway's listeners. The Gateway's own come first, then those of older sets. If two have the same port, protocol and hostname, the first applies. Routes refer to the set, not the Gateway.",
  ),
});
export type ListenerSetSpec = z.infer<typeof listenerSetSpec>;

export const listenerSetSchema = {
  spec: listenerSetSpec,
  description:
    "Adds listeners to a Gateway API Gateway, so that each team can manage its own. The Gateway's `allowedListeners` selects the ListenerSets that it accepts. An `XListenerSet` of `gateway.networking.x-k8s.io/v1alpha1` is stored as a ListenerSet.",
  example: "listener-set.yaml",
};
