// Simulates a container's network (bridge, veth pair, NAT rules) without a container runtime.
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { ADDRESS, type HostName, type Hosts } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

export interface Container {
  readonly address: string;
  /**
   * Starts an HTTP server on the container's port 80 that replies with the client's address.
   * Publishes it at the host's `port` with Docker's DNAT rules.
   */
  publish(port: number): Promise<void>;
  /**
   * The same for UDP: the server replies to each datagram with its sender's address.
   * For `via PORT`, it first sends `sip` to that port, and `tftp` from another port.
   */
  publishDatagrams(port: number): Promise<void>;
  /** Starts a root process in the container. */
  remote(): Promise<Remote>;
  exec(...command: readonly string[]): Promise<string>;
  /** Returns the response body. */
  curl(...args: readonly string[]): Promise<string>;
  remove(): Promise<void>;
}

/** `network` selects one of the host's container networks. Each has one container. */
export async function addContainer(hosts: Hosts, on: HostName, network = 0): Promise<Container> {
  const host = hosts.namespaceOf(on);
  const namespace = `${host}-box${network === 0 ? "" : network}`;
  const [bridge, range] = [`docker${network}`, `172.${17 + network}.0`];
  const address = `${range}.2`;
  const iptables = (rule: string): string => `ip netns exec ${host} iptables -t nat -A ${rule}`;
  const remote = (): Promise<Remote> => hosts.remoteIn(namespace, 0);
  const addDnat = (port: number, protocol: "tcp" | "udp"): Promise<string> => {
    const rules = [
      `DOCKER -i ${bridge} -j RETURN`,
      `DOCKER ! -i ${bridge} -p ${protocol} --dport ${port} -j DNAT --to-destination ${address}:80`,
      "PREROUTING -m addrtype --dst-type LOCAL -j DOCKER",
      "OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER",
    ];
    const script = [
      `ip netns exec ${host} iptables -t nat -N DOCKER 2> /dev/null || true`,
      ...rules.map(iptables),
    ];
    return runOrThrow(["sh", "-e"], { input: script.join("\n") });
  };
  const exec = (...command: readonly string[]): Promise<string> =>
    runOrThrow(["ip", "netns", "exec", namespace, ...command]);
  mkdirSync(`/etc/netns/${namespace}`, { recursive: true });
  writeFileSync(`/etc/netns/${namespace}/resolv.conf`, `nameserver ${ADDRESS.c}\n`);
  const script = `
    ip netns add ${namespace}
    ip -n ${host} link add ${bridge} type bridge forward_delay 0
    ip -n ${host} addr add ${range}.1/16 dev ${bridge}
    ip -n ${host} link set ${bridge} up
    ip link add veth${network} netns ${host} type veth peer name eth0 netns ${namespace}
    ip -n ${host} link set veth${network} master ${bridge} up
    ip -n ${namespace} addr add ${address}/16 dev eth0
    ip -n ${namespace} link set lo up
    ip -n ${namespace} link set eth0 up
    ip -n ${namespace} route add default via ${range}.1
    ip netns exec ${host} sysctl -qw net.ipv4.ip_forward=1
    ${iptables(`POSTROUTING -s ${range}.0/16 ! -o ${bridge} -j MASQUERADE`)}`;
  await runOrThrow(["sh", "-e"], { input: script });
  return {
    address,
    publish: async (port) => {
      await (await remote()).run(serveHttpAddressEcho, 80);
      await addDnat(port, "tcp");
    },
    publishDatagrams: async (port) => {
      await (await remote()).run(serveUdpAddressEcho, 80);
      await addDnat(port, "udp");
    },
    remote,
    exec,
    curl: (...args) => exec("curl", "-sS", "-m", "5", ...args),
    remove: async () => {
      await runOrThrow(["ip", "netns", "del", namespace]);
      rmSync(`/etc/netns/${namespace}`, { recursive: true, force: true });
    },
  };
}

/** Replies to each datagram with its sender's address. */
const serveUdpAddressEcho = (
  kit: import("#test/support/hosts/remote-kit.ts").Kit,
  port: number,
): Promise<void> => {
  const socket = kit.createSocket("udp4");
  const other = kit.createSocket("udp4");
  other.bind(port + 1);
  socket.on("message", (message, from) => {
    const [word, via] = `${message}`.split(" ");
    if (word === "via") {
      socket.send("sip", Number(via), from.address);
      other.send("tftp", from.port, from.address);
    }
    socket.send(from.address, from.port, from.address);
  });
  return new Promise((resolve) => socket.bind(port, () => resolve()));
};

const serveHttpAddressEcho = (
  kit: import("#test/support/hosts/remote-kit.ts").Kit,
  port: number,
): Promise<void> => {
  const server = kit.createServer((socket) => {
    const seen = `${socket.remoteAddress}\n`;
    socket.on("error", () => {});
    socket.on("data", () => {
      socket.write(`HTTP/1.1 200 OK\r\ncontent-length: ${seen.length}\r\n\r\n${seen}`);
    });
  });
  return new Promise((resolve) => server.listen(port, "0.0.0.0", () => resolve()));
};
