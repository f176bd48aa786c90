// Checks that the author of a change still has its access. A change may reach the hosts minutes
// after its request, so a stolen token could otherwise act after its revocation.
import { isAdmin, type Role } from "#agent/api/operator/roles.ts";
import type { OperatorAccess, PendingRecord, Store } from "#registry/store/store.ts";
import type { SessionStore } from "./session-store.ts";

export interface AuthorDeps {
  readonly store: Pick<Store, "access">;
  readonly userSessions: Pick<SessionStore, "rolesOf">;
}

/** False once the token or session is revoked, replaced or suspended, or has lost a role. */
export function isAuthorized(
  { credential: { sha256, roles } }: Pick<PendingRecord, "credential">,
  { operators, secrets }: OperatorAccess,
  userSessions: AuthorDeps["userSessions"],
): boolean {
  const operator = operators.find((one) => one.secretSha256 === sha256);
  const now: readonly Role[] = operator?.roles ?? userSessions.rolesOf(sha256, secrets);
  const isIncluded = (role: Role) =>
    now.includes(role) || (role === "port-forward" && now.length > 0);
  return isAdmin(now) || roles.every(isIncluded);
}
