// Formats the audit record of a call that AUDIT policies match. It has no query, body or token, and
// each value from the client is bounded, so that the line fits into a syslog message of 8 KiB.
import { asciiJson, auditJson } from "#agent/api/operator/audit.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";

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

/** Bounds the length after escaping, which can turn one character into six. */
function bounded(text: string | undefined, charsMax = VALUE_CHARS_MAX): string | undefined {
  if (text === undefined || text.length * 6 <= charsMax) return text;
  let part = text.slice(0, charsMax);
  while (asciiJson(JSON.stringify(part)).length > charsMax + 2)
    part = part.slice(0, part.length >> 1);
  return part === text ? text : `${part}...`;
}
