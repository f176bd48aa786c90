// Counts the rules in a legacy iptables table (linux/netfilter_ipv4/ip_tables.h), because the
// kernel sends no change events for these tables. Only root can read them.
import { readFileSync } from "node:fs";
import { type Arena, mapArena } from "#agent/os/sys/ffi.ts";
import {
  AF_INET,
  AF_INET6,
  type Libc,
  openLibc,
  SOCK_DGRAM,
  SOCK_FLAGS,
  SOL_IP,
  SOL_IPV6,
} from "#agent/os/sys/libc.ts";

/** IPT_SO_GET_INFO and IP6T_SO_GET_INFO */
const GET_INFO = 64;
/** struct ipt_getinfo: the table's name, eleven numbers about its hooks, then num_entries and size. */
const INFO_BYTES = 84;
const ENTRIES_AT = 76;
const LENGTH_AT = 128;

const FAMILIES = {
  ip: { domain: AF_INET, level: SOL_IP, names: "/proc/net/ip_tables_names" },
  ip6: { domain: AF_INET6, level: SOL_IPV6, names: "/proc/net/ip6_tables_names" },
} as const;

export class LegacyTables {
  #opened: { readonly libc: Libc; readonly arena: Arena } | undefined;
  #isForbidden = false;

  /** Returns undefined if the table does not exist or is not readable. */
  entries(family: keyof typeof FAMILIES, table: string): number | undefined {
    const { domain, level, names } = FAMILIES[family];
    // Querying a missing table would create it.
    if (this.#isForbidden || !this.#listed(names).includes(table)) return undefined;
    this.#opened ??= { libc: openLibc(), arena: mapArena(4_096) };
    const { libc, arena } = this.#opened;
    const fd = libc.socket(domain, SOCK_DGRAM | SOCK_FLAGS, 0);
    arena.bytes.fill(0, 0, LENGTH_AT);
    arena.bytes.set(new TextEncoder().encode(table));
    arena.words[LENGTH_AT >> 2] = INFO_BYTES;
    const code = libc.getsockopt(fd, level, GET_INFO, arena.base, arena.base + LENGTH_AT);
    libc.close(fd);
    return code === 0 ? arena.words[ENTRIES_AT >> 2] : undefined;
  }

  #listed(path: string): readonly string[] {
    try {
      return readFileSync(path, "utf8").split("\n");
    } catch (error) {
      // Any other error means that legacy iptables is not loaded yet.
      this.#isForbidden = (error as { code?: string }).code === "EACCES";
      return [];
    }
  }
}
