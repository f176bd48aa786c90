// How a company sets up its machines, and which programs it runs there. Each is a test file of its own in habits/.
import type { ImageRecipe } from "../support/base-image.ts";
import type { Program, Way } from "./probe.ts";
import { PROGRAMS, programs } from "./programs.ts";

export interface Container {
  /** Run on the apps' host. */
  readonly setUp: string;
  /** What begins a command that is run in it. */
  readonly enter: readonly string[];
}
/** As a container runtime makes it: a network of its own behind a bridge, and its callers' addresses translated on their way out. */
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
  /** Also of its machines' image, where it needs one of its own. */
  readonly name: string;
  readonly programs: readonly Program[];
  /** Debian's release; default: bookworm (12). */
  readonly suite?: string;
  /** Beside those of the programs. */
  readonly packages?: readonly string[];
  /** Run on every machine after it has booted, before any program is set up. $OPEN: the ports that a firewall has to open, as `80/tcp 514/udp`. */
  readonly setUp?: string;
  /** How containers are run. Default: as CONTAINER. */
  readonly container?: Container;
  /** In which callers ask. Default: all. */
  readonly ways?: readonly Way[];
  /** `meshctl adopt` observes the machines while all are asked once, and applies its proposal, which must contain these texts. Default: Workloads are written by hand (Company). */
  readonly adopted?: readonly string[];
}

/** One of each kind: HTTP, an unknown protocol with rules about its callers, UDP, a program of root, and a server that is down. */
export const FEW = programs("nginx", "no-server", "postgresql", "rsyslog", "sshd");

/** A machine with every program that is probed, none of them started, and with the clients that ask them. */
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
  ...{ name, suite },
  packages: [...run.flatMap(({ packages }) => packages), "dnsmasq-base", ...more],
  disabled: run.flatMap(({ services }) => services).map((unit) => unit.replace(/@.*/, "")),
});

/** What docs/operations/ports.md asks for between hosts, and towards the config server; and the company's own resolver. */
const MESH = ["15008/tcp", "15008/udp", "15946/tcp", "15946/udp"];
const SERVER = ["15010/tcp", "15947/tcp", "15947/udp", "53/udp"];

export const openPorts = (run: readonly Program[]): string =>
  run
    .filter(({ isClosed }) => isClosed !== true)
    .flatMap(({ ports }) => ports)
    .map(({ port, protocol }) => `${port}/${protocol === "UDP" ? "udp" : "tcp"}`)
    .concat(MESH, SERVER)
    .join(" ");
