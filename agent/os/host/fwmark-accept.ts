// Enables the sysctls that let apps see their clients' addresses. The kernel must give an app's
// replies the fwmark of the request, or they would leave the host.
import { readText } from "#agent/io/host-files.ts";
import type { Runner } from "#agent/os/process/exec.ts";

export const CALLER_SYSCTLS = [
  "net.ipv4.tcp_fwmark_accept",
  "net.ipv4.fwmark_reflect",
  "net.ipv6.fwmark_reflect",
] as const;

export const pathOf = (sysctl: string): string => `/proc/sys/${sysctl.replaceAll(".", "/")}`;

/** True if all of them are on. One that this kernel lacks counts as on. */
export const preservesSources = (): boolean =>
  CALLER_SYSCTLS.every((sysctl) => readText(pathOf(sysctl))?.trim() !== "0");

/**
 * Must be off, for IPv6 too. If two redirected connections would collide, NAT changes the later
 * one's source port. Early demultiplexing has by then given its SYN to the earlier one's socket.
 */
const EARLY_DEMUX = "net.ipv4.tcp_early_demux";

/** Prints the sysctls that stay off, one per line. A host without IPv6 lacks one of them. */
const SET = `for f in ${CALLER_SYSCTLS.map(pathOf).join(" ")}; do
  [ -e $f ] || continue
  [ "$(cat $f)" = 1 ] || (echo 1 >$f) 2>/dev/null
  [ "$(cat $f)" = 1 ] || echo $f
done
(echo 0 >${pathOf(EARLY_DEMUX)}) 2>/dev/null || true`;

/**
 * Returns a warning if a sysctl stays off, otherwise undefined. systemd units may not write to
 * /proc/sys, so `meshctl join` installs a file in /etc/sysctl.d.
 */
export async function enableSourcePreservation(runner: Runner): Promise<string | undefined> {
  const { stdout } = await runner.run(["sh", "-c", SET]);
  const off = CALLER_SYSCTLS.filter((one) => stdout.includes(pathOf(one)));
  return off.length === 0
    ? undefined
    : `apps see 240.240.255.254 instead of their callers' addresses: set ${off.join(", ")} to 1 (sysctl -w, and a file in /etc/sysctl.d)`;
}
