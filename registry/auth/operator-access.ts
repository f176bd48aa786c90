// Computes changes to operators and join tokens: create, set roles, extend, revoke. Pure: the store
// calls these functions inside its transaction.
import type { RevokedGroupTokens } from "#agent/api/operator/operator-api.ts";
import { claimsText } from "#agent/api/operator/pipelines.ts";
import { isAdmin, normalizeRoles, type Role } from "#agent/api/operator/roles.ts";
import { labelsText } from "#agent/api/summary.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import {
  type Access,
  type AccessChange,
  DEAD_TOKEN_RETENTION_MS,
  type OperatorRecord,
  TOKEN_ID_CHARS,
  type TokenRecord,
} from "#registry/store/store.ts";
import { isExpired } from "./operator-token.ts";

export const OPERATORS_MAX = 1_000;
export const OPERATOR_TTL_DEFAULT_MS = 90 * 86_400_000;
export const OPERATOR_TTL_MIN_MS = 1_000;
export const OPERATOR_TTL_MAX_MS = 366 * 86_400_000;

/** The operator making the change, and the time. */
export interface Actor {
  readonly user: string;
  readonly atMs: number;
}

export interface NewOperator {
  readonly name: string;
  readonly ttlMs: number;
  /** Undefined: keep the roles of the operator whose token this replaces. */
  readonly roles?: readonly Role[] | undefined;
  /** True: an existing operator of that name gets this token, and the old token is revoked. */
  readonly replaces: boolean;
  readonly secretSha256: string;
}

export const isUsable = ({ usedAtMs, expiresAtMs }: TokenRecord, nowMs: number): boolean =>
  usedAtMs === undefined && nowMs < expiresAtMs;

export const createOperator =
  (wanted: NewOperator, { user, atMs }: Actor) =>
  ({
    operators,
    tokens,
  }: Access): Result<AccessChange, "operator_exists" | "too_many_operators" | "roles_required"> => {
    const dead = operators.filter((one) => isExpired(one, atMs - DEAD_TOKEN_RETENTION_MS));
    const { name, secretSha256, replaces } = wanted;
    const before = operators.find((one) => one.name === name);
    if (before !== undefined && !replaces && !isExpired(before, atMs))
      return err("operator_exists");
    if (before === undefined && operators.length - dead.length >= OPERATORS_MAX)
      return err("too_many_operators");
    const roles = wanted.roles ?? (replaces ? before?.roles : undefined);
    if (roles === undefined) return err("roles_required");
    const operator: OperatorRecord = {
      name,
      secretSha256,
      roles: normalizeRoles(roles),
      createdAtMs: atMs,
      expiresAtMs: atMs + wanted.ttlMs,
      createdBy: user,
    };
    const verb = before === undefined ? "create operator" : "replace the token of operator";
    const limits = isAdmin(roles) ? "" : ` (${operator.roles.join(", ")})`;
    // An admin's group tokens survive, because routine rotation must not stop a fleet from scaling.
    // After a leak, revoke the operator instead.
    const revocable = tokens.filter(({ group }) => group === undefined || !isAdmin(roles));
    const { removeTokens, actions } = revokeJoinTokensOf(name, revocable, atMs);
    return ok({
      putOperators: [operator],
      removeOperators: dead.map((one) => one.name),
      removeTokens,
      user,
      actions: [`${verb} ${name}${limits}`, ...actions],
      atMs,
    });
  };

/**
 * Changes the roles and keeps the token. If the operator is no longer an admin, their unused join
 * tokens are revoked.
 */
export const setRoles =
  (name: string, roles: readonly Role[], { user, atMs }: Actor) =>
  ({ operators, tokens }: Access): Result<AccessChange, "not_found"> => {
    const before = operators.find((one) => one.name === name);
    if (before === undefined) return err("not_found");
    const operator = { ...before, roles: normalizeRoles(roles) };
    const { removeTokens, actions } = revokeJoinTokensOf(name, isAdmin(roles) ? [] : tokens, atMs);
    const [old, now] = [before, operator].map((one) => one.roles.join(", "));
    return ok({
      putOperators: [operator],
      removeTokens,
      user,
      actions: [`change the roles of operator ${name} from ${old} to ${now}`, ...actions],
      atMs,
    });
  };

