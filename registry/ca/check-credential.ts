// Validates a gateway certificate uploaded by an operator. Rejects, with an explanation, anything
// that browsers or agents would reject.
import { createPrivateKey, type KeyObject, X509Certificate } from "node:crypto";
import { createSecureContext } from "node:tls";
import {
  type CertificateView,
  type CredentialRequest,
  EXPIRES_SOON_MS,
} from "#agent/api/session/credentials.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { inChainOrder } from "#agent/contracts/certificates/chain-order.ts";
import { warningPeriodMs } from "#agent/contracts/certificates/expiry.ts";
import { x509 } from "#agent/pki/x509-package.ts";

export interface CheckedCredential {
  readonly pair?: string;
  readonly clientSecret?: string;
  readonly authorities?: string;
  readonly certificate?: CertificateView;
  readonly warnings: readonly string[];
}

/** Extended key usage, RFC 5280 4.2.1.12. */
const FOR_SERVERS = "1.3.6.1.5.5.7.3.1";
const FOR_ALL = "2.5.29.37.0";
const KINDS = "get a certificate with an RSA (2048 bits or more), P-256 or P-384 key";

export function isSignedBy(one: X509Certificate, issuer: X509Certificate): boolean {
  try {
    return one.verify(issuer.publicKey);
  } catch {
    return false; // Deno throws for a curve that it does not support
  }
}

/** The browsers' minimum (CA/Browser Forum, Baseline Requirements 6.1.5). */
const RSA_BITS_MIN = 2_048;

/**
 * Validates a certificate with its key, client CAs, or both. The error states the problem and the
 * fix.
 */
export function checkCredential(
  given: CredentialRequest,
  nowMs: number,
): Result<CheckedCredential, string> {
  const { certificate, key, authorities, clientSecret } = given;
  const parts = checkParts(given);
  if (!parts.ok) return parts;
  // An empty file is a mistake, and must not remove the stored value.
  const pair =
    certificate !== undefined && key !== undefined ? checkPair(certificate, key, nowMs) : undefined;
  if (pair?.ok === false) return pair;
  const clientCas = authorities === undefined ? undefined : readChain(authorities);
  if (clientCas?.ok === false) return err(`the client CA certificates: ${clientCas.error}`);
  const nonCa = clientCas?.value.find((one) => !one.ca && !isSignedBy(one, one));
  if (nonCa !== undefined)
    return err(
      `the client CA certificates: ${nameIn(nonCa.subject)} is not a CA: give the certificate that signed the clients' certificates`,
    );
  const expired = clientCas?.value.filter((one) => Date.parse(one.validTo) <= nowMs) ?? [];
  const expiryWarnings = expired.map(
    (one) =>
      `CA ${nameIn(one.subject)} expired on ${dateOf(Date.parse(one.validTo))}: its clients are rejected`,
  );
  return ok({
    ...pair?.value,
    ...(clientSecret === undefined ? {} : { clientSecret }),
    warnings: [...(pair?.value.warnings ?? []), ...expiryWarnings],
    ...(clientCas === undefined ? {} : { authorities: clientCas.value.map(String).join("") }),
  });
}

function checkParts({
  certificate,
  key,
  authorities,
  clientSecret,
}: CredentialRequest): Result<undefined, string> {
  if (clientSecret !== undefined && certificate !== undefined)
    return err("a secret has a certificate or a client secret: create two secrets");
  // RFC 6749 A.2.
  if (clientSecret !== undefined && !/^[ -~]{1,4096}$/.test(clientSecret))
    return err("the client secret must be one line of ASCII: give a file with only the secret");
  if ((certificate === undefined) !== (key === undefined))
    return err("a certificate and its key belong together: give both");
  if ((certificate ?? authorities ?? clientSecret) === undefined)
    return err(
      "the secret is empty: give a certificate with its key, client CA certificates, or both",
    );
  return ok(undefined);
}

function checkPair(
  certificate: string,
  keyPem: string,
  nowMs: number,
): Result<CheckedCredential, string> {
  const chain = readChain(certificate);
  if (!chain.ok) return err(`the certificate: ${chain.error}`);
  const key = readKey(keyPem);
  if (!key.ok) return key;
  const ordered = inChainOrder(chain.value);
  const [leaf, ...intermediates] = ordered;
  const flaw = leaf && flawOf(leaf, intermediates, key.value, nowMs);
  if (leaf === undefined || flaw !== undefined) return err(flaw ?? "there is no certificate");
  const view = viewOf(leaf);
  const pair = key.value.export({ type: "pkcs8", format: "pem" }) + ordered.map(String).join("");
  try {
    createSecureContext({ key: pair, cert: pair }); // the same call that gateways make
  } catch {
    return err(`gateways cannot use this key: ${KINDS}`);
  }
  return ok({
    pair,
    certificate: view,
    warnings: warningsOf(leaf, intermediates, view, nowMs),
  });
}

