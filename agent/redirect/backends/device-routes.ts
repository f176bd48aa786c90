// Sockets that are bound to a device (SO_BINDTODEVICE: `curl --interface`, HAProxy's `source`, DHCP clients). For these the kernel takes only routes by
// that device. So connections that the redirect sends to this host hung, and datagrams left in plaintext past the agent. Each device
// gets a local route of its own, behind the one by `lo`. They carry another protocol number than the planned routes: the kernel removes them
// with their device, which is no change by another program.

import type { Runner } from "../../os/process/exec.ts";
import { DNS_TABLE, type Family } from "../../os/sys/marks.ts";

const PROTOCOL = 144;
/** Behind every route of the table that has none. */
const METRIC_MIN = 2_000;
const ANYWHERE: Record<Family, string> = { ip: "0.0.0.0/0", ip6: "::/0" };

interface Device {
  readonly ifindex?: number;
  readonly ifname?: string;
  readonly addr_info?: readonly unknown[];
}

/** For all devices that have an address now. One that goes meanwhile needs no route. */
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
    const ours = ["table", `${DNS_TABLE}`, "protocol", `${PROTOCOL}`];
    await runner.run(["ip", flag, "route", "flush", ...ours]); // fails where there is no such table
  }
}
