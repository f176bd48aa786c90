// Parses and compares the users and ports of a Delegation. It imports no schema.
import { OUTBOUND_PORT_FIRST } from "#agent/api/schema/constants.ts";
import type { PortRange } from "#agent/base/net/port-ranges.ts";

/** Accounts of the host's own programs, and of the mesh's. */
export const SYSTEM_USERS = ["root", "daemon", "nobody", "systemd-*", "ironmesh", "ironmesh-*"];

/** SSH, and the ports of agents and servers (docs/operations/ports.md). */
export const MESH_PORTS: readonly PortRange[] = [
  [22, 22],
  [OUTBOUND_PORT_FIRST, 15_053],
  [15_946, 15_951],
];

/** The ports of `PORT` or `FIRST-LAST`. Undefined for any other text. */
export function portRangeOf(written: number | string): PortRange | undefined {
  const [, first = "", last = first] =
    /^([1-9]\d{0,4})(?:-([1-9]\d{0,4}))?$/.exec(`${written}`) ?? [];
  const range = [Number(first), Number(last)] as const;
  return first !== "" && range[0] <= range[1] && range[1] <= 65_535 ? range : undefined;
}

/** `pattern` is a name, or a prefix with `*`. */
export const coversUser = (pattern: string, user: string): boolean =>
  pattern.endsWith("*") ? user.startsWith(pattern.slice(0, -1)) : pattern === user;

export const usersOverlap = (a: string, b: string): boolean => coversUser(a, b) || coversUser(b, a);
