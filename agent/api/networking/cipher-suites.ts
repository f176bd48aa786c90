// Reads a list of cipher suites for TLS 1.2 and older, as operators copy it from other servers.
// https://docs.openssl.org/3.0/man1/openssl-ciphers/

import { formatList } from "#agent/base/format/list-format.ts";

/** BoringSSL's suites that authenticate with a certificate, without 3DES. */
export const SUPPORTED_SUITES: readonly string[] = [
  ...[
    "AES128-GCM-SHA256",
    "AES256-GCM-SHA384",
    "CHACHA20-POLY1305",
    "AES128-SHA256",
    "AES128-SHA",
    "AES256-SHA",
  ].flatMap((cipher) => [`ECDHE-ECDSA-${cipher}`, `ECDHE-RSA-${cipher}`]),
  "AES128-GCM-SHA256",
  "AES256-GCM-SHA384",
  "AES128-SHA",
  "AES256-SHA",
];

const TLS_1_3 = /^TLS_(?:AES_128_GCM_SHA256|AES_256_GCM_SHA384|CHACHA20_POLY1305_SHA256)$/;
const SUITE_NAME = /^[A-Z]\w*[-_][\w-]+$/;
/** Exclusions that match no supported suite, and therefore always hold. */
const SATISFIED_EXCLUSION =
  /^@SECLEVEL=[0-2]$|^[!-](?:[ae]?NULL|ADH|CAMELLIA|3?DES|DSS|EXP(?:ORT)?|IDEA|LOW|MD5|PSK|RC4|SEED|SRP)$/;
const SEE_LIST = "docs/reference/gateways.md#cipher-suites lists the supported suites";
const NAMES_SHOWN_MAX = 12;

/** An entry can hold several names. IANA's names become OpenSSL's. */
export const suiteNames = (entries: readonly string[]): string[] => [
  ...new Set(entries.flatMap((entry) => entry.match(/[^\s,:]+/g) ?? []).map(opensslName)),
];

function opensslName(name: string): string {
  if (!name.includes("_WITH_")) return name;
  return name
    .replace(/^TLS_(?:RSA_WITH_)?|WITH_|CBC_|(?<=POLY1305)_SHA256/g, "")
    .replace(/AES_(\d+)/, "AES$1")
    .replaceAll("_", "-");
}

/**
 * Empty means the defaults. A list that only a newer server accepts stays whole, so that the runtime
 * enforces or rejects it.
 */
export const enabledSuites = (entries: readonly string[]): string[] =>
  suitesError(entries) === undefined ? supportedSuites(entries) : suiteNames(entries);

const supportedSuites = (entries: readonly string[]): string[] =>
  suiteNames(entries).filter((name) => SUPPORTED_SUITES.includes(name));

const unsupportedNames = (entries: readonly string[]): string[] =>
  suiteNames(entries).filter(
    (name) =>
      !SUPPORTED_SUITES.includes(name) && !TLS_1_3.test(name) && !SATISFIED_EXCLUSION.test(name),
  );

/** Returns a reason if skipping the unsupported entries could allow a suite that the list excludes. */
export function suitesError(entries: readonly string[]): string | undefined {
  const names = suiteNames(entries);
  if (names.length > 0 && names.every((name) => TLS_1_3.test(name))) return undefined;
  const unsupported = unsupportedNames(entries);
  if (supportedSuites(entries).length === 0)
    return `names no supported cipher suite for TLS 1.2: remove the field to use the defaults, or name some; ${adviceFor(unsupported)}`;
  const exclusions = unsupported.filter((name) => /^(?:[!-]|@SECLEVEL)/.test(name));
  if (exclusions.length === 0) return undefined;
  return `has ${shown(exclusions)}, which could exclude a listed suite: ${adviceFor(exclusions)}`;
}

/** Describes the entries of a valid list that have no effect. */
export function suitesWarnings(entries: readonly string[]): string[] {
  const warnings: string[] = [];
  const remaining = supportedSuites(entries).length;
  const unsupported = unsupportedNames(entries);
  if (unsupported.length > 0)
    warnings.push(
      `has unsupported entries, which are skipped: ${shown(unsupported)}. Clients can use the other ${remaining}; ${adviceFor(unsupported)}`,
    );
  if (remaining === 0)
    warnings.push(
      "has no effect, because the suites of TLS 1.3 are always enabled: remove it. Only `minProtocolVersion: TLSV1_3` disables the suites of TLS 1.2",
    );
  else if (suiteNames(entries).some((name) => TLS_1_3.test(name)))
    warnings.push("names suites of TLS 1.3, which are always enabled: remove those names");
  return warnings;
}

const adviceFor = (unsupported: readonly string[]): string =>
  unsupported.every((name) => SUITE_NAME.test(name))
    ? SEE_LIST
    : "OpenSSL's keywords are not expanded, so paste the output of `openssl ciphers 'YOUR LIST'`";

const shown = (names: readonly string[]): string => formatList(names, NAMES_SHOWN_MAX);
