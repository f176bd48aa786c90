// Reads small files of the kernel and the host. A missing or unreadable file gives undefined.
import { readdirSync, readFileSync, readlinkSync } from "node:fs";

/** Applied by systemd at boot, before the redirect. */
export const SYSCTL_FILE = "/etc/sysctl.d/ironmesh-agent.conf";

export function readText(path: string): string | undefined {
  try {
    return readFileSync(path, "utf8");
  } catch {
    return undefined; // each caller interprets the absence
  }
}

/** Entries of a directory. Empty if it is missing or unreadable. */
export function namesIn(path: string): readonly string[] {
  try {
    return readdirSync(path);
  } catch {
    return [];
  }
}

export function readLink(path: string): string | undefined {
  try {
    return readlinkSync(path);
  } catch {
    return undefined;
  }
}

/** Parses text that is only a non-negative integer. Otherwise returns undefined. */
export function numberIn(text: string | undefined): number | undefined {
  const trimmed = text?.trim() ?? "";
  return /^[0-9]+$/.test(trimmed) ? Number(trimmed) : undefined;
}

/**
 * False once all threads have exited, even before the parent reaps the process. The first thread can
 * be a zombie while others still hold the sockets.
 */
export function isRunning(pid: number): boolean {
  const status = readText(`/proc/${pid}/status`);
  if (status === undefined) return false;
  return !/^State:\t[ZX]/m.test(status) || !/^Threads:\t[01]$/m.test(status);
}
