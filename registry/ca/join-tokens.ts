// Creates and validates join tokens, which admit one host or a group of hosts. The host gets the
// token text; the store gets a record without the secret.

import { isIP } from "node:net";
import type { TokenGroup } from "#agent/api/operator/operator-api.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import {
  isGrantableAccount,
  isHostName,
  isNamePattern,
  TOKEN_ACCOUNTS_MAX,
  TOKEN_ADDRESSES_MAX,
  writeJoinToken,
} from "#agent/api/session/join-token.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";
import { hashOfSecret, makeSecret } from "./secrets.ts";

export const TOKEN_TTL_DEFAULT_MS = 3_600_000;
export const TOKEN_TTL_MIN_MS = 1_000;
export const TOKEN_TTL_MAX_MS = 7 * 86_400_000;
/** A group token stays in a launch template for months. */
export const GROUP_TOKEN_TTL_MAX_MS = 366 * 86_400_000;
/** Limit on one host's service accounts, summed over all tokens and operator grants. */
export const HOST_ACCOUNTS_MAX = 1_024;

/**
 * Optional fields, copied unchanged from the grant to the record. The HTTP route validates them.
 */
interface Extras {
  readonly labels?: { readonly [name: string]: string };
  readonly removeAfterMs?: number;
  readonly group?: TokenGroup;
}

export interface JoinGrant extends Extras {
  /** With `group`: a name pattern. */
  readonly host: string;
  /** `NAMESPACE/ACCOUNT` */
  readonly serviceAccounts: readonly string[];
  /** The host's addresses. Empty: use the address from which its agent connects. */
  readonly addresses: readonly string[];
  readonly ttlMs: number;
}

export interface JoinTokenRecord extends Omit<JoinGrant, "ttlMs"> {
  readonly secretSha256: string;
  readonly createdBy: string;
  readonly createdAtMs: number;
  readonly expiresAtMs: number;
}

export interface CreatedToken {
  /** The token text (`im1....`). It is shown only once. */
  readonly text: string;
  readonly record: JoinTokenRecord;
}

export function makeJoinToken(
  grant: JoinGrant,
  from: {
    readonly servers: readonly string[];
    readonly caSha256: string;
    readonly user: string;
    readonly nowMs: number;
    /** Service accounts that the host already has. */
    readonly existingAccounts?: readonly string[];
  },
): Result<CreatedToken, readonly Problem[]> {
  const problems = problemsOfGrant(grant, from.existingAccounts ?? []);
  if (problems.length > 0) return err(problems);
  const { host, serviceAccounts, addresses, ttlMs, ...extras } = grant;
  const secret = makeSecret();
  const expiresAtMs = from.nowMs + ttlMs;
  const { servers, caSha256 } = from;
  return ok({
    text: writeJoinToken({ servers, caSha256, host, serviceAccounts, expiresAtMs, secret }),
    record: {
      secretSha256: hashOfSecret(secret),
      host,
      serviceAccounts,
      addresses,
      createdBy: from.user,
      createdAtMs: from.nowMs,
      expiresAtMs,
      ...extras,
    },
  });
}

/**
 * Validates service accounts for a grant. `existingAccounts` are those that the host already has;
 * they count towards the limits.
 */
export function problemsOfAccounts(
  serviceAccounts: readonly string[],
  existingAccounts: readonly string[],
): Problem[] {
  const problems: Problem[] = [];
  const report = (path: string, reason: string) =>
    problems.push({ path, reason, severity: "error" });
  if (new Set([...existingAccounts, ...serviceAccounts]).size > HOST_ACCOUNTS_MAX) {
    report("serviceAccounts", `a host can have at most ${HOST_ACCOUNTS_MAX}: remove some first`);
  }
  for (const [i, account] of serviceAccounts.entries()) {
    if (account.startsWith(`${SYSTEM_NAMESPACE}/`)) {
      report(
        `serviceAccounts[${i}]`,
        `must not be in ${SYSTEM_NAMESPACE}: that namespace is reserved for the mesh`,
      );
    } else if (!isGrantableAccount(account)) {
      report(`serviceAccounts[${i}]`, "must be NAMESPACE/ACCOUNT, such as `default/reviews`");
    }
  }
  return problems;
}

export function problemsOfGrant(
  { host, serviceAccounts, addresses, ttlMs, group }: JoinGrant,
  existingAccounts: readonly string[],
): Problem[] {
  const problems: Problem[] = [];
  const report = (path: string, reason: string) =>
    problems.push({ path, reason, severity: "error" });
  if (serviceAccounts.length > TOKEN_ACCOUNTS_MAX) {
    report("serviceAccounts", `has more than ${TOKEN_ACCOUNTS_MAX} items`);
  }
  if (group === undefined && !isHostName(host))
    report("host", "must be a name of lower-case DNS labels, such as `vm-1`");
  if (group !== undefined && !isNamePattern(host))
    report("host", "must be fixed text with one `*`, such as `web-*`");
  if (group !== undefined && addresses.length > 0)
    report("addresses", "cannot be stated for a group: each host has its own");
  problems.push(...problemsOfAccounts(serviceAccounts, existingAccounts));
  if (addresses.length > TOKEN_ADDRESSES_MAX) {
    report("addresses", `has more than ${TOKEN_ADDRESSES_MAX} items`);
  }
  for (const [i, address] of addresses.entries()) {
    if (isIP(address) === 0) report(`addresses[${i}]`, "must be an IP address");
  }
  const ttlMaxMs = group === undefined ? TOKEN_TTL_MAX_MS : GROUP_TOKEN_TTL_MAX_MS;
  if (!Number.isInteger(ttlMs) || ttlMs < TOKEN_TTL_MIN_MS || ttlMs > ttlMaxMs) {
    report("ttlMs", `must be from ${TOKEN_TTL_MIN_MS} to ${ttlMaxMs} milliseconds`);
  }
  return problems;
}
