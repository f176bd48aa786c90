// Schemas of the parent and backend references that all Gateway API routes share.
// https://gateway-api.sigs.k8s.io/reference/spec/

import * as z from "zod";
import { GATEWAY_API_GROUP } from "./constants.ts";
import { atLeast, fields, isDomain, list, port } from "./schema-parts.ts";

export const resourceName = z
  .string()
  .refine(isDomain, { error: "must be the name of a resource: letters, digits, - and ." });
export const groupName = z.string().refine((name) => name === "" || isDomain(name), {
  error: `must be a group such as ${GATEWAY_API_GROUP}, or "" for the Kubernetes core group`,
});
export const kindName = z
  .string()
  .regex(/^[a-zA-Z](?:[-a-zA-Z0-9]{0,61}[a-zA-Z0-9])?$/, { error: "must be a kind" });
/** A hostname of a listener or route. An IP address is also accepted, as in Kubernetes. */
export const hostname = z
  .string()
  .refine((name) => isDomain(name.startsWith("*.") ? name.slice(2) : name), {
    error: "must be a host such as `shop.example.com` or `*.example.com`",
  });

const parentRef = fields(
  {
    group: groupName
      .optional()
      .describe(
        `\`""\` for a Service, \`networking.istio.io\` for a ServiceEntry. Default ${GATEWAY_API_GROUP}, which is for a Gateway and a ListenerSet.`,
      ),
    kind: kindName
      .optional()
      .describe(
        "Gateway (default): the route serves clients of the Gateway's own listeners. ListenerSet: clients of the set's listeners. Service, with `group: \"\"`: clients in the mesh. If the Service is in the route's namespace, this means all clients, otherwise only those in the route's namespace. ServiceEntry: the same, for all its hosts.",
      ),
    namespace: resourceName.optional().describe("Default: the route's namespace."),
    name: resourceName.describe("Name of the parent."),
    sectionName: resourceName
      .optional()
      .describe(
        "Restricts the route to this named listener of the Gateway or ListenerSet, or this named port of the Service or ServiceEntry.",
      ),
    port: port.optional().describe("Restricts the route to this port."),
  },
  { named: "ParentRef" },
);
export const parentRefs = list(parentRef)
  .optional()
  .describe("Parents that the route attaches to. Without any, the route has no effect.");
export type ParentRefSpec = z.infer<typeof parentRef>;

/** Fields of a backend reference in a route, mirror or listener. */
export const backend = {
  group: groupName
    .optional()
    .describe('Default `""`, the Kubernetes core group. `networking.istio.io` for a Hostname.'),
  kind: kindName
    .optional()
    .describe(
      "Service (default): a service that a Workload backs. Hostname: the host of a ServiceEntry.",
    ),
  namespace: resourceName
    .optional()
    .describe(
      "Default: the route's namespace. Another namespace must permit the reference with a ReferenceGrant, unless the route's parent is a Service outside the route's namespace.",
    ),
  name: resourceName.describe("Name of the Service, or the host."),
  port: port.describe("Port of the service."),
};
export const weight = atLeast(0)
  .optional()
  .describe(
    "Share of traffic, relative to the sum of the list's weights. 0 sends no traffic. Default 1.",
  );

export interface BackendRefSpec {
  readonly group?: string | undefined;
  readonly kind?: string | undefined;
  readonly namespace?: string | undefined;
  readonly name: string;
  readonly port: number;
  readonly weight?: number | undefined;
}
