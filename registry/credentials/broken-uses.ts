// Finds the handshakes and logins that work with the stored secrets, and would fail with changed
// ones. It compares what each resource gets from its secrets before and after. Pure.

import type { X509Certificate } from "node:crypto";
import tls from "node:tls";
import { addTo } from "#agent/base/add-to.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { caCredentialOf } from "#agent/base/net/tls-settings.ts";
import { x509 } from "#agent/pki/x509-package.ts";
import { wildcardMatches } from "#agent/policy/match/hosts.ts";
import { isSignedBy, nameIn, readChain, viewOf } from "#registry/ca/check-credential.ts";
import type { MeshState } from "#registry/store/store.ts";
import { listSecretUses, type SecretUse } from "./secret-uses.ts";
import type { StoredCredential } from "./stored-secrets.ts";

export type SecretParts = Pick<StoredCredential, "pair" | "authorities" | "clientSecret">;

export interface SecretChange {
  readonly name: string;
  /** Undefined deletes the secret. `orderedNames` replaces the pair with a future one from ACME. */
  readonly after: (SecretParts & { readonly orderedNames?: readonly string[] }) | undefined;
  stored(name: string): SecretParts | undefined;
}

/** The leaf comes first. */
type Chain = readonly [X509Certificate, ...X509Certificate[]];

const NAMES_MAX = 5;
/** Extended key usages, RFC 5280 4.2.1.12. */
const FOR_CLIENTS = ["1.3.6.1.5.5.7.3.2", "2.5.29.37.0"];
const FAILING: Readonly<Record<SecretUse["is"], string>> = {
  server: "the TLS handshakes",
  client: "the TLS handshakes",
  authorities: "the TLS handshakes",
  login: "the logins",
};

/** Returns one line for each reason, with the resources that it affects. */
export function findBrokenUses(
  change: SecretChange,
  resources: MeshState["resources"],
  nowMs: number,
): string[] {
  const titles = new Map<string, string[]>();
  const reasons = new Map<string, string | undefined>();
  for (const { title, ...use } of listSecretUses(resources)) {
    if (!use.secrets.some((one) => [one, caCredentialOf(one)].includes(change.name))) continue;
    const key = JSON.stringify(use);
    if (!reasons.has(key)) reasons.set(key, findLoss(use, change, nowMs));
    const reason = reasons.get(key);
    if (reason !== undefined) addTo(titles, `${FAILING[use.is]}\n${reason}`, title);
  }
  return [...titles].map(([key, all]) => {
    const [failing, reason] = key.split("\n");
    return `fails ${failing} of ${formatList([...new Set(all)], NAMES_MAX)} (secret ${change.name}: ${reason})`;
  });
}

function findLoss(use: Omit<SecretUse, "title">, change: SecretChange, nowMs: number) {
  const { stored } = change;
  const next = (name: string) => (name === change.name ? change.after : stored(name));
  if (use.is === "authorities") {
    const trusted = (read: typeof stored) =>
      use.secrets
        .flatMap((one) => parse(read(one)?.authorities ?? read(caCredentialOf(one))?.authorities))
        .filter((ca) => isValid(ca, nowMs));
    const kept = new Set(trusted(next).map(identityOf));
    const lost = trusted(stored).filter((ca) => !kept.has(identityOf(ca)));
    if (lost.length === 0) return undefined;
    return `the CA ${formatList(lost.map(subjectOf), NAMES_MAX)} is no longer trusted`;
  }
  if (!use.secrets.includes(change.name)) return undefined;
  if (use.is !== "login") return findCertificateLoss(use, change, nowMs);
  const [before, after] = [stored(change.name)?.clientSecret, change.after?.clientSecret];
  if (before === undefined || before === after) return undefined;
  return after === undefined
    ? "it has no client secret"
    : "another client secret ends all sessions, and the provider must accept it";
}

