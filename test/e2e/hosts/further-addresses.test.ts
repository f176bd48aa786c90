// Tests calls to addresses from which a host cannot reach the config server. Hosts a and b share a
// second subnet with d2, a machine without an agent. The member d1 is outside it, and claims its
// addresses. The switch captures both networks.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { chownSync, mkdirSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { CAPABILITIES, Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { WireCapture } from "#test/e2e/support/wire-capture.ts";
import { ADDRESS6, canRun, eventually, type LabHost } from "#test/support/hosts/hosts.ts";

const can = await canRun("further addresses");
const SECOND = { a: "10.80.0.1", b: "10.80.0.2", d2: "10.80.0.9" } as const;
const PORT = 7201;
/** Like docker0's, this address is on every host. */
const SHARED = "172.17.0.1";
const SECRET = "not-for-the-wire";
const appOf = (host: string): string => `
  http.createServer((_, response) => response.end("${host}")).listen(${PORT});
  for (const address of ["${SECOND.b}", "${ADDRESS6.b}"]) {
    const udp = dgram.createSocket(address.includes(":") ? "udp6" : "udp4");
    udp.on("error", () => {}).on("message", (bytes, from) => udp.send(bytes, from.port, from.address)).bind(${PORT}, address);
  }`;

const workload = (host: string, account: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: app-${host} }
spec:
  hosts: [${host}]
  serviceAccount: ${account}
  process: { uid: ${UID.versionOne} }
  services:
    - name: app-${host}
      ports: [{ port: ${PORT}, protocol: HTTP }, { port: ${PORT}, protocol: UDP }]
---`;
const WORKLOADS = workload("b", "backend") + workload("d1", "liar");

let mesh: Mesh;
const sh = (host: LabHost, script: string) =>
  runOrThrow(["ip", "netns", "exec", mesh.hosts.namespaceOf(host), "sh", "-ec", script]);

async function joinLiar(): Promise<void> {
  const grant = ["--host", "d1", "--service-account", "default/liar"];
  const input = await mesh.meshctl("host", "token", "create", ...grant);
  const state = mesh.stateOf("d1");
  mkdirSync(state, { mode: 0o700 });
  chownSync(state, UID.agent, UID.agent);
  const as = { uid: UID.agent, capabilities: CAPABILITIES, input };
  const join = [...mesh.command, "join", "-", "--no-check", "--state-dir", state];
  expect(await mesh.hosts.run("d1", join, as)).toMatchObject({ code: 0 });
  const agent = ["agent", "--state-dir", state, "--admin-socket", `${state}/admin.sock`];
  mesh.hosts.spawn("d1", [...mesh.command, ...agent], { ...as, log: "agent-d1" });
}

async function provenBy(name: string): Promise<string[]> {
  type Listed = { name: string; otherAddresses?: { address: string }[] };
  const hosts: Listed[] = JSON.parse(await mesh.meshctl("host", "list", "-o", "json"));
  return hosts.find((host) => host.name === name)?.otherAddresses?.map((one) => one.address) ?? [];
}

/** Also waits until a's rules have that version. */
async function untilProven(...addresses: readonly string[]): Promise<void> {
  await eventually(
    `b has proven ${addresses}`,
    async () => new Set(await provenBy("b")).isSupersetOf(new Set(addresses)),
    60_000,
  );
  await mesh.apply(WORKLOADS);
}

/** Returns each reply, and whether the switch could read a request. */
async function observe(calls: readonly (() => Promise<string>)[]) {
  const filter = ["-i", "any", "--immediate-mode", "not port 15010"];
  const capture = await WireCapture.start(mesh.hosts, filter);
  const replies: string[] = [];
  for (const call of calls) replies.push(await call());
  await Bun.sleep(200);
  return { replies, isReadable: (await capture.stop()).includes(SECRET) };
}

const get = (address: string) => async () => {
  const host = address.includes(":") ? `[${address}]` : address;
  const curl = ["curl", "-sg", "-m", "3", `http://${host}:${PORT}/${SECRET}`];
  return (await mesh.hosts.run("a", curl, { uid: UID.client })).stdout;
};
const echo = (address: string) => async () => {
  const client = `const udp = dgram.createSocket("${address.includes(":") ? "udp6" : "udp4"}");
    udp.on("message", () => { console.log("echo"); process.exit(); });
    setInterval(() => udp.send("${SECRET}", ${PORT}, "${address}"), 100)`;
  return (await mesh.hosts.run("a", ["node", "-e", client], { uid: UID.client })).stdout.trim();
};

