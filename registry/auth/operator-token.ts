// Authenticates operator tokens. Tokens are 256 random bits and stored as hashes, so they cannot be
// guessed and need no slow hash.
import {
  isAdmin,
  normalizeRoles,
  type Role,
  tappableNamespaces,
  tapperOf,
  writableNamespaces,
  writerOf,
} from "../../agent/api/operator/roles.ts";
import { err, ok, type Result } from "../../agent/base/result.ts";
import { areEqualHashes, hashOfSecret } from "../ca/secrets.ts";
import type { OperatorRecord, Store } from "../store/store.ts";

export type OperatorRefusal = "unknown" | "expired";

export const tokenHashOf = ({ secretSha256, readOnlySha256 }: OperatorRecord): string =>
  readOnlySha256 ?? secretSha256;

export const rolesOf = ({ readOnlySha256, writes = [], taps = [] }: OperatorRecord): Role[] =>
  readOnlySha256 === undefined
    ? ["admin"]
    : normalizeRoles(["read", ...writes.map(writerOf), ...taps.map(tapperOf)]);

/**
 * The stored form of a token with these roles. An older server treats a writer's token as
 * read-only.
 */
export function tokenFields(
  sha256: string,
  roles: readonly Role[],
): Pick<OperatorRecord, "secretSha256" | "readOnlySha256" | "writes" | "taps"> {
  if (isAdmin(roles)) return { secretSha256: sha256 };
  const [writes, taps] = [
    writableNamespaces(normalizeRoles(roles)),
    tappableNamespaces(normalizeRoles(roles)),
  ];
  return {
    secretSha256: "",
    readOnlySha256: sha256,
    ...(writes.length === 0 ? {} : { writes }),
    ...(taps.length === 0 ? {} : { taps }),
  };
}

export const isExpired = ({ expiresAtMs }: OperatorRecord, wallMs: number): boolean =>
  expiresAtMs !== undefined && wallMs >= expiresAtMs;

/**
 * Finds the operator for a token. Called on every request, so revocation and expiry take effect at
 * once.
 */
export async function operatorOf(
  store: Store,
  secret: string | undefined,
  wallMs: number,
): Promise<Result<OperatorRecord, OperatorRefusal>> {
  if (secret === undefined || secret === "") return err("unknown");
  const hash = hashOfSecret(secret);
  const operators = await store.operators();
  const [operator] = operators.filter((one) => areEqualHashes(tokenHashOf(one), hash));
  if (operator === undefined) return err("unknown");
  return isExpired(operator, wallMs) ? err("expired") : ok(operator);
}

export const OPERATOR_REFUSALS: Readonly<Record<OperatorRefusal, string>> = {
  unknown: "the operator token is unknown or revoked",
  expired: "the operator token has expired",
};

/** Recovery hint that works even when all operators are locked out. */
export const NEW_OPERATOR_TOKEN =
  "get a new token from another operator (`meshctl operator create NAME`), or as root on the server's machine (`--state-dir`); then run `meshctl login`";
