// Schema of Istio's ServerTLSSettings: TLS between a Gateway's server and its clients.
// https://istio.io/latest/docs/reference/config/networking/gateway/#ServerTLSSettings
import * as z from "zod";
import {
  across,
  fields,
  nonEmpty,
  nonEmptyList,
  type Report,
} from "#agent/api/schema/schema-parts.ts";
import { CREDENTIAL_NAME } from "#agent/api/session/credentials.ts";
import { suitesError } from "./cipher-suites.ts";

const file = nonEmpty.check(
  across((path, report) => {
    if (!path.startsWith("/"))
      report("must be an absolute path on the hosts that serve the Gateway");
  }),
);
const credential = z
  .string()
  .regex(CREDENTIAL_NAME, {
    error: "must be a credential's name: a-z, 0-9, `-` and `.`",
  })
  .meta({ refersTo: "secret" });
const caCredential = credential.meta({ refersTo: "caSecret" });
const VERSIONS = ["TLS_AUTO", "TLSV1_0", "TLSV1_1", "TLSV1_2", "TLSV1_3"] as const;

export function checkSuites(entries: readonly string[], report: Report): void {
  const reason = suitesError(entries);
  if (reason !== undefined) report(reason);
}

const tlsShape = {
  httpsRedirect: z
    .boolean()
    .optional()
    .describe(
      "Redirects all requests for these hosts to the same URL with https, using 301. For protocol HTTP.",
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
      "SIMPLE: the agent terminates the client's TLS. MUTUAL: clients must present a certificate. OPTIONAL_MUTUAL: the certificate is optional. The app receives it in `x-forwarded-client-cert`. PASSTHROUGH (default): TLS is forwarded without decrypting, following the `tls` rules of VirtualServices. ISTIO_MUTUAL: for clients in the mesh, whose agents use mesh mTLS. AUTO_PASSTHROUGH: for agents in other networks and for `meshctl port-forward`, whose mTLS is forwarded to the target host without decrypting (docs/tasks/egress-and-sites.md, Two sites; docs/tasks/port-forward.md).",
    ),
  credentialName: credential
    .optional()
    .describe(
      "Name of the certificate. `meshctl resource secret create NAME` stores it on the config server, which sends it to the serving hosts. Files in `/etc/ironmesh/credentials/NAME` on those hosts take precedence: `tls.crt`, `tls.key`, and `ca.crt` for MUTUAL. Changes apply to new connections.",
    ),
  credentialNames: nonEmptyList(credential)
    .max(4)
    .optional()
    .describe("Like `credentialName`, for several certificates, such as one RSA and one ECDSA."),
  serverCertificate: file
    .optional()
    .describe("PEM file with the server certificate, on the serving hosts."),
  privateKey: file.optional().describe("PEM file with the private key."),
  tlsCertificates: nonEmptyList(
    fields(
      {
        serverCertificate: file.describe("Certificate file."),
        privateKey: file.describe("Private key file."),
      },
      { notYet: { caCertificates: "write it beside `tlsCertificates`" } },
    ),
  )
    .max(4)
    .optional()
    .describe("Several pairs of certificate and key files."),
  caCertificates: file
    .optional()
    .describe(
      "PEM file with the CAs trusted for client certificates, on the serving hosts. For MUTUAL.",
    ),
  caCertCredentialName: caCredential
    .optional()
    .describe("Like `caCertificates`, but names a credential that holds the CAs as `ca.crt`."),
  caCertCredentialNames: nonEmptyList(caCredential)
    .max(8)
    .optional()
    .describe(
      "Like `caCertCredentialName`, for several credentials. The CAs of all of them are trusted.",
    ),
  caCrl: file.optional().describe("PEM file with the revocation list for client certificates."),
  subjectAltNames: nonEmptyList(nonEmpty)
    .optional()
    .describe("The client's certificate must have one of these subject alternative names."),
  verifyCertificateHash: nonEmptyList(
    z.string().regex(/^(?:[0-9a-fA-F]{2}:?){31}[0-9a-fA-F]{2}$/, {
      error: "must be a SHA-256 in hexadecimal digits",
    }),
  )
    .optional()
    .describe("SHA-256 hashes of the accepted client certificates. Others are rejected."),
  verifyCertificateSpki: nonEmptyList(
    z.string().regex(/^[0-9A-Za-z+/]{43}=$/, { error: "must be a SHA-256 in base64" }),
  )
    .optional()
    .describe("SHA-256 hashes of the accepted client public keys. Others are rejected."),
  insecureSkipVerify: z
    .boolean()
    .optional()
    .describe("Accepts client certificates that no trusted CA issued. Default false."),
  minProtocolVersion: z
    .enum(VERSIONS)
    .optional()
    .describe("Default TLSV1_2. An older version also needs `cipherSuites`."),
  maxProtocolVersion: z.enum(VERSIONS).optional().describe("Default TLSV1_3."),
  cipherSuites: nonEmptyList(nonEmpty)
    .check(across(checkSuites))
    .optional()
    .describe(
      "Cipher suites for TLS 1.2 and older, by OpenSSL's or IANA's names. An item can hold several, separated by colons. Unsupported suites are skipped with a warning, if others remain. The suites of TLS 1.3 are always enabled. Default: ECDHE with AES-GCM or ChaCha20. See docs/reference/gateways.md, Cipher suites.",
    ),
  alpnProtocols: nonEmptyList(
    z.string().regex(/^[!-+\--~]{1,255}$/, "must be one name, such as h2"),
  )
    .max(16)
    .optional()
    .describe(
      "Protocols that the agent offers by ALPN when it terminates TLS, the preferred one first. `[http/1.1]` keeps clients from choosing HTTP/2. Default: `[h2, http/1.1, http/1.0]` for HTTPS, and none for TLS.",
    ),
};
const tlsFields = fields(tlsShape, {
  notYet: {
    ecdhCurves:
      "remove it, because the curves are fixed (docs/reference/gateways.md, Cipher suites)",
    signatureAlgorithms: "remove it, because the algorithms are fixed",
  },
});

export const gatewayTls = tlsFields.check(across(checkTls), across(checkUnused));

function checkUnused(given: GatewayTlsSpec, report: Report): void {
  const { mode, caCertificates, caCrl, credentialName, credentialNames } = given;
  if (given.alpnProtocols !== undefined && /PASSTHROUGH|ISTIO/.test(mode ?? "PASSTHROUGH"))
    report("needs the mode SIMPLE, MUTUAL or OPTIONAL_MUTUAL", "alpnProtocols");
  if (mode === "ISTIO_MUTUAL" && caCertificates !== undefined)
    report("must not be set for ISTIO_MUTUAL: the mesh has its own CA", "caCertificates");
  if (mode === "SIMPLE" && caCrl !== undefined && (credentialName ?? credentialNames) === undefined)
    report("must not be set for SIMPLE, which verifies no clients: write MUTUAL", "caCrl");
}

function checkTls(given: GatewayTlsSpec, report: Report): void {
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
    report(`needs CA certificates to verify clients for ${mode}`, "caCertificates");
}

export type GatewayTlsSpec = z.infer<typeof tlsFields>;
