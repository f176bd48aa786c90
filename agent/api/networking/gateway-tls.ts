// How a Gateway's server speaks TLS with its clients.
// https://istio.io/latest/docs/reference/config/networking/gateway/#ServerTLSSettings
import * as z from "zod";
import { across, fields, nonEmpty, nonEmptyList, type Report } from "../schema/schema-parts.ts";
import { CREDENTIAL_NAME } from "../session/credentials.ts";

const file = nonEmpty.check(
  across((path, report) => {
    if (!path.startsWith("/")) report("must be a path on the hosts that serve it, from `/` on");
  }),
);
const credential = z.string().regex(CREDENTIAL_NAME, {
  error: "must be a credential's name: a-z, 0-9, `-` and `.`",
});
const VERSIONS = ["TLS_AUTO", "TLSV1_0", "TLSV1_1", "TLSV1_2", "TLSV1_3"] as const;
const SUITE = /^(?:TLS_[A-Z0-9_]+|(?:ECDHE-|AES|CHACHA)[A-Z0-9-]+)$/;
export const cipherSuite = z.string().regex(SUITE, {
  error: "must be a cipher suite as OpenSSL names it, such as ECDHE-ECDSA-AES128-GCM-SHA256",
});

export const gatewayTls = fields({
  httpsRedirect: z
    .boolean()
    .optional()
    .describe(
      "Answers all requests for these hosts with 301 to the same URL with https. For protocol HTTP.",
    ),
  mode: z
    .enum([
      "PASSTHROUGH",
      "SIMPLE",
      "MUTUAL",
      "OPTIONAL_MUTUAL",
      "ISTIO_MUTUAL",
      "AUTO_PASSTHROUGH",
    ])
    .optional()
    .describe(
      "SIMPLE: the agent ends the client's TLS. MUTUAL: clients must show a certificate. OPTIONAL_MUTUAL: they may. The app learns of it in `x-forwarded-client-cert`. PASSTHROUGH, the default: what the client says goes on unread, by the `tls` rules of VirtualServices. ISTIO_MUTUAL: for callers within the mesh, whose agents come by its own mTLS. AUTO_PASSTHROUGH: for agents of other networks, whose mTLS goes on unread to the host that it is for (docs/tasks/gateways.md, Two sites).",
    ),
  credentialName: credential
    .optional()
    .describe(
      "The certificate, by its name: `meshctl secret create NAME` gives it to the config server, which sends it to the hosts that serve it. Or those hosts have `tls.crt` and `tls.key` in `/etc/ironmesh/credentials/NAME`, and `ca.crt` for MUTUAL; these come first. What changes holds for the next connection.",
    ),
  credentialNames: nonEmptyList(credential)
    .max(4)
    .optional()
    .describe("The same for several, such as one of RSA and one of ECDSA."),
  serverCertificate: file.optional().describe("The certificate, by a file on those hosts. PEM."),
  privateKey: file.optional().describe("Its key. PEM."),
  tlsCertificates: nonEmptyList(
    fields({
      serverCertificate: file.describe("The certificate's file."),
      privateKey: file.describe("Its key's file."),
    }),
  )
    .max(4)
    .optional()
    .describe("The same for several."),
  caCertificates: file
    .optional()
    .describe("Authorities whose clients are believed, for MUTUAL: a file on those hosts. PEM."),
  caCertCredentialName: credential
    .optional()
    .describe("The same, by the name of the credential that has them as `ca.crt`."),
  caCertCredentialNames: nonEmptyList(credential)
    .max(8)
    .optional()
    .describe("The same for several credentials: clients of each authority are believed."),
  caCrl: file.optional().describe("Certificates of clients that were revoked. PEM."),
  subjectAltNames: nonEmptyList(nonEmpty)
    .optional()
    .describe("Alternative names of a client's certificate. It must have one of these."),
  verifyCertificateHash: nonEmptyList(
    z.string().regex(/^(?:[0-9a-fA-F]{2}:?){31}[0-9a-fA-F]{2}$/, {
      error: "must be a SHA-256 in hexadecimal digits",
    }),
  )
    .optional()
    .describe("SHA-256 of clients' certificates. Others are refused."),
  verifyCertificateSpki: nonEmptyList(
    z.string().regex(/^[0-9A-Za-z+/]{43}=$/, { error: "must be a SHA-256 in base64" }),
  )
    .optional()
    .describe("SHA-256 of clients' public keys. Others are refused."),
  insecureSkipVerify: z
    .boolean()
    .optional()
    .describe("Lets clients in whose certificate nobody vouches for. Default false."),
  minProtocolVersion: z.enum(VERSIONS).optional().describe("Default TLSV1_2."),
  maxProtocolVersion: z.enum(VERSIONS).optional().describe("Default TLSV1_3."),
  cipherSuites: nonEmptyList(cipherSuite)
    .optional()
    .describe(
      "Of TLS 1.2 and older. Those of TLS 1.3 (`TLS_...`) cannot be chosen, and are not used, as in Istio. Default: the secure ones.",
    ),
}).check(across(checkTls));

function checkTls(given: TlsSpec, report: Report): void {
  const { mode = "PASSTHROUGH", privateKey, serverCertificate } = given;
  if ((privateKey === undefined) !== (serverCertificate === undefined))
    report("must have both serverCertificate and privateKey, or neither");
  const ways = (
    ["credentialName", "credentialNames", "serverCertificate", "tlsCertificates"] as const
  ).filter((name) => given[name] !== undefined);
  if (ways.length > 1) report(`must have only one of ${ways.join(", ")}`);
  if (given.httpsRedirect === true) return;
  if (mode === "ISTIO_MUTUAL" && ways.length > 0)
    report(`must not have ${ways.join(", ")} for ISTIO_MUTUAL: the mesh has its own certificates`);
  if (["SIMPLE", "MUTUAL", "OPTIONAL_MUTUAL"].includes(mode) && ways.length === 0)
    report(`needs a certificate for ${mode}: credentialName, or serverCertificate and privateKey`);
  const isMutual = mode === "MUTUAL" || mode === "OPTIONAL_MUTUAL";
  const caFields = (
    ["caCertificates", "caCertCredentialName", "caCertCredentialNames"] as const
  ).filter((name) => given[name] !== undefined);
  if (caFields.length > 1) report(`must have only one of ${caFields.join(", ")}`);
  const hasCa = given.credentialName ?? caFields[0];
  if (isMutual && hasCa === undefined)
    report(`needs the authorities of its clients for ${mode}`, "caCertificates");
}

interface TlsSpec {
  readonly mode?: string | undefined;
  readonly httpsRedirect?: boolean | undefined;
  readonly credentialName?: unknown;
  readonly credentialNames?: unknown;
  readonly serverCertificate?: unknown;
  readonly privateKey?: unknown;
  readonly tlsCertificates?: unknown;
  readonly caCertificates?: unknown;
  readonly caCertCredentialName?: unknown;
  readonly caCertCredentialNames?: unknown;
}
export type GatewayTlsSpec = z.infer<typeof gatewayTls>;
