// gateway.networking.k8s.io BackendTLSPolicy: how Gateways of the Gateway API call a service by TLS.
// https://gateway-api.sigs.k8s.io/reference/spec/#backendtlspolicy
import * as z from "zod";
import { hostname, resourceName } from "../schema/route-refs.ts";
import {
  across,
  fields,
  isAddress,
  list,
  nonEmptyList,
  type Report,
} from "../schema/schema-parts.ts";
import { caCertificateRef } from "./listener-tls.ts";

const targetRef = fields({
  group: z
    .enum(["", "networking.istio.io"])
    .describe('`""` for a Service, `networking.istio.io` for a ServiceEntry.'),
  kind: z
    .enum(["Service", "ServiceEntry"])
    .describe("Service: one that a Workload backs, or that Consul has."),
  name: resourceName.describe("Its name, in the policy's namespace."),
  sectionName: resourceName
    .optional()
    .describe(
      "Only this port, by its name. Such a policy goes before one for the whole. Default: every port.",
    ),
});

const subjectAltName = fields({
  type: z.enum(["Hostname", "URI"]).describe("Which of the two is given."),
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
    if (other !== undefined) report(`must not be there: the type is ${type}`, idle ?? "");
  }),
);

const validation = fields({
  hostname: hostname
    .refine((name) => !name.startsWith("*") && !isAddress(name), {
      error: "must be a host name such as shop.example.com, without `*`",
    })
    .describe(
      "Server name that the backend is asked for. Its certificate must be for it, unless subjectAltNames say otherwise.",
    ),
  caCertificateRefs: list(fields(caCertificateRef))
    .max(8)
    .optional()
    .describe("Authorities that the backend's certificate must come from."),
  wellKnownCACertificates: z
    .literal("System")
    .optional()
    .describe("In their place: those that the gateway's host trusts."),
  subjectAltNames: list(subjectAltName)
    .max(5)
    .optional()
    .describe(
      "The backend's certificate must be for one of these; then `hostname` does not count for that.",
    ),
}).check(
  across(({ caCertificateRefs = [], wellKnownCACertificates: known }, report) => {
    if (caCertificateRefs.length === 0 && known === undefined)
      report("is missing: name authorities, or wellKnownCACertificates", "caCertificateRefs");
    if (caCertificateRefs.length > 0 && known !== undefined)
      report("must not be there with caCertificateRefs", "wellKnownCACertificates");
  }),
);

type TargetRef = z.infer<typeof targetRef>;
function checkTargets(refs: TargetRef[], report: Report): void {
  refs.forEach(({ group, kind, name, sectionName }, i) => {
    if ((kind === "Service") !== (group === ""))
      report(`is not the group of a ${kind}`, i, "group");
    const before = refs.slice(0, i).filter((one) => one.kind === kind && one.name === name);
    if (before.some((one) => one.sectionName === sectionName)) report("is there twice", i);
    else if (before.some((one) => (one.sectionName ?? sectionName) === undefined))
      report(`must name a port: ${kind} ${name} is there twice`, i, "sectionName");
  });
}

export const backendTlsPolicySpec = fields(
  {
    targetRefs: nonEmptyList(targetRef)
      .max(16)
      .check(across(checkTargets))
      .describe("What is called so. Of several policies for the same the oldest holds."),
    validation: validation.describe("What the backend must prove."),
  },
  { notYet: { options: "" } },
);
export type BackendTlsPolicySpec = z.infer<typeof backendTlsPolicySpec>;
