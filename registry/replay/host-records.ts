// Reduces hosts' call records to the attributes that the operator may see.
import type { CallGroup } from "#agent/api/messages/call-record.ts";
import { mayTap, type Role } from "#agent/api/operator/roles.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";

export const mayTapGroup = (roles: readonly Role[], { connection }: CallGroup): boolean =>
  mayTap(roles, connection.workload.split("/")[0] || SYSTEM_NAMESPACE);

/**
 * Removes paths, hosts and addresses, for an operator without the tap role. That happens before the
 * replay, because the effect of a crafted policy would otherwise reveal them.
 */
export const withoutTapData = ({ connection, calls }: CallGroup): CallGroup => ({
  connection: {
    ...connection,
    source: undefined,
    destination: undefined,
    serverName: connection.isTls ? undefined : "",
  },
  calls: calls.map(({ request, ...counts }) => ({
    ...counts,
    request: request && {
      ...request,
      path: request.path === "*" ? "*" : undefined,
      authority: undefined,
    },
  })),
});
