// Schema of ironmesh.dev/v1 TrustDomain, which connects a partner (docs/design/federation.md).
// https://github.com/spiffe/spiffe/blob/main/standards/SPIFFE_Federation.md

import * as z from "zod";
import { across, fields, list, nonEmptyList } from "#agent/api/schema/schema-parts.ts";
import { isTrustDomain } from "#agent/api/schema/spiffe.ts";
import { EXPORTS_MAX, PARTNER_ROOTS_MAX } from "#agent/api/security/federation.ts";

const isHttpsUrl = (text: string): boolean => {
  const url = URL.parse(text);
  return url?.protocol === "https:" && url.username + url.password + url.hash === "";
};

const server = z
  .string()
  .refine(
    (text) => isHttpsUrl(text) && /^https:\/\/[^/?]+\/?$/.test(text),
    "must be an address such as `https://mesh.acme.example:15010`",
  );

const root = z
  .string()
  .max(16_384)
  .regex(
    /^-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----\s*$/,
    "must be one certificate in PEM",
  );

const bundleEndpoint = fields({
  url: z
    .string()
    .refine(isHttpsUrl, "must be an https URL without credentials")
    .describe("The URL of the bundle."),
  spiffeId: z
    .string()
    .regex(/^spiffe:\/\/[a-z0-9._-]+(?:\/[\w.-]+)+$/, "must be a SPIFFE ID with a path")
    .optional()
    .describe(
      "The endpoint's identity, for the profile https_spiffe. Default: the profile https_web, which needs a web certificate.",
    ),
});

export const trustDomainSpec = fields({
  servers: nonEmptyList(server)
    .max(8)
    .optional()
    .describe("The config servers of a partner that runs Ironmesh."),
  trustDomain: z
    .string()
    .refine(isTrustDomain, "must be a trust domain such as `mesh.local`")
    .optional()
    .describe(
      "With `servers`: the trust domain in the partner's certificates. Policies, logs and metrics have this resource's name in its place, so it may equal the mesh's own. Default: the name.",
    ),
  bundleEndpoint: bundleEndpoint
    .optional()
    .describe("The SPIFFE bundle endpoint of any other partner, such as a SPIRE server."),
  roots: nonEmptyList(root)
    .max(PARTNER_ROOTS_MAX)
    .optional()
    .describe(
      "The partner's roots at the time of connecting. The servers follow its rotations, and a change of this field replaces the roots that they have fetched. Only https_web needs none.",
    ),
  exports: list(
    z
      .string()
      .regex(
        /^[a-z0-9-]{1,63}\.[a-z0-9-]{1,63}$/,
        "must be NAME.NAMESPACE, such as `billing.shop`",
      ),
  )
    .max(EXPORTS_MAX)
    .optional()
    .describe(
      "The services of Workloads that the partner may see and connect to, as NAME.NAMESPACE. Its calls also need an ALLOW policy that names it. Default: none.",
    ),
}).check(
  across(({ servers, bundleEndpoint: endpoint, trustDomain, roots }, report) => {
    if ((servers === undefined) === (endpoint === undefined))
      report("needs either `servers` or `bundleEndpoint`");
    else if (servers === undefined && trustDomain !== undefined)
      report("needs `servers`: name this resource after the partner's trust domain", "trustDomain");
    else if (roots === undefined && (servers ?? endpoint?.spiffeId) !== undefined)
      report("is missing: `meshctl cluster partner connect` fills it in", "roots");
  }),
);
export type TrustDomainSpec = z.infer<typeof trustDomainSpec>;

export const trustDomainSchema = {
  spec: trustDomainSpec,
  description:
    "Connects a partner, which is another mesh or SPIFFE trust domain. `meshctl cluster partner connect` writes it, in the namespace istio-system. Its name is the partner's trust domain in policies. See docs/tasks/federation.md.",
  example: "trust-domain.yaml",
};
