// Reads and validates the token and the TLS files for Consul. No message contains their content.

import { createPrivateKey, X509Certificate } from "node:crypto";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import type { ClientTls } from "#agent/io/http-client.ts";
import type { ConsulAccess } from "./access.ts";
import { ConsulFailure } from "./failure.ts";

export type ConsulTls = Pick<ClientTls, "cert" | "key"> & { readonly ca?: string };

const CERTIFICATES = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;
const KEYS = /-----BEGIN ((?:RSA |EC )?PRIVATE KEY)-----[^-]+-----END \1-----/g;

/** Undefined: no token is configured. Throws ConsulFailure. */
export function readConsulToken({ tokenFile, token }: ConsulAccess): string | undefined {
  if (tokenFile === undefined && token === undefined) return undefined;
  const text = (tokenFile && readText(tokenFile).trim()) || (token ?? "").trim();
  if (/^[\x21-\x7e]{1,256}$/.test(text)) return text;
  throw invalid(
    `${tokenFile ?? "CONSUL_HTTP_TOKEN"} must contain exactly one token`,
    "write Consul's SecretID there",
  );
}

/** Returns `known` itself if the files still have its content. Throws ConsulFailure. */
export function readConsulTls(access: ConsulAccess, known?: ConsulTls): ConsulTls {
  const { caFile, certFile, keyFile } = access;
  const ca =
    caFile &&
    filesAt(caFile)
      .map((file) => readPem(file, CERTIFICATES))
      .join("");
  const cert = certFile && readPem(certFile, CERTIFICATES);
  const key = keyFile && readPem(keyFile, KEYS);
  if (known !== undefined && known.ca === ca && known.cert === cert && known.key === key)
    return known;
  if (ca !== undefined) parsePem(caFile, "certificate", () => new X509Certificate(ca));
  const trust = ca === undefined ? {} : { ca };
  if (cert === undefined || key === undefined) return trust;
  const certificate = parsePem(certFile, "certificate", () => new X509Certificate(cert));
  const privateKey = parsePem(keyFile, "unencrypted private key", () => createPrivateKey(key));
  if (certificate.checkPrivateKey(privateKey)) return { ...trust, cert, key };
  throw invalid(
    `the key ${keyFile} does not belong to the certificate ${certFile}`,
    "install a matching pair, with the client's certificate first in its file",
  );
}

function parsePem<T>(file: string | undefined, what: string, parse: () => T): T {
  try {
    return parse();
  } catch {
    throw invalid(`${file} contains no ${what} in PEM format`, "replace the file");
  }
}

/** Includes subdirectories, as CONSUL_CAPATH does. */
const filesAt = (path: string): readonly string[] =>
  withFileErrors(path, () =>
    statSync(path).isDirectory()
      ? readdirSync(path, { recursive: true, encoding: "utf8" })
          .map((name) => join(path, name))
          .filter((file) => statSync(file, { throwIfNoEntry: false })?.isFile())
          .sort()
      : [path],
  );

/** One file may hold both a key and certificates, and Deno parses only the first block. */
const readPem = (file: string, blocks: RegExp): string =>
  (readText(file).match(blocks) ?? []).map((block) => `${block}\n`).join("");

const readText = (file: string): string => withFileErrors(file, () => readBoundedText(file));

function withFileErrors<T>(path: string, read: () => T): T {
  try {
    return read();
  } catch (cause) {
    throw invalid(
      `cannot read ${path} (${codeOf(cause) ?? messageOf(cause)})`,
      `check that it exists, and that user ${process.geteuid?.()} may read it; the systemd service cannot see /home, /root and /tmp`,
    );
  }
}

const invalid = (problem: string, hint: string): ConsulFailure =>
  new ConsulFailure("refused", `the credentials for Consul are unusable: ${problem}`, hint, false);
