// Finds the bridges of container runtimes (Docker, podman, CNI): those whose ports are all veth(4)
// devices. A bridge with a NIC, VM or tunnel port leads to other machines, whose traffic this host
// only forwards.

import { existsSync, readFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { namesIn } from "#agent/io/host-files.ts";

export interface ContainerBridge {
  readonly name: string;
  readonly addresses: readonly string[];
  /** Those addresses with their prefix lengths, except for link-local ones. */
  readonly networks?: readonly string[];
}

/** Interface names that the rules of every firewall backend accept. */
const NAMEABLE = /^[A-Za-z0-9_.:@-]{1,15}$/;

/** Sorted by name. Includes bridges without ports, which are waiting for their first container. */
export function containerBridges(root = "/sys/class/net"): readonly ContainerBridge[] {
  const names = namesIn(root).filter(
    (name) =>
      NAMEABLE.test(name) &&
      existsSync(`${root}/${name}/bridge`) &&
      namesIn(`${root}/${name}/brif`).every((port) => isVeth(`${root}/${port}`)),
  );
  if (names.length === 0) return [];
  const all = networkInterfaces();
  return names.sort().map((name) => ({
    name,
    addresses: (all[name] ?? []).map(({ address }) => address),
    networks: (all[name] ?? []).flatMap(({ cidr, scopeid }) => (cidr && !scopeid ? cidr : [])),
  }));
}

/** Also counts the bridges that lead to other machines. */
export const hasBridges = (root = "/sys/class/net"): boolean =>
  namesIn(root).some((name) => existsSync(`${root}/${name}/bridge`));

export const bridgeAddresses = (): readonly string[] =>
  containerBridges().flatMap(({ addresses }) => addresses);

/**
 * Identifies a veth by elimination. In sysfs it has no hardware, no lower device, no device type
 * and no peer outside this machine.
 */
function isVeth(port: string): boolean {
  const files = namesIn(port);
  if (files.some((file) => ["device", "tun_flags"].includes(file) || file.startsWith("lower_")))
    return false;
  try {
    const read = (file: string): string => readFileSync(`${port}/${file}`, "utf8");
    return !read("uevent").includes("DEVTYPE=") && read("iflink").trim() !== "0";
  } catch {
    return true; // it was removed meanwhile
  }
}
