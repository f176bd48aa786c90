// Reads a directory in the layout of Istio's `cacerts` secret, and builds the chain to its root.
// Each error names the file, the problem and the next action.

import { createPrivateKey, type KeyObject, X509Certificate } from "node:crypto";
import { existsSync, statSync } from "node:fs";
import { join } from "node:path";
import { err, ok, type Result } from "#agent/base/result.ts";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import { sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { certificateOf } from "#agent/pki/certificate-cache.ts";
import { CHAIN_LENGTH_MAX } from "#agent/pki/chain-length.ts";
import { writePem } from "#agent/pki/pem.ts";
import { x509 } from "#agent/pki/x509-package.ts";
import { anchorOf, type Intermediate, subjectOf } from "./ca-chain.ts";
import type { Ca } from "./ca-files.ts";
import { isSignedBy, readChain, readKey } from "./check-credential.ts";

const FILE_BYTES_MAX = 65_536;
/** A server presents its leaf and the root too. */
const INTERMEDIATES_MAX = CHAIN_LENGTH_MAX - 2;
const RSA_BITS_MIN = 2_048;

export interface Cacerts {
  readonly rootPem: string;
  readonly intermediate: Intermediate;
  readonly warnings: readonly string[];
}

/** A validated CA, and its limitations as sentences for the operator. */
export interface CheckedCa {
  readonly ca: Ca;
  readonly warnings: readonly string[];
}

export interface ServerState {
  /** SHA-256 of the mesh's trust anchor. Undefined: the server has no root yet. */
  readonly caSha256: string | undefined;
  /** Absent: `caSha256` covers only the root. */
  readonly endorsementKeyPem?: string | undefined;
  /** PEM keys on the server, which replace an absent ca-key.pem. */
  readonly keys: readonly string[];
  readonly nowMs: number;
}

type Certificates = readonly X509Certificate[];
type FileName = "ca-cert.pem" | "cert-chain.pem" | "root-cert.pem";

export function readCacerts(directory: string, state: ServerState): Result<Cacerts, string> {
  const pathOf = (name: string): string => join(directory, name);
  if (existsSync(pathOf("ca-crl.pem")))
    return err(
      `${pathOf("ca-crl.pem")}: the mesh does not enforce CRLs: remove the file to import without it`,
    );
  const own = readFile(pathOf("ca-cert.pem"), readChain);
  if (!own.ok) return own;
  const roots = readFile(pathOf("root-cert.pem"), readChain);
  if (!roots.ok) return roots;
  const chainFile = pathOf("cert-chain.pem");
  const others = existsSync(chainFile) ? readFile(chainFile, readChain) : own;
  if (!others.ok) return others;
  const path = buildPath(own.value, others.value, roots.value, state);
  if (!path.ok) return err(`${pathOf(path.error.file)}: ${path.error.reason}`);
  const [certificatePem = "", ...issuers] = path.value.map(pemOf);
  const rootPem = issuers.pop() ?? "";
  const key = readKeyOf(certificatePem, pathOf("ca-key.pem"), state.keys);
  if (!key.ok) return key;
  const onlyOne = `${pathOf("root-cert.pem")} has several certificates: the mesh trusts only "${subjectOf(rootPem)}"`;
  return ok({
    rootPem,
    intermediate: { certificatePem, issuers, keyPem: key.value },
    warnings: roots.value.length > 1 ? [onlyOne] : [],
  });
}

/** Returns the certificates from the first of `own` to the root. */
export function buildPath(
  own: Certificates,
  others: Certificates,
  roots: Certificates,
  { caSha256, endorsementKeyPem, nowMs }: Omit<ServerState, "keys">,
): Result<Certificates, { readonly file: FileName; readonly reason: string }> {
  const refuse = (file: FileName, reason: string) => err({ file, reason });
  const [first] = own;
  if (first === undefined || isIssuedBy(first, first))
    return refuse(
      "ca-cert.pem",
      "it is self-signed: give an intermediate CA that your root signed",
    );
  const trusted = roots.filter(
    (one) =>
      caSha256 === undefined ||
      sha256OfAnchor(anchorOf(pemOf(one), endorsementKeyPem)) === caSha256,
  );
  if (trusted.length === 0)
    return refuse(
      "root-cert.pem",
      `this mesh has another root: import an intermediate of that root, or change the root with \`meshctl ca rotate --cacerts DIR\``,
    );
  const anchors = trusted.filter((one) => isIssuedBy(one, one));
  if (anchors.length === 0)
    return refuse(
      "root-cert.pem",
      "it is not self-signed: move it to cert-chain.pem, and give the root",
    );
  // A bundle can hold an expired certificate beside its replacement.
  const pool = [...own, ...others, ...anchors];
  const usable = pool.filter((one) => flawOf(one, 0, nowMs) === undefined);
  const path = shortestPath(first, usable, anchors) ?? shortestPath(first, pool, anchors);
  if (path === undefined)
    return refuse(
      "cert-chain.pem",
      "no chain leads from ca-cert.pem to root-cert.pem: add each CA between them, or correct the root",
    );
  if (path.length - 1 > INTERMEDIATES_MAX)
    return refuse(
      "cert-chain.pem",
      `it has more than ${INTERMEDIATES_MAX} intermediates: use a CA nearer to the root`,
    );
  const fileOf = (one: X509Certificate): FileName =>
    own.includes(one) ? "ca-cert.pem" : roots.includes(one) ? "root-cert.pem" : "cert-chain.pem";
  for (const [below, one] of path.entries()) {
    const flaw = flawOf(one, below, nowMs);
    if (flaw !== undefined) return refuse(fileOf(one), `"${subjectOf(pemOf(one))}" ${flaw}`);
  }
  return ok(path);
}

/**
 * Reads the certificate's key from a PKCS#1, SEC1 or PKCS#8 file, and returns it as PKCS#8 PEM.
 * `fallbacks` are PEM keys to try if the file is absent.
 */
export function readKeyOf(
  certificatePem: string,
  path: string,
  fallbacks: readonly string[] = [],
): Result<string, string> {
  const matches = (key: KeyObject) => new X509Certificate(certificatePem).checkPrivateKey(key);
  const name = subjectOf(certificatePem);
  if (!existsSync(path)) {
    const known = fallbacks.find((pem) => matches(createPrivateKey(pem)));
    if (known !== undefined) return ok(known);
    return err(`${path}: the file is missing: give the key of "${name}"`);
  }
  const key = readFile(path, readKey);
  if (!key.ok) return key;
  if (!matches(key.value))
    return err(`${path}: the key belongs to another certificate: give the key of "${name}"`);
  return ok(String(key.value.export({ type: "pkcs8", format: "pem" })));
}

function readFile<T>(path: string, parse: (text: string) => Result<T, string>): Result<T, string> {
  const stats = statSync(path, { throwIfNoEntry: false });
  if (stats === undefined)
    return err(`${path}: the file is missing: see \`meshctl ca import --help\``);
  if (!stats.isFile() || stats.size > FILE_BYTES_MAX)
    return err(`${path}: give a regular file of at most ${FILE_BYTES_MAX} bytes`);
  const parsed = parse(readBoundedText(path));
  return parsed.ok ? parsed : err(`${path}: ${parsed.error}`);
}

export const pemOf = (one: X509Certificate): string => writePem(one.raw, "CERTIFICATE");

export const isIssuedBy = (one: X509Certificate, issuer: X509Certificate): boolean =>
  one.issuer === issuer.subject && isSignedBy(one, issuer);

/** A breadth-first search, because a cross-signed CA has several certificates. */
function shortestPath(
  first: X509Certificate,
  pool: readonly X509Certificate[],
  anchors: readonly X509Certificate[],
): readonly X509Certificate[] | undefined {
  const paths = new Map([[first, [first]]]);
  for (const [last, path] of paths) {
    if (anchors.includes(last)) return path;
    for (const next of pool)
      if (!paths.has(next) && isIssuedBy(last, next)) paths.set(next, [...path, next]);
  }
  return undefined;
}

/**
 * Explains the common mistakes, which a trial certificate cannot attribute to a file. `below` is
 * the number of CAs under this one.
 */
function flawOf(one: X509Certificate, below: number, nowMs: number): string | undefined {
  const parsed = certificateOf(pemOf(one));
  if (parsed.notAfter.getTime() <= nowMs)
    return `expired at ${parsed.notAfter.toISOString()}: give a renewed certificate`;
  if (parsed.notBefore.getTime() > nowMs)
    return `is valid only from ${parsed.notBefore.toISOString()}: wait, or set this machine's clock`;
  const { ca, pathLength = below } = parsed.getExtension(x509.BasicConstraintsExtension) ?? {};
  if (ca !== true) return "is not a CA: get a certificate with basicConstraints CA:TRUE";
  if (pathLength < below)
    return `has path length ${pathLength}, and this chain needs ${below}: use a CA that may sign other CAs`;
  const usages = parsed.getExtension(x509.KeyUsagesExtension)?.usages;
  if (usages !== undefined && (usages & x509.KeyUsageFlags.keyCertSign) === 0)
    return "may not sign certificates: get a certificate with keyUsage keyCertSign";
  const purposes = parsed.getExtension(x509.ExtendedKeyUsageExtension)?.usages;
  const { serverAuth, clientAuth } = x509.ExtendedKeyUsage;
  if (purposes !== undefined && !(purposes.includes(serverAuth) && purposes.includes(clientAuth)))
    return "restricts the extended key usage: get a certificate with serverAuth and clientAuth";
  const key = parsed.publicKey.algorithm as { modulusLength?: number; namedCurve?: string };
  const isSupported =
    (key.modulusLength ?? 0) >= RSA_BITS_MIN || /^P-(256|384)$/.test(key.namedCurve ?? "");
  return isSupported
    ? undefined
    : "has an unsupported key: use RSA (2048 bits or more), P-256 or P-384";
}
