// Schema of ironmesh.dev/v1 PolicyTest: requests that the policies must allow or deny
// (docs/design/safe-changes.md). Istio has no such kind. It follows the `tests` of Tailscale's
// policy file.
import * as z from "zod";
import {
  destinationHost,
  fields,
  nonEmpty,
  nonEmptyList,
  port,
} from "#agent/api/schema/schema-parts.ts";

const CASES_MAX = 256;
const text = nonEmpty.max(256);

const testCase = fields({
  from: text.describe(
    "The client: a declared workload or its service account, as `NAME` or `NAMESPACE/NAME`. A pod is `NAMESPACE/ACCOUNT`, in a namespace that a KubernetesCluster trusts. A partner's client is its SPIFFE ID, such as `acme/ns/shop/sa/web`. `plaintext` is a client outside the mesh.",
  ),
  to: destinationHost.describe(
    "A service or workload of the test's namespace. The case must hold for every workload behind a service.",
  ),
  expect: z.enum(["ALLOW", "DENY"]).describe("The required verdict."),
  assume: nonEmptyList(z.enum(["LOGIN", "EXT_AUTHZ"]))
    .optional()
    .describe(
      "The checks that the request is assumed to pass: an OIDCAuthentication's login, or a CUSTOM policy's provider. An ALLOW case fails if it meets another one. Default: none.",
    ),
  port: port
    .optional()
    .describe("Port of the service or gateway. Default: the only port, or the only HTTP port."),
  method: z
    .enum(["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE"])
    .optional()
    .describe("HTTP method. Default GET."),
  path: text.optional().describe("Request path, as the client sends it. Default `/`."),
  host: text.optional().describe("Host of the request. Default: the service's name and port."),
  headers: z
    .record(z.string().regex(/^[\w-]{1,128}$/), text)
    .optional()
    .describe("Request headers. Default: none."),
  sni: text.optional().describe("Server name, for a TLS port. Default: none."),
  address: text
    .optional()
    .describe(
      "The client's IP address. Default 192.0.2.1. A DENY case needs it if an ALLOW policy matches on client addresses.",
    ),
});
export type PolicyTestCase = z.infer<typeof testCase>;

export const policyTestSchema = {
  spec: fields({
    cases: nonEmptyList(testCase)
      .max(CASES_MAX)
      .describe("The requests or connections to evaluate."),
  }),
  description:
    "Lists requests that PeerAuthentications and AuthorizationPolicies must allow or deny. The server rejects a change of resources that breaks a case. `meshctl policy test` runs the cases without a server. No host receives this kind. See docs/tasks/policy-tests.md.",
  example: "policy-test.yaml",
};