function findCertificateLoss(
  { is, secrets, hosts = ["*"] }: Omit<SecretUse, "title">,
  { name, after, stored }: SecretChange,
  nowMs: number,
): string | undefined {
  const validChain = (secret: string): Chain[] => {
    const chain = chainOf(stored(secret));
    return chain !== undefined && validityProblem(chain, nowMs) === undefined ? [chain] : [];
  };
  const [old] = validChain(name);
  if (old === undefined) return undefined;
  // A server's other certificates may take over a name.
  const others = secrets.filter((one) => one !== name).flatMap(validChain);
  const served = is === "server" ? servedNames(viewOf(old[0]).names, hosts) : clientNames(old[0]);
  const lostNames = (names: readonly string[]) => {
    const all = [...names, ...others.flatMap(([leaf]) => viewOf(leaf).names)];
    const lost = served.filter((one) => !all.some((given) => covers(given, one)));
    return lost.length === 0
      ? undefined
      : `the certificate is not valid for ${formatList(lost, NAMES_MAX)}`;
  };
  if (after?.orderedNames !== undefined) return lostNames(after.orderedNames);
  const chain = chainOf(after);
  if (chain === undefined) return "it has no certificate";
  return (
    validityProblem(chain, nowMs) ??
    lostNames(is === "server" ? viewOf(chain[0]).names : clientNames(chain[0])) ??
    (is === "client" && isForClients(old[0]) && !isForClients(chain[0])
      ? "the certificate's extended key usage lacks clientAuth"
      : undefined) ??
    issuerProblem(old, chain, is === "server")
  );
}

function parse(pem: string | undefined): readonly X509Certificate[] {
  const read = readChain(pem ?? "");
  return read.ok ? read.value : [];
}

/** Omits the certificates that no client needs to reach the last issuer. */
function chainOf(secret: SecretParts | undefined): Chain | undefined {
  const [leaf, ...rest] = parse(secret?.pair);
  if (leaf === undefined) return undefined;
  const end = rest.findIndex((one, i) => !isSignedBy(rest[i - 1] ?? leaf, one));
  return [leaf, ...rest.slice(0, end < 0 ? undefined : end)];
}

const isValid = ({ validFrom, validTo }: X509Certificate, nowMs: number): boolean =>
  Date.parse(validFrom) <= nowMs && nowMs < Date.parse(validTo);

/** Clients ignore an expired cross-certificate further up, so only the first issuer counts. */
function validityProblem([leaf, issuer]: Chain, nowMs: number): string | undefined {
  const invalid = [leaf, issuer].find((one) => one !== undefined && !isValid(one, nowMs));
  if (invalid === undefined) return undefined;
  const [from, to] = [invalid.validFrom, invalid.validTo].map((one) => new Date(one).toISOString());
  const what = invalid === leaf ? "the certificate" : `its issuer ${subjectOf(invalid)}`;
  return `${what} is valid only from ${from} to ${to}`;
}

/** Peers trust the CA at the end of the old chain. A server's clients may trust public CAs too. */
function issuerProblem(old: Chain, chain: Chain, isServer: boolean): string | undefined {
  const top = old.at(-1) ?? old[0];
  const isRoot = top.subject === top.issuer;
  const reachesOldCa = (one: X509Certificate) =>
    one.issuer === top.issuer && (!isRoot || isSignedBy(one, top));
  if (chain.some(reachesOldCa) || (isServer && isPublic(chain))) return undefined;
  const { issuer } = chain.at(-1) ?? chain[0];
  return `the chain ends at ${nameIn(issuer) ?? "another CA"}, which peers may not trust: is an intermediate certificate missing?`;
}

const isPublic = (chain: Chain): boolean =>
  tls.rootCertificates
    .flatMap(parse)
    .some((root) => chain.some((one) => one.issuer === root.subject && isSignedBy(one, root)));

/** The names of a certificate for which a server with these hosts presents it. */
const servedNames = (names: readonly string[], hosts: readonly string[]): string[] => [
  ...new Set([
    ...hosts.filter((host) => names.some((name) => covers(name, host))),
    ...names.filter((name) => hosts.some((host) => wildcardMatches(host, name.toLowerCase()))),
  ]),
];

/** A certificate's wildcard matches one label (RFC 9525 6.3). */
const covers = (name: string, host: string): boolean =>
  [host, host.replace(/^[^.]+/, "*")].some((one) => one.toLowerCase() === name.toLowerCase());

/** The names by which a server can authorize the client. */
const clientNames = ({ subjectAltName, subject }: X509Certificate): string[] =>
  subjectAltName?.split(", ").map((entry) => entry.replace(/^[^:]+:/, "")) ?? [
    `${subject}`.replaceAll("\n", ", "),
  ];

function isForClients(leaf: X509Certificate): boolean {
  const { usages } =
    new x509.X509Certificate(leaf.toString()).getExtension(x509.ExtendedKeyUsageExtension) ?? {};
  return usages?.some((one) => FOR_CLIENTS.includes(`${one}`)) !== false;
}

const subjectOf = ({ subject }: X509Certificate): string => nameIn(subject) ?? "without a name";

/** A CA stays the same when its certificate is renewed. */
const identityOf = ({ subject, publicKey }: X509Certificate): string =>
  `${subject} ${publicKey.export({ type: "spki", format: "pem" })}`;
