// Read-only facts about this host: addresses, IPv6 support, users and groups.

import { existsSync, readFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { readText } from "#agent/io/host-files.ts";
import { cachedText, preloadText } from "#agent/os/files/cached-reads.ts";

/**
 * Addresses of this host that other hosts may dial. Excludes the loopback and link-local ranges.
 * Other addresses on `lo` can be routed to the host. They come last, because hosts often share them.
 */
export function hostAddresses(): readonly string[] {
  return Object.values(networkInterfaces())
    .flatMap((addresses) => addresses ?? [])
    .sort((a, b) => Number(a.internal) - Number(b.internal))
    .map(({ address }) => address)
    .filter((address) => !isLoopback(address) && !/^(?:fe80:|169\.254\.)/.test(address));
}

export interface DeviceAddress {
  readonly name: string;
  readonly address: string;
}

/** The first address of each family on each device, except loopback and link-local ones. */
export const deviceAddresses = (): DeviceAddress[] =>
  Object.entries(networkInterfaces()).flatMap(([name, all = []]) =>
    ["IPv4", "IPv6"].flatMap((family) => {
      const first = all.find(
        (one) => one.family === family && !one.internal && !one.address.startsWith("fe80:"),
      );
      // Other names are labels of addresses, or unsafe in a firewall rule.
      return first !== undefined && /^[\w.+=@-]+$/.test(name)
        ? [{ name, address: first.address }]
        : [];
    }),
  );

/**
 * Addresses at which local programs can reach each other. Excludes link-local addresses, which need
 * a zone.
 */
export const everyAddress = (): readonly string[] =>
  Object.values(networkInterfaces())
    .flatMap((addresses) => addresses ?? [])
    .map((one) => one.address)
    .filter((address) => !address.startsWith("fe80:"));

/** The host has an IPv6 address of its own, and the kernel can listen on one. */
export const hasIpv6 = (addresses: readonly string[]): boolean =>
  addresses.some((one) => one.includes(":"));

/** Programs of this host can reach each other by ::1, and neighbours reach it by its link-local addresses. */
export function listensIpv6(path = "/proc/net/if_inet6"): boolean {
  return /^0{31}1 /m.test(readText(path) ?? ""); // a kernel without IPv6 lacks the file
}

/** The kernel supports IPv6, so a host that is still booting may get an address later. */
export const kernelHasIpv6 = (): boolean => existsSync("/proc/net/if_inet6");

const PASSWD = "/etc/passwd";

/** Afterwards, uidOf() never waits for the disk on this thread. */
export const preloadUsers = (): Promise<void> => preloadText(PASSWD);

/** Numeric uid of a user of /etc/passwd; undefined when there is none. */
export function uidOf(user: string): number | undefined {
  const text = cachedText(PASSWD);
  if (text === undefined) throw new Error("cannot read /etc/passwd");
  const line = text.split("\n").find((row) => row.startsWith(`${user}:`));
  const uid = Number(line?.split(":")[2] ?? Number.NaN);
  return Number.isInteger(uid) ? uid : undefined;
}

export function gidOf(group: string): number | undefined {
  const line = readFileSync("/etc/group", "utf8")
    .split("\n")
    .find((row) => row.startsWith(`${group}:`));
  const gid = Number(line?.split(":")[2] ?? Number.NaN);
  return Number.isInteger(gid) ? gid : undefined;
}

/** False for a kernel without CONFIG_XFRM, which rejects nft's `meta ipsec`. */
export const hasIpsec = (): boolean =>
  readText("/proc/sys/net/core/xfrm_acq_expires") !== undefined;
