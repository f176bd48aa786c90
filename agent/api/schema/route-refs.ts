// What routes of the Gateway API have in common: where they are attached, and where they lead.
// https://gateway-api.sigs.k8s.io/reference/spec/
import * as z from "zod";
import { atLeast, fields, isDomain, list, port } from "./schema-parts.ts";

export const GATEWAY_API_GROUP = "gateway.networking.k8s.io";

export const resourceName = z
  .string()
  .refine(isDomain, { error: "must be the name of a resource: letters, digits, - and ." });
export const groupName = z.string().refine((name) => name === "" || isDomain(name), {
  error: `must be a group such as ${GATEWAY_API_GROUP}, or "" for Kubernetes' own`,
});
export const kindName = z
  .string()
  .regex(/^[a-zA-Z](?:[-a-zA-Z0-9]{0,61}[a-zA-Z0-9])?$/, { error: "must be a kind" });
/** Of listeners and requests: an address is accepted, too, as Kubernetes does. */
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
        "Gateway, the default: for the clients of its own listeners. ListenerSet: for those of the set. Service, with `group: \"\"`: for callers within the mesh, of all namespaces where the Service is of the route's own, else of the route's namespace alone. ServiceEntry: the same for all its hosts.",
      ),
    namespace: resourceName.optional().describe("Default: the route's own."),
    name: resourceName.describe("Its name."),
    sectionName: resourceName
      .optional()
      .describe(
        "Only this listener of the Gateway or ListenerSet, or this port of the Service or ServiceEntry, by its name.",
      ),
    port: port.optional().describe("Only this port."),
  },
  { named: "ParentRef" },
);
export const parentRefs = list(parentRef)
  .optional()
  .describe("What the route is for. A route without any is for nothing.");
export type ParentRefSpec = z.infer<typeof parentRef>;

/** Of what a route, a mirror or a listener names. */
export const backend = {
  group: groupName
    .optional()
    .describe('Default `""`, Kubernetes\' own. `networking.istio.io` for a Hostname.'),
  kind: kindName
    .optional()
    .describe(
      "Service, the default: one that a Workload backs. Hostname: the host of a ServiceEntry.",
    ),
  namespace: resourceName
    .optional()
    .describe("Default: the route's own. Another one must allow it by a ReferenceGrant."),
  name: resourceName.describe("Its name, or the host."),
  port: port.describe("Port of the service."),
};
export const weight = atLeast(0)
  .optional()
  .describe("Share of what is sent, relative to the sum over the list. Default 1; 0: nothing.");

export interface BackendRefSpec {
  readonly group?: string | undefined;
  readonly kind?: string | undefined;
  readonly namespace?: string | undefined;
  readonly name: string;
  readonly port: number;
  readonly weight?: number | undefined;
}
