// Programs and rules that used hosts have: VPNs, container networks and hardened firewalls. Each
// starts on the hosts a and b. c is the other end of the tunnels.
import type { ChildProcess } from "node:child_process";
import { mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import {
  ADDRESS,
  eventually,
  HOST_NAMES,
  type HostName,
  type Hosts,
} from "#test/support/hosts/hosts.ts";
import type { PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { ApiServer } from "#test/support/istio/api-server.ts";
import { onHost, stopProcess } from "#test/support/istio/machine.ts";

export const MEMBERS = ["a", "b"] as const;
export const APP_PORT = 8420;

/** What a program adds to the network. */
export interface Tunnel {
  readonly a: string;
  readonly b: string;
  readonly resolver?: string;
}

/** Runs programs as root on the hosts, and undoes their changes. */
export class HostPrograms {
  readonly hosts: Hosts;
  readonly peers: PeerPrograms;
  readonly directory: string;
  readonly #children: ChildProcess[] = [];
  readonly #undo: (() => Promise<unknown>)[] = [];

  constructor(hosts: Hosts, peers: PeerPrograms) {
    this.hosts = hosts;
    this.peers = peers;
    this.directory = mkdtempSync(`${hosts.directory}/programs-`);
  }

  /** Returns the output. Throws if a line fails. stop() runs `undo`. */
  async run(host: HostName, script: string, undo?: string): Promise<string> {
    const as = { uid: 0, env: this.peers.env };
    const ran = await this.hosts.run(host, this.#command(host, script), as, 90_000);
    if (ran.code !== 0) throw new Error(`${script}\n${ran.stdout}${ran.stderr}`);
    if (undo !== undefined) this.#undo.push(() => this.run(host, undo));
    return ran.stdout.trim();
  }

  async onMembers(script: string, undo?: string): Promise<undefined> {
    await Promise.all(MEMBERS.map((host) => this.run(host, script, undo)));
  }

  start(host: HostName, command: string): void {
    const as = { uid: 0, env: this.peers.env, log: `programs-${host}` };
    this.#children.push(this.hosts.spawn(host, this.#command(host, `exec ${command}`), as));
  }

  onStop(undo: () => Promise<unknown>): void {
    this.#undo.push(undo);
  }

  async stop(): Promise<void> {
    await Promise.all(this.#children.map((child) => stopProcess(child, "SIGTERM")));
    await Promise.all(this.#undo.map((undo) => undo()));
    for (const host of HOST_NAMES) await this.run(host, "nft flush ruleset");
  }

  /** Each host gets its own /run. `$N` is its number. */
  #command(host: HostName, script: string): string[] {
    const own = `${this.directory}/${host}`;
    const number = HOST_NAMES.indexOf(host) + 1;
    return [
      "bash",
      "-ec",
      `mkdir -p ${own}; mount --bind ${own} /run; cd /run; N=${number}\n${script}`,
    ];
  }
}

const peer = async (name: string): Promise<string> =>
  (await runOrThrow(["bash", `test/peers/${name}`])).trim();

async function tailscale(lab: HostPrograms): Promise<Tunnel> {
  const bin = await peer("tailscale");
  lab.start("c", `${bin}/tailscale-control ${ADDRESS.c}`);
  const addresses = { a: "", b: "", c: "" };
  // In sequence, so that both labs get the same addresses.
  for (const host of HOST_NAMES) {
    const mode = `TS_DEBUG_FIREWALL_MODE=${host === "a" ? "nftables" : "iptables"}`;
    // The daemon rewrites files in /etc, so it gets a copy.
    const daemon = `cp -rL /etc/{resolv.conf,hosts,passwd} etc; cp -a /etc/alternatives etc; mount --bind etc /etc
      ${mode} TS_LOGS_DIR=/run exec ${bin}/tailscaled --state mem: --statedir /run --no-logs-no-support`;
    lab.start(host, `bash -ec 'mkdir etc; ${daemon}'`);
    addresses[host] = await lab.run(
      host,
      `until [ -S tailscale/tailscaled.sock ]; do sleep 0.1; done
      ${bin}/tailscale up --timeout 40s --login-server http://${ADDRESS.c}:9911 --hostname ${host} >&2; ${bin}/tailscale ip -4`,
    );
  }
  return { ...addresses, resolver: "100.100.100.100" };
}

/** All traffic for other networks takes the tunnel. The rule is the kill switch of wg-quick(8). */
async function wireguard(lab: HostPrograms): Promise<Tunnel> {
  const keys = await Promise.all(
    HOST_NAMES.map((host) => lab.run(host, "umask 77; wg genkey | tee key | wg pubkey")),
  );
  for (const [i, host] of HOST_NAMES.entries()) {
    const peers = HOST_NAMES.map(
      (other, n) =>
        `[Peer]\nPublicKey=${keys[n]}\nEndpoint=${ADDRESS[other]}:51820\nAllowedIPs=${other === "c" ? "0.0.0.0/0" : `10.8.0.${n + 1}`}`,
    ).toSpliced(i, 1);
    const own = "[Interface]\nPrivateKey=$(cat key)\nListenPort=51820\nAddress=10.8.0.$N/24";
    await lab.run(
      host,
      `echo "${[own, ...peers].join("\n")}" >wg0.conf
      wg-quick up /run/wg0.conf >log 2>&1 || { cat log; false; }`,
      "wg-quick down /run/wg0.conf",
    );
  }
  await lab.onMembers(
    `iptables -I OUTPUT ! -o wg0 ! -d ${ADDRESS.c}/24 -m addrtype ! --dst-type LOCAL -j REJECT`,
  );
  return { a: "10.8.0.1", b: "10.8.0.2" };
}

/** OpenVPN adds no rules, so its operator has tied the network to the tunnel. */
async function openvpn(lab: HostPrograms): Promise<Tunnel> {
  for (const [i, host] of MEMBERS.entries()) {
    const [own, server] = [`10.9.${i}.2`, `10.9.${i}.1`];
    const common = `openvpn --port ${1194 + i} --dev tun${i}`;
    lab.start("c", `${common} --ifconfig ${server} ${own}`);
    lab.start(
      host,
      `${common} --ifconfig ${own} ${server} --remote ${ADDRESS.c} --route 10.9.0.0 255.255.0.0 --ping 1`,
    );
    await lab.run(host, `iptables -A INPUT -s 10.9.0.0/16 ! -i tun${i} -j DROP`);
  }
  await lab.run("c", "sysctl -w net.ipv4.ip_forward=1");
  return { a: "10.9.0.2", b: "10.9.1.2" };
}

async function kubeProxy(lab: HostPrograms): Promise<undefined> {
  const [program, server] = await Promise.all([
    peer("kube-proxy"),
    ApiServer.up(onHost(lab.hosts, "c")),
  ]);
  lab.onStop(() => server.kill());
  await Promise.all(
    MEMBERS.map(async (host) => {
      await server.fetch("POST", "/api/v1/nodes", {
        metadata: { name: host },
        status: { addresses: [{ type: "InternalIP", address: ADDRESS[host] }] },
      });
      const options = `--hostname-override ${host} --conntrack-max-per-core 0 --oom-score-adj 0`;
      lab.start(host, `${program} --kubeconfig ${server.kubeconfig} ${options}`);
      const hasRules = async () => /0x4000/.test(await lab.run(host, "iptables-save -t nat"));
      await eventually("kube-proxy adds its rules", hasRules, 30_000);
    }),
  );
}

/** A container in /run/netns/box that publishes a port. `setup` gets its options as input. */
const container = (lab: HostPrograms, setup: string, options: object): Promise<undefined> =>
  lab.onMembers(`ip netns add box; echo '${JSON.stringify(options)}' | ${setup}`);

function portmap(lab: HostPrograms): Promise<undefined> {
  const plugins = `${lab.peers.root}/usr/lib/cni`;
  const env = `CNI_COMMAND=ADD CNI_CONTAINERID=box CNI_NETNS=/run/netns/box CNI_IFNAME=eth0 CNI_PATH=${plugins}`;
  return container(lab, `${env} ${plugins}/portmap`, {
    cniVersion: "0.4.0",
    name: "tasks",
    type: "portmap",
    runtimeConfig: { portMappings: [{ hostPort: 8499, containerPort: 80, protocol: "tcp" }] },
    prevResult: { ips: [{ version: "4", address: "172.26.64.2/20" }] },
  });
}

function netavark(lab: HostPrograms): Promise<undefined> {
  lab.onStop(() => lab.onMembers("ip link del podman0"));
  const network = {
    ...{ name: "podman", id: "1", driver: "bridge", network_interface: "podman0" },
    ...{ dns_enabled: false, internal: false, ipv6_enabled: false },
    subnets: [{ subnet: "10.88.0.0/16", gateway: "10.88.0.1" }],
  };
  const program = `NETAVARK_FW=iptables ${lab.peers.root}/usr/lib/podman/netavark`;
  return container(lab, `${program} --config /run setup /run/netns/box`, {
    container_id: "box",
    container_name: "box",
    port_mappings: [
      { host_ip: "", host_port: 8499, container_port: 80, protocol: "tcp", range: 1 },
    ],
    networks: { podman: { interface_name: "eth0", static_ips: ["10.88.0.2"] } },
    network_info: { podman: network },
  });
}

const OPEN_PORTS = `${APP_PORT},15008,15946`;

/** ufw reads fixed paths, which an overlay provides to this one command. */
function ufw(lab: HostPrograms): Promise<undefined> {
  const { root } = lab.peers;
  return lab.onMembers(`mkdir -p etc/ufw usr/lib work
    cp -r ${root}/etc/{ufw,default} etc; cp ${root}/usr/share/ufw/{ufw.conf,iptables/*.rules} etc/ufw; cp -r ${root}/lib/ufw usr/lib
    mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=work overlay /etc
    mount -t overlay -o lowerdir=usr:${root}/usr:/usr overlay /usr
    for protocol in tcp udp; do ufw allow ${OPEN_PORTS}/$protocol; done
    ufw logging off; ufw --force enable`);
}

/** The firewall and the sysctls that the CIS benchmarks recommend. */
const cis = (lab: HostPrograms): Promise<undefined> =>
  lab.onMembers(
    `sysctl -w net.ipv4.conf.all.{rp_filter=1,accept_source_route=0,accept_redirects=0}
    nft 'table inet filter {
      chain input {
        type filter hook input priority 0; policy drop
        iif lo accept; ip saddr 127.0.0.0/8 drop; ip6 saddr ::1 drop
        ct state established accept; meta l4proto icmpv6 accept; th dport { ${OPEN_PORTS} } accept
      }
      chain output {
        type filter hook output priority 0; policy drop
        ct state new,related,established accept; meta l4proto icmpv6 accept
      }
    }'`,
    "sysctl -w net.ipv4.conf.all.rp_filter=0",
  );

/** Stricter than the benchmarks: a new outgoing connection also needs an open port. */
const egressFilter = (lab: HostPrograms): Promise<undefined> =>
  lab.onMembers(`nft 'table inet filter {
    chain output {
      type filter hook output priority 0; policy drop
      oif lo accept; ct state established accept; meta l4proto icmpv6 accept
      th dport { 53, 15010, ${OPEN_PORTS} } accept
    }
  }'`);

/** Guides against floods drop invalid packets and unassigned networks, which include the virtual IPs. */
const bogons = (lab: HostPrograms): Promise<undefined> =>
  lab.onMembers(`iptables -t mangle -A PREROUTING -m conntrack --ctstate INVALID -j DROP
    iptables -t mangle -A PREROUTING -p tcp ! --syn -m conntrack --ctstate NEW -j DROP
    iptables -t mangle -A PREROUTING -s 0.0.0.0/8,192.0.2.0/24,240.0.0.0/5 -j DROP
    iptables -t mangle -A PREROUTING -s 127.0.0.0/8 ! -i lo -j DROP
    ip6tables -t raw -A PREROUTING -s 2001:2::/48,2001:db8::/32 -j DROP
    iptables -t raw -A PREROUTING -m rpfilter --invert -j DROP`);

export const HOST_PROGRAMS: Record<string, (lab: HostPrograms) => Promise<Tunnel | undefined>> = {
  Tailscale: tailscale,
  "wg-quick with a kill switch": wireguard,
  OpenVPN: openvpn,
  "kube-proxy": kubeProxy,
  "CNI's portmap": portmap,
  "Podman's netavark": netavark,
  ufw,
  "the CIS benchmark": cis,
  "a firewall for outgoing traffic": egressFilter,
  "a list of bogons": bogons,
};

/** Lists `resolver` in the members' resolv.conf, until the programs stop. */
export function addResolver(lab: HostPrograms, resolver: string): void {
  for (const host of MEMBERS) {
    const path = `/etc/netns/${lab.hosts.namespaceOf(host)}/resolv.conf`;
    const before = readFileSync(path, "utf8");
    writeFileSync(path, `nameserver ${resolver}\n${before}`);
    lab.onStop(async () => writeFileSync(path, before));
  }
}
