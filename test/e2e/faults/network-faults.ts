// Faults of links and machines, which exist with and without a mesh. Host c is the switch.
import { setTimeout as sleep } from "node:timers/promises";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import type { Member } from "#test/e2e/support/mesh.ts";
import { ADDRESS, eventually, type HostName, type Hosts } from "#test/support/hosts/hosts.ts";

/** Resolves when the fault has ended. A host has one fault at a time. */
type NetworkFault = (hosts: Hosts, host: Member, forMs: number) => Promise<void>;

const sh = (hosts: Hosts, host: HostName, script: string): Promise<string> =>
  runOrThrow(["ip", "netns", "exec", hosts.namespaceOf(host), "sh", "-ec", script]);

/** Drops a share of the host's frames in each direction, while `during` runs. */
export async function dropping(
  hosts: Hosts,
  host: Member,
  percent: number,
  during: () => Promise<void>,
) {
  const drop = `numgen random mod 100 <= ${percent - 1} drop`;
  await sh(
    hosts,
    "c",
    `nft 'table bridge loss_${host} {
      chain sent { type filter hook prerouting priority 0; iifname to-${host} ${drop}; }
      chain received { type filter hook postrouting priority 0; oifname to-${host} ${drop}; }
    }'`,
  );
  await during();
  await sh(hosts, "c", `nft delete table bridge loss_${host}`);
}

/** A listed process may have exited already. */
const signalAll = (hosts: Hosts, host: Member, signal: "STOP" | "CONT") =>
  sh(hosts, "c", `pids=$(ip netns pids ${hosts.namespaceOf(host)}); kill -${signal} $pids || true`);

export const NETWORK_FAULTS = {
  "silent drop": (hosts, host, forMs) => dropping(hosts, host, 100, () => sleep(forMs)),
  "link down": async (hosts, host, forMs) => {
    await sh(hosts, host, "sysctl -w net.ipv6.conf.all.keep_addr_on_down=1; ip link set eth0 down");
    await sleep(forMs);
    await sh(hosts, host, "ip link set eth0 up");
  },
  // Unlike in a paused VM, the kernel's timers keep running.
  "machine pause": async (hosts, host, forMs) => {
    await signalAll(hosts, host, "STOP");
    await dropping(hosts, host, 100, () => sleep(forMs));
    await signalAll(hosts, host, "CONT");
  },
  "10 % loss": (hosts, host, forMs) => dropping(hosts, host, 10, () => sleep(forMs)),
} as const satisfies Record<string, NetworkFault>;

/** The source ports of the TCP flows on the wire from a to one port of b that carry data now. */
export async function busyFlows(hosts: Hosts, port: number): Promise<readonly number[]> {
  const sockets = await sh(hosts, "a", `ss -HOtni state established dst ${ADDRESS.b}:${port}`);
  return sockets
    .split("\n")
    .filter((line) => Number(/lastsnd:(\d+)/.exec(line)?.[1] ?? 0) < 1_000)
    .flatMap((line) => /:(\d+) /.exec(line)?.[1] ?? [])
    .map(Number);
}

/**
 * Replies with a reset to every later packet of a flow, as a firewall that has lost its state.
 * Resolves when host a has lost the socket.
 */
export async function resetFlow(hosts: Hosts, from: number, to: number): Promise<void> {
  // At the hosts, because not every kernel can reject on a bridge.
  const rules = `nft 'table ip firewall { chain flows { type filter hook input priority 0
    tcp flags & rst != 0 accept
    tcp sport . tcp dport { ${from} . ${to}, ${to} . ${from} } reject with tcp reset
  }; }'`;
  await Promise.all([sh(hosts, "a", rules), sh(hosts, "b", rules)]);
  const list = `ss -Htn state established sport :${from} dport :${to}`;
  await eventually("the flow is reset", async () => (await sh(hosts, "a", list)).trim() === "");
}

export const clearResets = (hosts: Hosts) =>
  Promise.all((["a", "b"] as const).map((host) => sh(hosts, host, "nft delete table ip firewall")));
