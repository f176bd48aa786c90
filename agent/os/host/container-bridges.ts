// Bridges of container runtimes (Docker, podman, CNI): every port is one end of a virtual cable (veth(4)). One with a network card, a virtual machine or a
// tunnel among its ports leads to other machines, whose traffic this host merely carries.
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { networkInterfaces } from "node:os";

export interface ContainerBridge {
  readonly name: string;
  readonly addresses: readonly string[];
}

/** By rules of every firewall. */
const NAMEABLE = /^[A-Za-z0-9_.:@-]{1,15}$/;

/** In the order of their names. One without ports is waiting for its first container. */
export function containerBridges(root = "/sys/class/net"): readonly ContainerBridge[] {
  const names = list(root).filter(
    (name) =>
      NAMEABLE.test(name) &&
      existsSync(`${root}/${name}/bridge`) &&
      list(`${root}/${name}/brif`).every((port) => isVeth(`${root}/${port}`)),
  );
  if (names.length === 0) return [];
  const all = networkInterfaces();
  return names
    .sort()
    .map((name) => ({ name, addresses: (all[name] ?? []).map(({ address }) => address) }));
}

/** The kernel shows a virtual cable by what others have and it lacks: hardware, a device below it, a type of its own, a far end outside of this machine. */
function isVeth(port: string): boolean {
  const files = list(port);
  if (files.some((file) => ["device", "tun_flags"].includes(file) || file.startsWith("lower_")))
    return false;
  try {
    const read = (file: string): string => readFileSync(`${port}/${file}`, "utf8");
    return !read("uevent").includes("DEVTYPE=") && read("iflink").trim() !== "0";
  } catch {
    return true; // it was taken away meanwhile
  }
}

function list(directory: string): string[] {
  try {
    return readdirSync(directory);
  } catch {
    return [];
  }
}
