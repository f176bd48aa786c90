// The one place that turns a change of a host's record into revocations. Every commit and every join
// passes through it, and stores the result in the same transaction. Pure.
import { HOUR_MS, type Revocation } from "#agent/api/session/revocations.ts";
import { LEAF_LIFETIME_MAX_MS } from "#agent/contracts/certificates/expiry.ts";
import { generationOf, grantIdOf, membershipIdOf } from "#registry/ca/membership-serial.ts";
import type { HostRecord } from "#registry/store/store.ts";

export interface RevocationContext {
  readonly atMs: number;
  /** A host certificate can be renewed for this long after its issue, at a restored server too. */
  readonly renewableMs?: number | undefined;
  /** No operator made the change. */
  readonly isRoutine?: boolean;
}

/** `after` is undefined for a removed host. */
export function revocationsOf(
  before: HostRecord | undefined,
  after: HostRecord | undefined,
  { atMs, renewableMs = 0, isRoutine }: RevocationContext,
): readonly Revocation[] {
  if (before === undefined) return [];
  // The lifetime may have been longer before, or at another server. One hour covers clock skew.
  const expiresHour = Math.ceil((atMs + Math.max(LEAF_LIFETIME_MAX_MS, renewableMs)) / HOUR_MS) + 1;
  const common = { host: before.name, atMs: Math.floor(atMs), expiresHour };
  const id = membershipIdOf(before);
  if (after === undefined || membershipIdOf(after) !== id)
    return [{ ...common, id, reason: isRoutine ? "left" : "removed", generation: 0 }];
  return before.serviceAccounts.flatMap((account) => {
    const [reason, generation] = [reasonOf(before, after, account), generationOf(before, account)];
    return reason ? { ...common, id: grantIdOf(before, account), reason, account, generation } : [];
  });
}

function reasonOf(
  before: HostRecord,
  after: HostRecord,
  account: string,
): Revocation["reason"] | undefined {
  if (after.serviceAccounts.includes(account))
    return generationOf(after, account) === generationOf(before, account) ? undefined : "reissued";
  // Unlike a withdrawal, this leaves no WorkloadGroup closed on the host, and the grant may return.
  if (before.delegatedAccounts?.includes(account) && !after.delegatedAccounts?.includes(account))
    return "undone";
  const isUndone = after.step?.phase === "rolled_back" && before.step?.phase !== "rolled_back";
  return isUndone && after.step?.granted === account ? "undone" : "withdrawn";
}

/** Returns the record with which later certificates of the account get a new id. */
export function withNextGeneration(
  host: HostRecord,
  { account, generation }: Pick<Revocation, "account" | "generation">,
): HostRecord {
  if (account === undefined || generation < generationOf(host, account)) return host;
  return { ...host, grantGenerations: { ...host.grantGenerations, [account]: generation + 1 } };
}

export const withWithdrawal = (host: HostRecord, { account = "", reason, atMs }: Revocation) =>
  reason === "withdrawn" && !host.serviceAccounts.includes(account)
    ? { ...host, withdrawnAtMs: { ...host.withdrawnAtMs, [account]: atMs } }
    : host;
