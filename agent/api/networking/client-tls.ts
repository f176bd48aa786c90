// Schema of Istio's ClientTLSSettings: how a client's agent secures connections to endpoints.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/#ClientTLSSettings
import * as z from "zod";
import {
  across,
  fields,
  nonEmpty,
  nonEmptyList,
  type Report,
} from "#agent/api/schema/schema-parts.ts";
import { CREDENTIAL_NAME } from "#agent/api/session/credentials.ts";

const path = z
  .string()
  .regex(/^\/./, { error: "must be the absolute path of a file on the clients' hosts" });

const SERVER_FIELDS = [
  "credentialName",
  "caCertificates",
  "caCrl",
  "subjectAltNames",
  "sni",
  "insecureSkipVerify",
] as const;

/**
 * The fields that each mode uses. Istio also ignores the others, except `sni` with ISTIO_MUTUAL.
 * Here, agents set that server name themselves.
 */
const READ_BY = {
  DISABLE: [],
  ISTIO_MUTUAL: ["subjectAltNames"],
  SIMPLE: SERVER_FIELDS,
  MUTUAL: [...SERVER_FIELDS, "clientCertificate", "privateKey"],
} as const satisfies Readonly<Record<string, readonly string[]>>;

const tlsFields = fields(
  {
    mode: z
      .enum(["DISABLE", "SIMPLE", "MUTUAL", "ISTIO_MUTUAL"])
      .describe(
        "ISTIO_MUTUAL (default for endpoints with an agent): mTLS with mesh identities, also to Istio's sidecars. DISABLE: plaintext. SIMPLE: TLS to an external server, whose certificate is verified. MUTUAL: the same, with a client certificate.",
      ),
    caCertificates: path
      .optional()
      .describe(
        "File with the CAs that must have issued the server's certificate. Default: the host's trusted CAs.",
      ),
    caCrl: path
      .optional()
      .describe("Certificate revocation list file. It must cover every CA involved."),
    clientCertificate: path
      .optional()
      .describe("File with the client certificate. Required for MUTUAL."),
    privateKey: path
      .optional()
      .describe(
        "File with the client's private key, readable by the agent's user. Required for MUTUAL.",
      ),
    credentialName: z
      .string()
      .meta({ refersTo: "caSecret" })
      .regex(CREDENTIAL_NAME, { error: "must be a credential's name: a-z, 0-9, `-` and `.`" })
      .optional()
      .describe(
        "Alternative to the file fields. Reads `ca.crt`, and for MUTUAL `tls.crt` and `tls.key`, from `/etc/ironmesh/credentials/NAME` on the clients' hosts. `meshctl resource secret create NAME` distributes them to hosts that serve Gateways, and to hosts of Workloads that the rule's workloadSelector selects.",
      ),
    sni: nonEmpty
      .optional()
      .describe(
        "Server name (SNI) to send. Default: the Host header of each request, or the service's host for TCP.",
      ),
    subjectAltNames: nonEmptyList(nonEmpty)
      .optional()
      .describe(
        "The server's certificate must match one of these names, addresses or URIs. Default: the server name. With ISTIO_MUTUAL, the accepted identities.",
      ),
    insecureSkipVerify: z
      .boolean()
      .optional()
      .describe("Skips verification of the server's certificate. Default false."),
  },
  {
    named: "ClientTls",
    notYet: { caCertCredentialName: "store the CAs as `ca.crt` of `credentialName`" },
  },
);

export const clientTls = tlsFields.check(across(checkFiles), across(checkSkipVerify));

type ClientTlsFields = z.infer<typeof tlsFields>;

function checkFiles(given: ClientTlsFields, report: Report): void {
  if (given.credentialName !== undefined) {
    for (const name of ["caCertificates", "caCrl", "clientCertificate", "privateKey"] as const)
      if (given[name] !== undefined) report("must not be set together with credentialName", name);
  } else if (given.mode === "MUTUAL")
    for (const name of ["clientCertificate", "privateKey"] as const)
      if (given[name] === undefined) report("is missing: MUTUAL needs it", name);
}

function checkSkipVerify(given: ClientTlsFields, report: Report): void {
  const { mode, insecureSkipVerify } = given;
  if (insecureSkipVerify !== true || !isExternalMode(mode)) return;
  const idle = ["caCertificates", "subjectAltNames", "caCrl"] as const;
  for (const name of mode === "SIMPLE" ? ([...idle, "credentialName"] as const) : idle)
    if (given[name] !== undefined)
      report("must not be set together with insecureSkipVerify, which disables verification", name);
}

const isExternalMode = (mode: string): boolean => mode === "SIMPLE" || mode === "MUTUAL";

type Field = (typeof READ_BY)["MUTUAL"][number];

/** The fields that are set but ignored in this mode. */
export function ignoredTlsFields(tls: z.infer<typeof clientTls>): readonly Field[] {
  const read: readonly Field[] = READ_BY[tls.mode];
  return READ_BY.MUTUAL.filter((name) => tls[name] !== undefined && !read.includes(name));
}
