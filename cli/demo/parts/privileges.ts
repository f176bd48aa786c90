// Selects the demo's mode: network namespaces and the redirect where this process may create them, otherwise loopback addresses.
import { readFileSync } from "node:fs";

/** Bit numbers, from capabilities(7). .ci/privileged tests the same bits. */
const CAPABILITIES = { CAP_NET_ADMIN: 12n, CAP_SYS_ADMIN: 21n };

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
export const IS_ROOTLESS = MISSING_PRIVILEGES !== undefined;
