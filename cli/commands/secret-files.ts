// Reads certificates from PEM files, or from Secrets and ConfigMaps as `kubectl get -o yaml` prints
// them.
import { isMapping } from "#agent/api/schema/document.ts";
import type { CredentialRequest } from "#agent/api/session/credentials.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";

export interface NamedCredential extends CredentialRequest {
  readonly name: string;
}

/** Key names in Kubernetes, and in Istio's older documents. */
const KEYS = {
  certificate: ["tls.crt", "cert"],
  key: ["tls.key", "key"],
  authorities: ["ca.crt", "cacert"],
} as const;
const REVOKED = ["ca.crl", "crl"];

/**
 * Returns all Secrets in the text, and the ConfigMaps with CA certificates. Other documents are
 * skipped.
 */
export async function readSecrets(text: string, file: string): Promise<readonly NamedCredential[]> {
  const { readYaml } = await import("#agent/api/yaml/documents.ts");
  const values = [...readYaml([{ location: file, text }])].flatMap(({ value, findings }) => {
    const broken = findings.find(({ is }) => is !== "merged_key");
    // After the colon, the parser's message may quote a private key.
    if (broken !== undefined)
      throw new CommandFailure(
        `${broken.location} ${broken.reason.replace(/(?<=^is not YAML):.*| \*.*/s, "")}`,
        "give the output of `kubectl get secret -o yaml`",
      );
    return isMapping(value) && Array.isArray(value["items"]) ? value["items"] : [value];
  });
  const secrets = values
    .filter(isMapping)
    .filter(
      ({ kind, data }) => kind === "Secret" || (kind === "ConfigMap" && hasCaCertificates(data)),
    );
  if (secrets.length === 0)
    throw new CommandFailure(
      `${file} has no Secret, and no ConfigMap with ca.crt`,
      "or give --cert and --key",
    );
  return secrets.map((secret) => readSecret(secret, file));
}

const hasCaCertificates = (data: unknown): boolean =>
  isMapping(data) && KEYS.authorities.some((key) => typeof data[key] === "string");

function readSecret(secret: { readonly [name: string]: unknown }, file: string): NamedCredential {
  const { kind, metadata } = secret;
  // A ConfigMap has plain text where a Secret has base64.
  const { data, stringData } =
    kind === "ConfigMap" ? { data: undefined, stringData: secret["data"] } : secret;
  const name = isMapping(metadata) ? metadata["name"] : undefined;
  if (typeof name !== "string") throw new CommandFailure(`a Secret in ${file} has no name`);
  const texts = new Map<string, string>();
  for (const [key, value] of Object.entries(isMapping(data) ? data : {}))
    if (typeof value === "string") texts.set(key, Buffer.from(value, "base64").toString("utf8"));
  for (const [key, value] of Object.entries(isMapping(stringData) ? stringData : {}))
    if (typeof value === "string") texts.set(key, value);
  const revoked = REVOKED.find((key) => texts.has(key));
  if (revoked !== undefined)
    throw usage(
      `Secret ${name} has ${revoked}, which the config server does not keep`,
      "put the list on the hosts as a file, name it in the Gateway (`caCrl`), and take it out of the Secret",
    );
  const partOf = (part: keyof typeof KEYS): string | undefined =>
    KEYS[part].map((key) => texts.get(key)).find((found) => found !== undefined);
  const parts = {
    certificate: partOf("certificate"),
    key: partOf("key"),
    authorities: partOf("authorities"),
  };
  if (Object.values(parts).every((part) => part === undefined))
    throw new CommandFailure(
      `Secret ${name} has no certificate`,
      "it must be of type kubernetes.io/tls, or have tls.crt and tls.key, or ca.crt",
    );
  return { name, ...parts };
}
