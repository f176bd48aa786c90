// Validates and checks operator roles: port-forward, read, write:NAMESPACE, tap:NAMESPACE and admin.
// Each role includes port-forward, and all others read the mesh's configuration. Only tap and admin see individual requests.
// docs/reference/roles.md lists the changes that each role may make.
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";

export type Role = "port-forward" | "read" | `write:${string}` | `tap:${string}` | "admin";

/** Maximum number of roles per token or binding. */
export const ROLES_MAX = 64;

const WRITE = "write:";
const TAP = "tap:";
const NAMESPACE = /^[a-z0-9](?:[-a-z0-9]{0,61}[a-z0-9])?$/;

/** Returns why the text is not a role, as the end of a sentence, or undefined if it is valid. */
export function roleProblem(text: string): string | undefined {
  if (text === "port-forward" || text === "read" || text === "admin") return undefined;
  if (text === `${TAP}*` || (text.startsWith(TAP) && NAMESPACE.test(text.slice(TAP.length))))
    return undefined;
  const namespace = text.startsWith(WRITE) ? text.slice(WRITE.length) : "";
  if (!NAMESPACE.test(namespace))
    return "must be port-forward, read, write:NAMESPACE, tap:NAMESPACE, tap:* or admin";
  if (namespace === ROOT_NAMESPACE || namespace === SYSTEM_NAMESPACE)
    return `names ${namespace}, whose resources apply to the whole mesh: use the role admin`;
  return undefined;
}

export const isRole = (text: string): text is Role => roleProblem(text) === undefined;
export const isAdmin = (roles: readonly Role[]): boolean => roles.includes("admin");
export const mayRead = (roles: readonly Role[]): boolean =>
  roles.some((role) => role !== "port-forward");
export const writerOf = (namespace: string): Role => `${WRITE}${namespace}`;

/** The namespaces of the `write:` roles. */
export const writableNamespaces = (roles: readonly Role[]): string[] =>
  roles.filter((role) => role.startsWith(WRITE)).map((role) => role.slice(WRITE.length));

export const tapperOf = (namespace: string): Role => `${TAP}${namespace}`;

/** The namespaces of the `tap:` roles; `*`: all. */
export const tappableNamespaces = (roles: readonly Role[]): string[] =>
  roles.filter((role) => role.startsWith(TAP)).map((role) => role.slice(TAP.length));

/** Whether these roles may see single calls of a namespace, by `meshctl tap`, `logs` or `explain ID`. A writer may not. */
export const mayTap = (roles: readonly Role[], namespace: string): boolean =>
  isAdmin(roles) || roles.includes(tapperOf("*")) || roles.includes(tapperOf(namespace));

/**
 * Normalises roles: sorts them and drops those that another role includes. An empty list stays
 * empty and means no access.
 */
export function normalizeRoles(roles: readonly Role[]): Role[] {
  if (isAdmin(roles)) return ["admin"];
  const others = [...new Set(roles)].filter((role) => role.includes(":")).sort();
  if (others.length > 0 || roles.length === 0) return others;
  return [mayRead(roles) ? "read" : "port-forward"];
}
