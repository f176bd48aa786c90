// Formats the audit records of calls that AUDIT policies match, and of users' tunnels. They have no
// query, body or token, and each value from the client is bounded, so that the line fits into a syslog message of 8 KiB.
import { asciiJson, auditJson } from "#agent/api/operator/audit.ts";
import { USER_PREFIX } from "#agent/api/security/user-principals.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import type { Caller } from "#agent/policy/request-view.ts";

const POLICIES_MAX = 8;
const PATH_CHARS_MAX = 2_048;
const VALUE_CHARS_MAX = 256;

interface AuditMatch {
  readonly namespace: string;
  /** `NAMESPACE/NAME`, like each policy. */
  readonly workload: string;
  readonly policies: readonly string[];
  /** The result of the ALLOW and DENY policies. */
  readonly allowed: boolean;
}

/**
 * The line lacks `id` and `source`, which the main thread adds. Matches of mesh-wide policies have
 * their own `owner`, so a namespace's own policies cannot evict them from the buffer.
 */
export function callRecord(
  { namespace, workload, policies, allowed }: AuditMatch,
  { caller, destination, request, serverName }: AuthzInput,
  wallMs: number,
): { readonly owner: string; readonly line: string } {
  const isOwn = (policy: string): boolean => policy.startsWith(`${namespace}/`);
  const meshWide = policies.filter((policy) => !isOwn(policy));
  const { iss, sub } = request?.user?.claims ?? {};
  // Path parameters can hold a session id.
  const path = request?.path.replace(/[?#].*/s, "").replace(/;[^/]*/g, ";");
  const line = auditJson({
    time: new Date(wallMs).toISOString(),
    event: "call",
    user: caller.identity ?? caller.address,
    action: request ? `${bounded(request.method)} ${bounded(path, PATH_CHARS_MAX)}` : "connect",
    details: {
      policies: [...meshWide, ...policies.filter(isOwn)].slice(0, POLICIES_MAX),
      allowed,
      workload,
      port: destination.port,
      address: caller.address,
      authority: bounded(request?.authority),
      serverName: bounded(serverName),
      requestId: bounded(request?.header("x-request-id")),
      requestPrincipal: typeof sub === "string" ? bounded(`${iss}/${sub}`) : undefined,
    },
  });
  return { owner: meshWide.length > 0 ? `${namespace}+mesh` : namespace, line };
}

export type TunnelEvent =
  | { readonly action: "connect" }
  | { readonly action: "deny"; readonly reason: string; readonly decision: string }
  | {
      readonly action: "disconnect";
      /** Set if the agent ended it, because the user's access did. */
      readonly reason: string | undefined;
      readonly durationMs: number;
      /** From the user; `sentBytes` went to the user. */
      readonly receivedBytes: number;
      readonly sentBytes: number;
    };

/**
 * Like callRecord(), for a tunnel of `meshctl port-forward`. Neither workloads nor denied users
 * share the `owner` of its records, so they cannot evict them from the buffer.
 */
export function tunnelRecord(
  from: Pick<Caller, "identity" | "address"> & { readonly serial: string | undefined },
  to: { readonly workload: string; readonly service: string | undefined; readonly port: number },
  { action, ...details }: TunnelEvent,
  wallMs: number,
): { readonly owner: string; readonly line: string } {
  const line = auditJson({
    time: new Date(wallMs).toISOString(),
    event: "port-forward",
    user: from.identity?.slice(USER_PREFIX.length) ?? "",
    action,
    details: {
      ...to,
      address: from.address,
      serial: from.serial?.toLowerCase(),
      ...details,
      reason: "reason" in details ? bounded(details.reason, PATH_CHARS_MAX) : undefined,
    },
  });
  const [namespace] = to.workload.split("/");
  return { owner: `${namespace}+${action === "deny" ? "denied" : "users"}`, line };
}

/** Bounds the length after escaping, which can turn one character into six. */
function bounded(text: string | undefined, charsMax = VALUE_CHARS_MAX): string | undefined {
  if (text === undefined || text.length * 6 <= charsMax) return text;
  let part = text.slice(0, charsMax);
  while (asciiJson(JSON.stringify(part)).length > charsMax + 2)
    part = part.slice(0, part.length >> 1);
  return part === text ? text : `${part}...`;
}
