// Certificate chains as companies' CAs make them, created with openssl, and the expected verdicts.
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { ChainRefusal } from "#agent/pki/verify-chain.ts";
import type { CaKeyPair } from "#agent/pki/x509.ts";
import { OPENSSL_ENV, rsaKeyPem } from "./openssl-ca.ts";

interface CaSpec {
  /** Equal names share their key. Default: the CA's position. */
  readonly name?: string;
  /** Position of the issuer. Default: the previous CA. A CA at its own position is self-signed. */
  readonly by?: number;
  /** A curve, or the bits of an RSA key. */
  readonly key?: string | number;
  /** In the syntax of x509v3_config(5). An empty value omits a default. */
  readonly extensions?: Readonly<Record<string, string>>;
  /** More arguments of `openssl x509`. */
  readonly args?: string;
}

export interface ChainCase {
  /** The last CA signs the leaf. */
  readonly cas: readonly CaSpec[];
  /** Positions of the trusted CAs. Default: the first. */
  readonly roots?: readonly number[];
  /** Positions of the CAs that follow the leaf. Default: all but the first, last first. */
  readonly sent?: readonly number[];
  /** Addresses in the leaf. */
  readonly ips?: readonly string[];
  readonly refusal?: ChainRefusal;
}

const issuerWith = (extensions: Record<string, string>): CaSpec[] => [{}, { extensions }];
const constrained = (nameConstraints: string): CaSpec[] => [...issuerWith({ nameConstraints }), {}];
const plain = (length: number): CaSpec[] => Array.from({ length }, () => ({}));
const EXPIRED = "-days -1";
const PAST_DATES = "-not_before 20200101000000Z -not_after 20210101000000Z";
const PSS = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest";
/** An old root, a new root, the new root signed by the old one, and the issuer. */
const crossSigned = (args = ""): CaSpec[] => [
  {},
  { name: "new", by: 1 },
  { name: "new", by: 0, args },
  { by: 1 },
];
const renewedRoot: CaSpec[] = [{ name: "root", args: EXPIRED }, { name: "root", by: 1 }, {}];

