// Defines a profile: how a company sets up its machines, and which programs it runs there. Each
// profile has its own test file in profiles/.
import type { ImageRecipe } from "#test/vm/support/base-image.ts";
import type { Program, Way } from "./probe.ts";
import { PROGRAMS, programs } from "./programs.ts";

export interface Container {
  /** A script that runs on the apps' host. */
  readonly setUp: string;
  /** The prefix that runs a command in the container. */
  readonly enter: readonly string[];
}
/** A simulated container: its own network behind a bridge, with outbound traffic masqueraded. */
export const CONTAINER: Container = {
  setUp: `
    ip netns add box; ip link add bridge0 type bridge; ip addr add 172.17.0.1/16 dev bridge0; ip link set bridge0 up
    ip link add eth0 netns box type veth peer name box0; ip link set box0 master bridge0 up
    ip -n box addr add 172.17.0.2/16 dev eth0; ip -n box link set eth0 up; ip -n box link set lo up; ip -n box route add default via 172.17.0.1
    sysctl -qw net.ipv4.ip_forward=1
    nft 'add table ip containers; add chain ip containers out { type nat hook postrouting priority 100; }; add rule ip containers out ip saddr 172.17.0.0/16 oifname != "bridge0" masquerade'`,
  enter: ["ip", "netns", "exec", "box"],
};

export interface Profile {
  /** Also the name of the machines' image, if the profile needs its own. */
  readonly name: string;
  readonly programs: readonly Program[];
  /** The Debian release. Default: bookworm (12). */
  readonly suite?: string;
  /** Packages in addition to those of the programs. */
  readonly packages?: readonly string[];
  /**
   * A script that runs on every machine after boot, before any program is set up. $OPEN lists the
   * ports that a firewall must open, as in `80/tcp 514/udp`.
   */
  readonly setUp?: string;
  /** How containers are run. Default: CONTAINER. */
  readonly container?: Container;
  /** The ways in which clients address the apps. Default: all. */
  readonly ways?: readonly Way[];
  /**
   * If set, `meshctl adopt` observes one run of all probes and applies its proposal, which must
   * contain these texts. Otherwise Company writes the Workloads.
   */
  readonly adopted?: readonly string[];
}

/**
 * One program of each kind: HTTP, an unknown protocol with rules on client addresses, UDP, a root
 * process, and a server that is down.
 */
export const FEW = programs("nginx", "no-server", "postgresql", "rsyslog", "sshd");

/**
 * The recipe of an image with every probed program, none of them started, and with their clients.
 */
export const imageOf = ({ name, programs: run, suite, packages }: Profile): ImageRecipe =>
  suite === undefined && packages === undefined
    ? recipe("probes", PROGRAMS)
    : recipe(name, run, suite, packages);

const recipe = (
  name: string,
  run: readonly Program[],
  suite = "bookworm",
  more: readonly string[] = [],
): ImageRecipe => ({
  name,
  suite,
  packages: [...run.flatMap(({ packages }) => packages), "dnsmasq-base", ...more],
  disabled: run.flatMap(({ services }) => services).map((unit) => unit.replace(/@.*/, "")),
});

/**
 * The ports that docs/reference/limits.md requires between hosts and towards the config server, plus the
 * company's resolver.
 */
const MESH = ["15008/tcp", "15008/udp", "15946/tcp", "15946/udp"];
const SERVER = ["15010/tcp", "15947/tcp", "15947/udp", "53/udp"];

export const openPorts = (run: readonly Program[]): string =>
  run
    .filter(({ isClosed }) => isClosed !== true)
    .flatMap(({ ports }) => ports)
    .map(({ port, protocol }) => `${port}/${protocol === "UDP" ? "udp" : "tcp"}`)
    .concat(MESH, SERVER)
    .join(" ");
