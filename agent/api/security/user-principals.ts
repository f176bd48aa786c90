// The principals of the users of `meshctl port-forward`, and the annotation that limits their
// access in time. These principals are not SPIFFE IDs, so no workload can have one.

/** `user:NAME`, with the operator's name as the audit log has it. */
export const USER_PREFIX = "user:";
/** `group:NAME`, as in a role binding. */
export const GROUP_PREFIX = "group:";

/** True for `user:NAME`, and for `group:NAME`, which stands for a member in `explain`. */
export const isUserPrincipal = (text: string | undefined): boolean =>
  text !== undefined && (text.startsWith(USER_PREFIX) || text.startsWith(GROUP_PREFIX));

/** A user's identity has no character that is special in a pattern or in x-forwarded-client-cert. */
export const USER_IDENTITY = /^user:[\w.@+~:/-]{1,240}$/;

/** On an ALLOW policy that names only users and groups: the time at which its rules stop matching. */
export const EXPIRES = "ironmesh.dev/expires";

const RFC_3339 = /^(\d{4}-\d\d-(\d\d))T\d\d:\d\d:\d\d(?:\.\d{1,9})?(?:Z|[+-]\d\d:\d\d)$/;

/** Returns Unix milliseconds, or undefined unless the text is a time with a zone (RFC 3339 5.6). */
export function parseExpiry(text: string): number | undefined {
  const [, date = "", day] = RFC_3339.exec(text) ?? [];
  // Date.parse() reads February 30 as a day in March.
  if (new Date(date).getUTCDate() !== Number(day)) return undefined;
  const atMs = Date.parse(text);
  return Number.isNaN(atMs) ? undefined : atMs;
}
