// How a client's agent secures connections to endpoints: Istio's ClientTLSSettings.
// https://istio.io/latest/docs/reference/config/networking/destination-rule/#ClientTLSSettings
import * as z from "zod";
import { across, fields, nonEmpty, nonEmptyList, type Report } from "../schema/schema-parts.ts";
import { CREDENTIAL_NAME } from "../session/credentials.ts";

const path = z
  .string()
  .regex(/^\/./, { error: "must be the absolute path of a file on the callers' hosts" });

/** Which fields each mode reads. Istio ignores the others, too, but for `sni` with ISTIO_MUTUAL: here agents name themselves. */
const READ_BY = {
  DISABLE: [],
  ISTIO_MUTUAL: ["subjectAltNames"],
  SIMPLE: [
    "credentialName",
    "caCertificates",
    "caCrl",
    "subjectAltNames",
    "sni",
    "insecureSkipVerify",
  ],
  MUTUAL: [
    "credentialName",
    "caCertificates",
    "caCrl",
    "subjectAltNames",
    "sni",
    "insecureSkipVerify",
    "clientCertificate",
    "privateKey",
  ],
} as const satisfies Readonly<Record<string, readonly string[]>>;

export const clientTls = fields(
  {
    mode: z
      .enum(["DISABLE", "SIMPLE", "MUTUAL", "ISTIO_MUTUAL"])
      .describe(
        "ISTIO_MUTUAL (default for endpoints with an agent): mTLS by identities of the mesh. DISABLE: plaintext. SIMPLE: TLS to a server outside of the mesh, whose certificate is verified. MUTUAL: the same, with a certificate of ours.",
      ),
    caCertificates: path
      .optional()
      .describe(
        "File of the authorities that the server's certificate must come from. Default: those that the host trusts.",
      ),
    caCrl: path.optional().describe("File of revoked certificates, of every authority concerned."),
    clientCertificate: path
      .optional()
      .describe("File of the certificate that the server is shown. MUTUAL needs it."),
    privateKey: path
      .optional()
      .describe("File of its key, readable for the agent's user. MUTUAL needs it."),
    credentialName: z
      .string()
      .regex(CREDENTIAL_NAME, { error: "must be a credential's name: a-z, 0-9, `-` and `.`" })
      .optional()
      .describe(
        "Instead of these files: `ca.crt`, and for MUTUAL `tls.crt` and `tls.key`, in `/etc/ironmesh/credentials/NAME` on the callers' hosts. `meshctl secret create NAME` gives them to hosts whose agents serve Gateways, and to those of Workloads that the rule's workloadSelector picks.",
      ),
    sni: nonEmpty
      .optional()
      .describe(
        "Server name that is asked for. Default: the Host of each request; for TCP, of the service.",
      ),
    subjectAltNames: nonEmptyList(nonEmpty)
      .optional()
      .describe(
        "The server's certificate must be for one of these names, addresses or URIs. Default: for the server name. With ISTIO_MUTUAL: identities that are accepted.",
      ),
    insecureSkipVerify: z
      .boolean()
      .optional()
      .describe("True: whoever answers is believed. Default false."),
  },
  {
    named: "ClientTls",
  },
).check(across(checkFiles), across(checkSkipVerify));

interface ClientTlsFields {
  readonly mode: string;
  readonly insecureSkipVerify?: boolean | undefined;
  readonly credentialName?: string | undefined;
  readonly caCertificates?: string | undefined;
  readonly caCrl?: string | undefined;
  readonly clientCertificate?: string | undefined;
  readonly privateKey?: string | undefined;
  readonly subjectAltNames?: readonly string[] | undefined;
}

function checkFiles(given: ClientTlsFields, report: Report): void {
  if (given.credentialName !== undefined) {
    for (const name of ["caCertificates", "clientCertificate", "privateKey"] as const)
      if (given[name] !== undefined) report("must not be there with credentialName", name);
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
      report("must not be there with insecureSkipVerify, which verifies nothing", name);
}

const isExternalMode = (mode: string): boolean => mode === "SIMPLE" || mode === "MUTUAL";

type Field = (typeof READ_BY)["MUTUAL"][number];

/** Fields that its mode does not read. */
export function ignoredTlsFields(tls: z.infer<typeof clientTls>): readonly Field[] {
  const read: readonly Field[] = READ_BY[tls.mode];
  return READ_BY.MUTUAL.filter((name) => tls[name] !== undefined && !read.includes(name));
}
