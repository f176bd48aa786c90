// Adds routes for sockets bound to a device (SO_BINDTODEVICE: `curl --interface`, HAProxy's
// `source`, DHCP clients). For these the kernel uses only routes through that device. Without one,
// redirected connections hang, and datagrams bypass the agent in plaintext. So each device gets its
// own local route, with lower priority than the one through `lo`.
//
// These routes have a different protocol number than the planned ones. The kernel removes them with
// their device, and that must not count as drift.

import type { Runner } from "#agent/os/process/exec.ts";
import { DNS_TABLE, type Family } from "#agent/os/sys/marks.ts";

const PROTOCOL = 144;
/** Ranks them after every route in the table that has no metric. */
const METRIC_MIN = 2_000;
const ANYWHERE: Record<Family, string> = { ip: "0.0.0.0/0", ip6: "::/0" };

interface Device {
  readonly ifindex?: number;
  readonly ifname?: string;
  readonly addr_info?: readonly unknown[];
}

/**
 * Adds routes for all devices that have an address. A device that disappears meanwhile needs none.
 */
export async function routeDevices(families: readonly Family[], runner: Runner): Promise<void> {
  const listed = await runner.run(["ip", "-j", "address", "show", "scope", "global"]);
  if (listed.code !== 0 || listed.stdout.trim() === "") return;
  const devices = (JSON.parse(listed.stdout) as readonly Device[]).filter(
    ({ addr_info: addresses = [], ifname }) => addresses.length > 0 && ifname !== "lo",
  );
  const lines = devices.flatMap(({ ifindex = 0, ifname = "" }) =>
    families.map(
      (family) =>
        `route replace local ${ANYWHERE[family]} dev ${ifname} table ${DNS_TABLE} metric ${METRIC_MIN + ifindex} protocol ${PROTOCOL}`,
    ),
  );
  if (lines.length > 0) await runner.run(["ip", "-force", "-batch", "-"], `${lines.join("\n")}\n`);
}

export async function removeDeviceRoutes(runner: Runner): Promise<void> {
  for (const flag of ["-4", "-6"]) {
    const ours = ["table", "all", "protocol", `${PROTOCOL}`];
    await runner.run(["ip", flag, "route", "flush", ...ours]);
  }
}
