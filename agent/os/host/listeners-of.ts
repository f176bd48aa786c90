// Checks the owner of a listening TCP port in the kernel's socket table (proc_net(5)).
import { readFileSync } from "node:fs";

/** True if a process of this user listens on the port, at any address. */
export function isListenerOf(uid: number, port: number): boolean {
  const hex = port.toString(16).toUpperCase().padStart(4, "0");
  const row = new RegExp(`^ *\\d+: [0-9A-F]+:${hex} \\S+ 0A \\S+ \\S+ \\S+ +${uid} `, "m");
  return ["/proc/net/tcp", "/proc/net/tcp6"].some((table) => {
    try {
      return row.test(readFileSync(table, "utf8"));
    } catch {
      return false; // a kernel without IPv6
    }
  });
}