/** The leaf's names are spiffe://mesh.corp.test/... and server.corp.test. */
export const CHAIN_CASES: Readonly<Record<string, ChainCase>> = {
  "RSA keys": { cas: [{ key: 2048 }, { key: 2048 }] },
  "P-384 keys": { cas: [{ key: "P-384" }, { key: "P-384", args: "-sha384" }] },
  "a P-521 root": { cas: [{ key: "P-521" }, { args: "-sha512" }] },
  "a P-384 root that signs with SHA-512": { cas: [{ key: "P-384" }, { args: "-sha512" }] },
  "an RSA-PSS signature": { cas: [{ key: 2048 }, { args: PSS }] },
  "a root that is self-signed with SHA-1": { cas: [{ key: 2048, args: "-sha1" }, {}] },
  "an intermediate signed with SHA-1": {
    cas: [{ key: 2048 }, { args: "-sha1" }],
    refusal: "weak_algorithm",
  },
  "an RSA root of 1024 bits": { cas: [{ key: 1024 }, {}], refusal: "weak_key" },
  "an arbitrary key identifier": { cas: issuerWith({ subjectKeyIdentifier: "0102030405" }) },
  "no key identifier": { cas: issuerWith({ subjectKeyIdentifier: "none" }) },
  "a root without key usage": { cas: [{ extensions: { keyUsage: "" } }, {}] },
  "the extensions of AD CS and Vault": {
    cas: issuerWith({
      keyUsage: "digitalSignature,keyCertSign,cRLSign",
      "1.3.6.1.4.1.311.20.2": "ASN1:BMPSTRING:SubCA",
      "1.3.6.1.4.1.311.21.1": "ASN1:INTEGER:0",
      certificatePolicies: "1.3.6.1.4.1.311.21.8.1234567.7654321.1.400",
      crlDistributionPoints: "URI:ldap:///CN=Root?certificateRevocationList",
      authorityInfoAccess: "caIssuers;URI:http://pki.corp.test/ca,OCSP;URI:http://pki.corp.test/",
      authorityKeyIdentifier: "keyid,issuer:always",
      subjectAltName: "DNS:ca.corp.test,email:pki@corp.test",
    }),
  },
  "critical policies": { cas: issuerWith({ certificatePolicies: "critical,2.5.29.32.0" }) },
  "a required policy": {
    cas: issuerWith({ policyConstraints: "requireExplicitPolicy:0" }),
    refusal: "unknown_critical_extension",
  },
  "a CA for both TLS purposes": { cas: issuerWith({ extendedKeyUsage: "serverAuth,clientAuth" }) },
  "a CA for code signing": {
    cas: issuerWith({ extendedKeyUsage: "codeSigning" }),
    refusal: "wrong_issuer_purpose",
  },
  "a CA for any purpose": {
    cas: issuerWith({ extendedKeyUsage: "anyExtendedKeyUsage" }),
    refusal: "wrong_issuer_purpose",
  },
  "six intermediates": { cas: plain(7) },
  "seven intermediates": { cas: plain(8), refusal: "chain_too_long" },
  "unordered intermediates": { cas: plain(4), sent: [1, 3, 2] },
  "an intermediate as the only root": {
    cas: plain(3),
    roots: [1],
    sent: [2],
    refusal: "untrusted_issuer",
  },
  "a cross-certificate to the old root": { cas: crossSigned(), sent: [3, 2] },
  "a cross-certificate above the trusted root": { cas: crossSigned(), roots: [1], sent: [3, 2] },
  "an expired, unneeded cross-certificate": {
    cas: crossSigned(EXPIRED),
    roots: [0, 1],
    sent: [3, 2],
  },
  "an expired, needed cross-certificate": {
    cas: crossSigned(EXPIRED),
    sent: [3, 2],
    refusal: "expired",
  },
  "an untrusted root before its cross-certificate": {
    cas: crossSigned(),
    sent: [3, 1, 2],
    refusal: "untrusted_issuer",
  },
  "an expired root before its renewal": { cas: renewedRoot, roots: [0, 1], sent: [2] },
  "an expired root after its renewal": { cas: renewedRoot, roots: [1, 0], sent: [2] },
  "a permitted URI host": { cas: constrained("critical,permitted;URI:mesh.corp.test") },
  "a permitted URI domain": { cas: constrained("permitted;URI:.CORP.test") },
  "only the parent URI host permitted": {
    cas: constrained("permitted;URI:corp.test"),
    refusal: "name_not_permitted",
  },
  "an excluded URI": { cas: constrained("excluded;URI:.corp.test"), refusal: "name_excluded" },
  "another URI excluded": { cas: constrained("excluded;URI:other.test") },
  "a permitted DNS domain": { cas: constrained("critical,permitted;DNS:corp.test") },
  "a DNS suffix inside a label": {
    cas: constrained("permitted;DNS:orp.test"),
    refusal: "name_not_permitted",
  },
  "a DNS name that the root excludes": {
    cas: [{ extensions: { nameConstraints: "excluded;DNS:.corp.test" } }, {}],
    refusal: "name_excluded",
  },
  "an empty excluded DNS name": {
    cas: constrained("DER:3006a10430028200"),
    refusal: "name_excluded",
  },
  "address constraints and no address": {
    cas: constrained("critical,permitted;IP:10.0.0.0/255.0.0.0,excluded;IP:::/::"),
  },
  "a permitted address": {
    cas: constrained("permitted;IP:10.0.0.0/255.0.0.0"),
    ips: ["10.1.2.3"],
    refusal: "unsupported_name_constraint",
  },
  "an excluded address": {
    cas: constrained("excluded;IP:0.0.0.0/0.0.0.0"),
    ips: ["10.1.2.3"],
    refusal: "unsupported_name_constraint",
  },
  "empty permitted names, as AD CS writes them": {
    cas: constrained("DER:3014a01230028100300282003004a402300030028700"),
  },
  "critical policies in the root": {
    cas: [{ extensions: { certificatePolicies: "critical,2.5.29.32.0" } }, {}],
  },
  "a root for code signing": {
    cas: [{ extensions: { extendedKeyUsage: "codeSigning" } }, {}],
    refusal: "wrong_issuer_purpose",
  },
  "an expired root": { cas: [{ args: EXPIRED }, {}], refusal: "expired" },
  "an RSA-PSS signature with the longest salt": {
    cas: [{ key: 2048 }, { args: PSS.replace("digest", "max") }],
    refusal: "weak_algorithm",
  },
  "an MD5 signature": { cas: [{ key: 2048 }, { args: "-md5" }], refusal: "weak_algorithm" },
  "a permitted directory name": { cas: constrained("critical,permitted;dirName:corp") },
  "an excluded directory name": {
    cas: constrained("excluded;dirName:corp"),
    refusal: "name_excluded",
  },
  "another directory name permitted": {
    cas: constrained("permitted;dirName:other"),
    refusal: "name_not_permitted",
  },
  "constraints on other name forms": {
    cas: constrained("permitted;email:.corp.test,permitted;otherName:msUPN;UTF8:.corp.test"),
  },
  "a CA's mailbox outside the constraints": {
    cas: [
      ...constrained("permitted;email:corp.test"),
      { extensions: { subjectAltName: "email:a@other.test" } },
    ],
    refusal: "name_not_permitted",
  },
};