describe.skipIf(!can)("a host's further addresses", () => {
  beforeAll(async () => {
    mesh = await Mesh.up({
      prepare: async (hosts) => {
        await hosts.add("d1", "10.79.1.4");
        await hosts.add("d2", "10.79.1.5");
      },
    });
    await sh("c", "ip link add second type bridge forward_delay 0; ip link set second up");
    for (const host of ["a", "b", "d2"] as const) {
      const peer = `peer name eth1 netns ${mesh.hosts.namespaceOf(host)}`;
      await sh(
        "c",
        `ip link add 2-${host} type veth ${peer}; ip link set 2-${host} master second up`,
      );
      await sh(host, `ip link set eth1 up; ip addr add ${SECOND[host]}/24 dev eth1`);
    }
    for (const host of ["a", "b", "d1"] as const) await sh(host, `ip addr add ${SHARED}/32 dev lo`);
    for (const address of [SECOND.b, SECOND.d2]) await sh("d1", `ip addr add ${address}/32 dev lo`);
    // The liar's ARP must not lead a's first network to these addresses.
    await sh("d1", "sysctl -qw net.ipv4.conf.all.arp_announce=2");
    for (const host of ["a", "b", "d1", "d2"] as const)
      mesh.hosts.spawn(host, ["node", "-e", appOf(host)], { uid: UID.versionOne, log: "apps" });
    await joinLiar();
    await mesh.apply(WORKLOADS);
  });
  afterAll(() => mesh.down());

  test("get mTLS in a second subnet, and over IPv6 beside an IPv4-only server", async () => {
    const addresses = [SECOND.b, ADDRESS6.b];
    await untilProven(...addresses);
    expect(await observe([...addresses.map(get), ...addresses.map(echo)])).toEqual({
      replies: ["b", "b", "echo", "echo"],
      isReadable: false,
    });
  });

  test("get mTLS beyond the eighth", async () => {
    const addresses = Array.from({ length: 10 }, (_, i) => `10.80.0.${100 + i}`);
    await sh("b", addresses.map((address) => `ip addr add ${address}/24 dev eth1`).join("\n"));
    await untilProven(...addresses);
    expect(await observe(addresses.map(get))).toEqual({
      replies: addresses.map(() => "b"),
      isReadable: false,
    });
  });

  test("get no plaintext behind a firewall that admits only the app's port", async () => {
    const address = "10.80.0.50";
    await sh(
      "b",
      `nft 'table ip own { chain in { type filter hook input priority 0; iifname eth1 ct state new tcp dport ${PORT} accept; iifname eth1 ct state new drop; }; }'
      ip addr add ${address}/24 dev eth1`,
    );
    await untilProven(address);
    expect(await observe([get(address)])).toEqual({ replies: [""], isReadable: false });
    await sh("b", "nft delete table ip own");
  });

  test("do not include those of other machines, whose calls continue", async () => {
    await eventually("d1 has asked for witnesses", async () =>
      /d1 has yet to prove .*10\.80\.0\.9/.test(
        await mesh.meshctl("auth", "audit", "--match", "d1"),
      ),
    );
    expect([await provenBy("d1"), await provenBy("b")]).toEqual([
      [],
      expect.not.arrayContaining([SHARED]),
    ]);
    expect(await observe([get(SECOND.b), get(SHARED)])).toEqual({
      replies: ["b", "a"],
      isReadable: false,
    });
    expect(await observe([get(SECOND.d2)])).toEqual({ replies: ["d2"], isReadable: true });
  });

  test("keep mTLS while the server is down", async () => {
    await mesh.kill("server");
    expect(await observe([get(SECOND.b)])).toEqual({ replies: ["b"], isReadable: false });
  });
});
