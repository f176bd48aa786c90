// Selects the demo's mode: network namespaces and the redirect where this process can create them, otherwise loopback addresses.
import { readFileSync } from "node:fs";
import { missingPrograms } from "./system-programs.ts";

/** Bit numbers, from capabilities(7). .ci/privileged tests the same bits. */
const CAPABILITIES = { CAP_NET_ADMIN: 12n, CAP_SYS_ADMIN: 21n };
const PROGRAMS = ["ip", "iptables", "nft", "nsenter", "unshare", "setpriv", "mount", "hostname"];

function findMissingPrivileges(): string | undefined {
  if (process.platform !== "linux" || process.getuid?.() !== 0) return "root";
  const [, hex = "0"] = /^CapEff:\s*(\w+)/m.exec(readFileSync("/proc/self/status", "utf8")) ?? [];
  const missing = Object.entries(CAPABILITIES).filter(
    ([, bit]) => ((BigInt(`0x${hex}`) >> bit) & 1n) === 0n,
  );
  return missing.map(([name]) => name).join(" and ") || undefined;
}

/** "root", or the names of the capabilities that root lacks here. Undefined: this process has all that network namespaces need. */
export const MISSING_PRIVILEGES = findMissingPrivileges();
/** The privileges, or else the programs, whose absence selects the rootless mode. */
export const MISSING_FOR_NAMESPACES = MISSING_PRIVILEGES ?? missingPrograms(PROGRAMS);
export const IS_ROOTLESS = MISSING_FOR_NAMESPACES !== undefined;