const DEFAULTS = { basicConstraints: "critical,CA:true", keyUsage: "critical,keyCertSign,cRLSign" };
const DIRECTORY_NAMES = "[corp]\nDC=test\nO=CORP\n[other]\nO=Other\n";

/** Creates the CAs in `directory`, where later calls reuse the keys. */
export function createCas(directory: string, cas: readonly CaSpec[]): CaKeyPair[] {
  const openssl = (args: string): Buffer =>
    execFileSync("openssl", args.trim().split(" "), {
      cwd: directory,
      stdio: "pipe",
      env: OPENSSL_ENV,
    });
  const read = (file: string): string => readFileSync(join(directory, file), "utf8");
  const keyOf = (at: number): string => `${cas[at]?.name ?? at}-${cas[at]?.key ?? ""}.key`;
  return cas.map((ca, at) => {
    const { name = at, by = Math.max(at - 1, 0), key = "P-256", args = "" } = ca;
    const own = keyOf(at);
    if (!existsSync(join(directory, own))) {
      if (typeof key === "number") writeFileSync(join(directory, own), rsaKeyPem(key, "pkcs8"));
      else openssl(`genpkey -algorithm EC -pkeyopt group:${key} -out ${own}`);
      openssl(`req -new -key ${own} -subj /DC=test/O=Corp/CN=ca-${name} -out ${own}.csr`);
    }
    const lines = Object.entries({ ...DEFAULTS, ...ca.extensions }).map(([field, value]) =>
      value === "" ? "" : `${field}=${value}\n`,
    );
    writeFileSync(join(directory, "extensions"), lines.join("") + DIRECTORY_NAMES);
    const signer = by === at ? `-key ${own}` : `-CA ${by}.pem -CAkey ${keyOf(by)}`;
    // From 3.4 on, OpenSSL takes dates, and rejects negative days.
    const hasDates = args.includes(EXPIRED) && !/^OpenSSL 3\.[0-3]\./.test(`${openssl("version")}`);
    const options = hasDates ? args.replace(EXPIRED, PAST_DATES) : args;
    openssl(`x509 -req -in ${own}.csr ${signer} -extfile extensions -out ${at}.pem ${options}`);
    return { certificatePem: read(`${at}.pem`), keyPem: read(own) };
  });
}
