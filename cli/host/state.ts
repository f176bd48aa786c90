// Reads and validates a member's state files for the CLI (docs/reference/files.md): its name,
// trusted roots and keys. Keys are never printed.
import { createPrivateKey, X509Certificate } from "node:crypto";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { codeOf, messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { readStateFile } from "#agent/io/read-state-file.ts";
import { AS_ROOT, type NotChecked } from "./finding.ts";

export interface FileMode {
  readonly path: string;
  readonly uid: number;
  /** Permission bits. */
  readonly mode: number;
}

export interface StoredCertificate {
  readonly identity: string;
  readonly notBeforeMs: number;
  readonly notAfterMs: number;
  /** The defect of the certificate or its key, if any. */
  readonly flaw: string | undefined;
}

export interface HostFiles {
  readonly host: string;
  readonly trustDomain: string;
  readonly servers: readonly string[];
  /** `servers`, and each server that the agent has learned since. Some may be gone for good. */
  readonly knownServers: readonly string[];
  readonly directory: FileMode;
  readonly files: readonly FileMode[];
  readonly roots: readonly Root[];
  /** The trust anchors that could be parsed. */
  readonly rootsPem: string;
  readonly certificates: readonly StoredCertificate[];
  /** The host's own certificate and key. Undefined if there is no usable one. */
  readonly own: { readonly cert: string; readonly key: string } | undefined;
  /** Paths of corrupt files. */
  readonly damaged: readonly string[];
}
export interface Root {
  /** SHA-256 of its DER in hex, as tokens pin it. */
  readonly sha256: string;
  readonly notBeforeMs: number;
  readonly notAfterMs: number;
}

const HOST_ACCOUNT = "/ns/ironmesh-system/sa/host.";

/** Returns undefined if this host has not joined. */
export function readHostFiles(stateDir: string): Result<HostFiles, NotChecked> | undefined {
  try {
    if (statSync(join(stateDir, "host.json"), { throwIfNoEntry: false }) === undefined)
      return undefined;
    return ok(readAll(stateDir));
  } catch (error) {
    if (codeOf(error) === "EACCES") return err(AS_ROOT);
    if (codeOf(error) === "ENOENT") return undefined;
    const why = messageOf(error);
    return err({ why, hint: "meshctl join - # with a new token; it rewrites the host's files" });
  }
}

interface Identity {
  readonly identity: string;
  readonly certificates: readonly string[];
  readonly keyPem: string;
}

function readAll(stateDir: string): HostFiles {
  const damaged: string[] = [];
  const host = readJson(join(stateDir, "host.json"), damaged);
  const stored = readJson(join(stateDir, "servers.json"), []);
  const learned = stored["joinedAtMs"] === host["joinedAtMs"] ? stored : {};
  const movedTo = textsIn(learned["movedTo"]);
  const servers = movedTo.length > 0 ? movedTo : textsIn(host["servers"]);
  const trust = readJson(join(stateDir, "trust.json"), damaged);
  const anchors = textsIn(trust["roots"]).filter((pem) => certificatesIn(pem).length > 0);
  const roots = anchors.flatMap((pem) => certificatesIn(pem));
  const directory = join(stateDir, "identities");
  const names = readdirSync(directory).filter((name) => name.endsWith(".json"));
  const identities = names.flatMap((name) => identityIn(join(directory, name), damaged));
  const certificates = identities.map((one) => validate(one, roots));
  const flawed = new Set(
    certificates.flatMap((one) => (one.flaw === undefined ? [] : one.identity)),
  );
  const own = identities.find(
    ({ identity }) => identity.includes(HOST_ACCOUNT) && !flawed.has(identity),
  );
  return {
    host: textIn(host["host"]),
    trustDomain: textIn(host["trustDomain"]),
    servers,
    knownServers: [...new Set([...servers, ...textsIn(learned["servers"])])],
    directory: modeOf(stateDir),
    files: ["host.json", "trust.json", ...names.map((name) => `identities/${name}`)].map((name) =>
      modeOf(join(stateDir, name)),
    ),
    roots: roots.map((root) => ({
      sha256: root.fingerprint256.replaceAll(":", "").toLowerCase(),
      notBeforeMs: Date.parse(root.validFrom),
      notAfterMs: Date.parse(root.validTo),
    })),
    rootsPem: anchors.join("\n"),
    certificates,
    own: own === undefined ? undefined : { cert: own.certificates.join("\n"), key: own.keyPem },
    damaged,
  };
}

function modeOf(path: string): FileMode {
  const { uid, mode } = statSync(path);
  return { path, uid, mode: mode & 0o777 };
}

function readJson(path: string, damaged: string[]): { readonly [name: string]: unknown } {
  try {
    const value: unknown = JSON.parse(readStateFile(path));
    if (typeof value === "object" && value !== null) return value as { [name: string]: unknown };
  } catch (error) {
    if (codeOf(error) === "EACCES") throw error;
  }
  damaged.push(path);
  return {};
}

const textIn = (value: unknown): string => (typeof value === "string" ? value : "");
const textsIn = (value: unknown): readonly string[] =>
  Array.isArray(value) ? value.filter((one) => typeof one === "string") : [];

function identityIn(path: string, damaged: string[]): readonly Identity[] {
  const { identity, certificates, keyPem } = readJson(path, damaged);
  const chain = textsIn(certificates);
  if (typeof identity === "string" && typeof keyPem === "string" && chain.length > 0)
    return [{ identity, certificates: chain, keyPem }];
  if (!damaged.includes(path)) damaged.push(path);
  return [];
}

function certificatesIn(pem: string): readonly X509Certificate[] {
  try {
    return [new X509Certificate(pem)];
  } catch {
    return []; // reported as a missing root or certificate
  }
}

/** Validates chain, key and name. Expiry is left to the checks, which have the time. */
function validate({ identity, certificates, keyPem }: Identity, roots: readonly X509Certificate[]) {
  const chain = certificates.flatMap(certificatesIn);
  const [leaf] = chain;
  if (leaf === undefined)
    return { identity, notBeforeMs: 0, notAfterMs: 0, flaw: "it is not a certificate" };
  return {
    identity,
    notBeforeMs: Date.parse(leaf.validFrom),
    notAfterMs: Date.parse(leaf.validTo),
    flaw: flawOf(leaf, chain, roots, { identity, keyPem }),
  };
}

function flawOf(
  leaf: X509Certificate,
  chain: readonly X509Certificate[],
  roots: readonly X509Certificate[],
  { identity, keyPem }: { readonly identity: string; readonly keyPem: string },
): string | undefined {
  if (leaf.subjectAltName !== `URI:${identity}`) return "it was issued for another identity";
  const isSigned = chain.every((one, i) => {
    const above = chain[i + 1];
    const issuers = above === undefined ? roots : [above];
    return issuers.some((issuer) => one.raw.equals(issuer.raw) || one.verify(issuer.publicKey));
  });
  if (!isSigned) return "it was not issued by a root that this host trusts";
  try {
    return leaf.checkPrivateKey(createPrivateKey(keyPem))
      ? undefined
      : "its private key does not match";
  } catch {
    return "its key cannot be read";
  }
}
