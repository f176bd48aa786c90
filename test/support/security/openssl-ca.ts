// A company's CA hierarchy, made by the openssl command.
import { execFileSync } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";

/** The condition for `skipIf`. RHEL 8 and Debian 11 have OpenSSL 1.1, which lacks options that the tests use. */
export function lacksOpenssl(): boolean {
  const isOld = () =>
    execFileSync("openssl", ["version"], { encoding: "utf8" }).startsWith("OpenSSL 1.");
  const reason =
    needsProgram("openssl") ??
    (isOld() ? "needs OpenSSL 3 (micromamba install -c conda-forge openssl)" : undefined);
  return isSkipped("CAs from openssl", reason);
}

/** `openssl x509` would spend most of its time on reading the system's roots. */
export const OPENSSL_ENV = { ...process.env, SSL_CERT_FILE: "/dev/null" };

/** PEM. The runtime finds the primes several times faster than OpenSSL 3. */
export function rsaKeyPem(modulusLength: number, type: "pkcs1" | "pkcs8"): string {
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength });
  return String(privateKey.export({ type, format: "pem" }));
}

export interface OpensslCaOptions {
  /** Default: P-256. Keys are written as PKCS#1 or SEC1. */
  readonly key?: "RSA" | "P-256" | "P-384";
  /** Signs this request instead of creating a key. */
  readonly csr?: string;
  readonly days?: number;
  /** In the syntax of x509v3_config(5). */
  readonly extensions?: Readonly<Record<string, string>>;
}

/**
 * Creates a CA in a new subdirectory of `parent`, in the layout of Istio's cacerts, and returns its
 * path. `issuer` is an earlier result; undefined creates a root.
 */
export function opensslCa(parent: string, issuer?: string, options: OpensslCaOptions = {}): string {
  const { key = "P-256", csr, days = 1_000 } = options;
  const cwd = mkdtempSync(join(parent, "ca-"));
  const openssl = (words: string, ...more: string[]) =>
    execFileSync("openssl", [...words.split(" "), ...more], {
      cwd,
      encoding: "utf8",
      stdio: "pipe",
      env: OPENSSL_ENV,
    });
  const write = (name: string, text: string) => writeFileSync(join(cwd, name), text);
  const inherited = (name: string) => issuer && readFileSync(join(issuer, name), "utf8");
  if (csr === undefined)
    write(
      "ca-key.pem",
      key === "RSA" ? rsaKeyPem(2_048, "pkcs1") : openssl(`ecparam -genkey -name ${key}`),
    );
  write("ca.csr", csr ?? openssl(`req -new -key ca-key.pem -subj /O=Example/CN=${basename(cwd)}`));
  const extensions = {
    basicConstraints: "critical,CA:TRUE",
    keyUsage: "critical,keyCertSign",
    ...options.extensions,
  };
  write(
    "ca.conf",
    Object.entries(extensions)
      .filter(([, value]) => value !== "")
      .map((entry) => entry.join("="))
      .join("\n"),
  );
  const signer = issuer
    ? ["-CA", `${issuer}/ca-cert.pem`, "-CAkey", `${issuer}/ca-key.pem`]
    : ["-key", "ca-key.pem"];
  const certificate = openssl(`x509 -req -in ca.csr -extfile ca.conf -days ${days}`, ...signer);
  write("ca-cert.pem", certificate);
  write("cert-chain.pem", certificate + (inherited("cert-chain.pem") ?? ""));
  write("root-cert.pem", inherited("root-cert.pem") ?? certificate);
  return cwd;
}
