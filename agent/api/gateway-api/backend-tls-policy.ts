// Schema of gateway.networking.k8s.io BackendTLSPolicy, which configures TLS from a Gateway API
// Gateway to a service.
// https://gateway-api.sigs.k8s.io/reference/spec/#backendtlspolicy
import * as z from "zod";
import { hostname, resourceName } from "#agent/api/schema/route-refs.ts";
import {
  across,
  fields,
  isAddress,
  list,
  nonEmptyList,
  type Report,
} from "#agent/api/schema/schema-parts.ts";
import { caCertificateRef } from "./listener-tls.ts";

const targetRef = fields({
  group: z
    .enum(["", "networking.istio.io"])
    .describe('`""` for a Service, `networking.istio.io` for a ServiceEntry.'),
  kind: z
    .enum(["Service", "ServiceEntry"])
    .describe("Kind of the target. A Service is backed by a Workload or registered in Consul."),
  name: resourceName.describe("Name of the target, in the policy's namespace."),
  sectionName: resourceName
    .optional()
    .describe(
      "Name of the only port to apply to. Takes precedence over a policy for the whole service. Default: every port.",
    ),
});

const subjectAltName = fields({
  type: z.enum(["Hostname", "URI"]).describe("Which of `hostname` and `uri` is set."),
  hostname: hostname.optional().describe("A host name, or `*.x`."),
  uri: z
    .string()
    .regex(/^[A-Za-z][A-Za-z0-9+.-]*:\S+$/, {
      error: "must be a URI such as spiffe://example.org/app",
    })
    .optional()
    .describe("A URI, such as a SPIFFE ID."),
}).check(
  across(({ type, hostname: host, uri }, report) => {
    const [wanted, other] = type === "URI" ? [uri, host] : [host, uri];
    const [name, idle] = type === "URI" ? ["uri", "hostname"] : ["hostname", "uri"];
    if (wanted === undefined) report(`is missing: the type is ${type}`, name ?? "");
    if (other !== undefined) report(`must not be set: the type is ${type}`, idle ?? "");
  }),
);

const validation = fields({
  hostname: hostname
    .refine((name) => !name.startsWith("*") && !isAddress(name), {
      error: "must be a host name such as shop.example.com, without `*`",
    })
    .describe(
      "Server name (SNI) to send to the backend. The backend's certificate must match it, unless subjectAltNames is set.",
    ),
  caCertificateRefs: list(fields(caCertificateRef))
    .max(8)
    .optional()
    .describe("CAs that must have issued the backend's certificate."),
  wellKnownCACertificates: z
    .literal("System")
    .optional()
    .describe("Use the system CAs of the gateway's host instead of caCertificateRefs."),
  subjectAltNames: list(subjectAltName)
    .max(5)
    .optional()
    .describe(
      "The backend's certificate must match one of these. If set, `hostname` is not used for verification.",
    ),
}).check(
  across(({ caCertificateRefs = [], wellKnownCACertificates: known }, report) => {
    if (caCertificateRefs.length === 0 && known === undefined)
      report("is missing: name CA certificates, or wellKnownCACertificates", "caCertificateRefs");
    if (caCertificateRefs.length > 0 && known !== undefined)
      report("must not be set together with caCertificateRefs", "wellKnownCACertificates");
  }),
);

type TargetRef = z.infer<typeof targetRef>;
function checkTargets(refs: TargetRef[], report: Report): void {
  refs.forEach(({ group, kind, name, sectionName }, i) => {
    if ((kind === "Service") !== (group === ""))
      report(`is not the group of a ${kind}`, i, "group");
    const before = refs.slice(0, i).filter((one) => one.kind === kind && one.name === name);
    if (before.some((one) => one.sectionName === sectionName)) report("is listed twice", i);
    else if (before.some((one) => (one.sectionName ?? sectionName) === undefined))
      report(`must name a port: ${kind} ${name} is listed twice`, i, "sectionName");
  });
}

export const backendTlsPolicySpec = fields(
  {
    targetRefs: nonEmptyList(targetRef)
      .max(16, { abort: true })
      .check(across(checkTargets))
      .describe(
        "Services to connect to with TLS. If several policies have the same target, the oldest applies.",
      ),
    validation: validation.describe("How the backend's certificate is verified."),
  },
  { notYet: { options: "" } },
);
export type BackendTlsPolicySpec = z.infer<typeof backendTlsPolicySpec>;

export const backendTlsPolicySchema = {
  spec: backendTlsPolicySpec,
  description:
    "Makes Gateway API Gateways use TLS to a backend service. If the backend has an agent, that TLS runs inside mesh mTLS, and the port must be declared as HTTPS, TLS or TCP, or have no protocol. Clients in the mesh and Istio's Gateways use DestinationRules instead. A DestinationRule with `tls` for the same service takes precedence, unless its mode is ISTIO_MUTUAL.",
  example: "backend-tls-policy.yaml",
};
