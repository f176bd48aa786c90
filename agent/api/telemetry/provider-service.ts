// Schema of `service` and `port` in an `extensionProviders` entry.
import * as z from "zod";
import { isPortText } from "#agent/api/schema/policy-values.ts";
import { across, port, wildcardHost } from "#agent/api/schema/schema-parts.ts";

/** `owner` is the provider's name in the field descriptions, such as "collector". */
export const providerService = (owner: string) => ({
  service: z
    .string()
    .check(across(serviceName))
    .describe(
      `The ${owner}'s service: \`NAME.NAMESPACE.mesh\`, the \`.svc.cluster.local\` form, or the host of a ServiceEntry. Use \`NAMESPACE/HOST\` for a short name.`,
    ),
  port: z
    .union([port, z.string().refine(isPortText)], { error: "must be a port from 1 to 65535" })
    .describe("Port of that service, as a number or as a string, which Istio's examples use."),
});

function serviceName(text: string, report: (reason: string) => void): void {
  const [host = "", namespace, more] = text.split("/").reverse();
  const isHost = wildcardHost.safeParse(host).success && !host.startsWith("*");
  if (!isHost || namespace === "" || more !== undefined)
    report("must be a host name such as `opa.default.mesh`, or NAMESPACE/HOST");
}