function flawOf(
  leaf: X509Certificate,
  intermediates: readonly X509Certificate[],
  key: KeyObject,
  nowMs: number,
): string | undefined {
  if (!leaf.checkPrivateKey(key))
    return "the key does not match the certificate: give the key that the certificate was requested with";
  const { modulusLength: bits = RSA_BITS_MIN } = key.asymmetricKeyDetails ?? {};
  if (bits < RSA_BITS_MIN)
    return `the key has ${bits} bits, and clients require ${RSA_BITS_MIN}: get a certificate with a longer key`;
  // Under Deno, the runtime's `keyUsage` is the other extension of that name.
  const { usages } =
    new x509.X509Certificate(leaf.toString()).getExtension(x509.ExtendedKeyUsageExtension) ?? {};
  if (usages?.some((one) => one === FOR_SERVERS || one === FOR_ALL) === false)
    return "the certificate is not for servers: get one whose extended key usage has serverAuth";
  const until = Date.parse(leaf.validTo);
  if (until <= nowMs) return `the certificate expired on ${dateOf(until)}: give a renewed one`;
  const isSigned = intermediates.length === 0 || intermediates.some((one) => isSignedBy(leaf, one));
  return isSigned
    ? undefined
    : "no other certificate of the chain has signed this one: give the chain as the CA issued it (fullchain.pem)";
}

function warningsOf(
  leaf: X509Certificate,
  intermediates: readonly X509Certificate[],
  { names, issuer, notBeforeMs, notAfterMs }: CertificateView,
  nowMs: number,
): string[] {
  return [
    ...(names.length > 0
      ? []
      : [
          "the certificate has no subject alternative names: browsers reject it, whatever its subject",
        ]),
    ...(notBeforeMs <= nowMs
      ? []
      : [`the certificate is valid only from ${dateOf(notBeforeMs)} on`]),
    ...(notAfterMs - nowMs > warningPeriodMs(notAfterMs - notBeforeMs, EXPIRES_SOON_MS)
      ? []
      : [`the certificate expires on ${dateOf(notAfterMs)}: renew it soon`]),
    ...(leaf.publicKey.asymmetricKeyType === "ed25519"
      ? [`browsers reject Ed25519 keys: ${KINDS}`]
      : []),
    ...intermediates
      .filter((one, i) => !isSignedBy(intermediates[i - 1] ?? leaf, one))
      .map(
        (one) =>
          `${nameIn(one.subject)} has not signed the certificate before it: check that the chain needs it`,
      ),
    ...(intermediates.length > 0 || isSignedBy(leaf, leaf)
      ? []
      : [
          `the chain has no intermediate certificates: clients that do not trust ${issuer} reject it. CAs provide the full chain as fullchain.pem`,
        ]),
  ];
}

const dateOf = (ms: number): string => new Date(ms).toISOString().slice(0, 10);

/** The CN or O of a subject or issuer. */
export const nameIn = (text: string | undefined): string | undefined =>
  /^(?:CN|O)=(.+)$/m.exec((text ?? "").split("\n").reverse().join("\n"))?.[1];

export function viewOf(leaf: X509Certificate): CertificateView {
  const names = (leaf.subjectAltName ?? "").split(", ").flatMap((entry) => {
    const [, name] = /^(?:DNS|IP Address):(.+)$/.exec(entry) ?? [];
    return name ?? [];
  });
  return {
    names,
    issuer: nameIn(leaf.issuer) ?? "its issuer",
    notBeforeMs: Date.parse(leaf.validFrom),
    notAfterMs: Date.parse(leaf.validTo),
  };
}

const BLOCK = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;
const CHAIN_MAX = 256;

/**
 * Parses PEM certificates. Ignores text between the blocks, because some tools write a certificate
 * dump there.
 */
export function readChain(pem: string): Result<readonly X509Certificate[], string> {
  const blocks = pem.match(BLOCK) ?? [];
  if (blocks.length === 0)
    return err("it is not PEM, which has a line -----BEGIN CERTIFICATE-----");
  if (blocks.length > CHAIN_MAX) return err(`it has more than ${CHAIN_MAX} certificates`);
  try {
    return ok(blocks.map((block) => new X509Certificate(block)));
  } catch {
    return err("it is damaged: copy the file again");
  }
}

export function readKey(pem: string): Result<KeyObject, string> {
  const [block] =
    /-----BEGIN ((?:[A-Z]+ )?PRIVATE KEY)-----[\s\S]+?-----END \1-----/.exec(pem) ?? [];
  if (block === undefined)
    return err("the key is not PEM, which has a line -----BEGIN PRIVATE KEY-----");
  if (/ENCRYPTED/.test(block))
    return err("the key has a passphrase: remove it with `openssl pkey -in FILE -out NEW_FILE`");
  try {
    return ok(createPrivateKey(block));
  } catch {
    return err(
      `the key is damaged, or of a type that clients do not support: copy the file again, or ${KINDS}`,
    );
  }
}