/** Extends the token's expiry. Never shortens it. */
export const extendOperator =
  (name: string, ttlMs: number, { user, atMs }: Actor) =>
  ({ operators }: Access): Result<AccessChange, "not_found"> => {
    const before = operators.find((one) => one.name === name);
    if (before === undefined) return err("not_found");
    const expiresAtMs = Math.max(before.expiresAtMs ?? 0, atMs + ttlMs);
    const actions = [`extend operator ${name} until ${new Date(expiresAtMs).toISOString()}`];
    return ok({ putOperators: [{ ...before, expiresAtMs }], user, actions, atMs });
  };

/** Revokes the operator and the unused join tokens that they created. */
export const revokeOperator =
  (name: string, { user, atMs }: Actor) =>
  ({ operators, tokens }: Access): Result<AccessChange, "not_found"> => {
    if (!operators.some((one) => one.name === name)) return err("not_found");
    const { removeTokens, actions } = revokeJoinTokensOf(name, tokens, atMs);
    return ok({
      removeOperators: [name],
      removeTokens,
      user,
      actions: [`revoke operator ${name}`, ...actions],
      atMs,
    });
  };

export const revokeToken =
  (id: string, { user, atMs }: Actor) =>
  ({ tokens }: Access): Result<AccessChange, "not_found"> => {
    const found = tokens.find(
      (one) => one.secretSha256.slice(0, TOKEN_ID_CHARS) === id && isUsable(one, atMs),
    );
    if (found === undefined) return err("not_found");
    const actions = [revokedLine(found)];
    return ok({ removeTokens: [found.secretSha256], user, actions, atMs });
  };

/** Revokes the unused join tokens that the operator created. */
export function revokeJoinTokensOf(
  name: string,
  tokens: readonly TokenRecord[],
  nowMs: number,
): Required<Pick<AccessChange, "removeTokens" | "actions">> {
  const joinTokens = joinTokensCreatedBy(name, tokens, nowMs);
  return {
    removeTokens: joinTokens.map((one) => one.secretSha256),
    actions: joinTokens.map(revokedLine),
  };
}

/** The groups whose tokens a change revokes. `tokens` is the list before the change. */
export function revokedGroupTokens(
  tokens: readonly TokenRecord[],
  { removeTokens = [] }: AccessChange,
): RevokedGroupTokens {
  const revoked = tokens.filter(({ secretSha256 }) => removeTokens.includes(secretSha256));
  const groups = new Set(revoked.flatMap(({ group, rule }) => (rule ? [] : (group?.name ?? []))));
  const rules = revoked.flatMap(({ rule }) => rule?.name ?? []);
  return {
    ...(groups.size > 0 && { groupsThatLostTokens: [...groups].sort() }),
    ...(rules.length > 0 && { removedRules: rules.sort() }),
  };
}

/** Ids of the usable group tokens that the operator created. */
export const groupTokensOf = (name: string, tokens: readonly TokenRecord[], nowMs: number) =>
  joinTokensCreatedBy(name, tokens, nowMs).flatMap(({ group, secretSha256 }) =>
    group === undefined ? [] : secretSha256.slice(0, TOKEN_ID_CHARS),
  );

/**
 * The usable join tokens that the operator created. Anyone who had the operator's token may have
 * copied these.
 */
const joinTokensCreatedBy = (name: string, tokens: readonly TokenRecord[], nowMs: number) =>
  tokens.filter((one) => one.createdBy === name && isUsable(one, nowMs));

function revokedLine({ host, group, rule, secretSha256 }: TokenRecord): string {
  if (rule !== undefined) return `remove join rule ${rule.name}`;
  return group === undefined
    ? `revoke join token for host ${host}`
    : `revoke token ${secretSha256.slice(0, TOKEN_ID_CHARS)} of group ${group.name}`;
}

/** What a join rule admits and grants, for the audit log and the review of a restore. */
export function ruleText({ rule, host, group, serviceAccounts, labels }: TokenRecord): string {
  const { method, issuer, ca, claims = {} } = rule ?? {};
  const all = claimsText(claims); // may list a thousand keys
  const bound =
    all.length > 2_000 ? `${all.slice(0, 2_000)}... with the hash ${sha256Hex(all)}` : all;
  const machines = [method, issuer, ca && `CA file ${sha256Hex(ca)}`, bound];
  const grants = serviceAccounts.join(", ") || "-";
  const from = group?.from === undefined ? "" : ` from ${group.from.join(", ")}`;
  return `up to ${group?.hostsMax} hosts ${host} of group ${group?.name}${from}, labels ${labelsText(labels)}, grants ${grants}, for ${machines.filter(Boolean).join(" ")}`;
}
