// Tests the redirect for containers with their own network, routed by the host. Their mesh traffic
// reaches the agent, and all other traffic passes untouched.

import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { REFUSED_MARK } from "#agent/os/sys/marks.ts";
import { applyRedirect } from "#agent/redirect/backends/apply.ts";
import { applyGuarded, removeGuarded } from "#agent/redirect/guard/apply.ts";
import { NO_OLDER } from "#agent/redirect/guard/commands.ts";
import { applyGuard } from "#agent/redirect/guard/guard.ts";
import { MeshNameCapture } from "#agent/redirect/guard/mesh-names.ts";
import { findBlockedContainers } from "#agent/redirect/guard/rules/blocked-containers.ts";
import { GUARD_TABLE } from "#agent/redirect/guard/rules/table.ts";
import { fullTierTest, isFullTier, withRepeats } from "#test/support/base/full-tier.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { service } from "#test/support/mesh/mesh-fixture.ts";
import { expectLimitedFlood } from "./support/dns-flood.ts";
import {
  type Actor,
  AGENT_UID,
  CONTAINER,
  canRun,
  eventually,
  HOST,
  Lab,
  PEER,
} from "./support/lab.ts";
import { APP_PORT, BACKENDS, type Backend, planned, VIP4, VIP6 } from "./support/redirect-plan.ts";

const GATEWAY = "172.17.0.1";
const ENDPOINT = 7_000;
const UNDECLARED = 7_001;
const ORDINARY = "192.0.2.53";
const PUBLISHED = 7_002;
/** Exceeds the time after which the guard counts a packet as dropped. */
const LOST_MS = 1_100;
const GUARDS = [
  { name: "nft", backend: BACKENDS[2], flush: "nft delete table inet ironmesh" },
  { name: "iptables", backend: BACKENDS[0], flush: "iptables-nft -t nat -F" },
];

describe.skipIf(!canRun("containers"))("containers", () => {
  for (const backend of withRepeats(...BACKENDS.toReversed()))
    describe(backend.name, () => suite(backend));
  if (isFullTier)
    test.each(GUARDS)(
      "a virtual IP leads to no port of the host while the redirect is gone, by $name",
      async (guard) => {
        const lab = await Lab.up();
        try {
          await checkVirtualIps(lab, guard);
        } finally {
          await lab.down();
        }
      },
    );
});

async function checkVirtualIps(
  lab: Lab,
  { backend, flush }: (typeof GUARDS)[number],
): Promise<void> {
  await lab.connectContainer();
  const [host, container] = await Promise.all([lab.actor("host", 0), lab.actor("container", 0)]);
  for (const [actor, port] of [
    [host, UNDECLARED],
    [container, 80],
  ] as const) {
    await actor.send({ act: "listenPlain", address: "::", port });
    await actor.send({ act: "echoDatagrams", port });
  }
  const plan = planned(backend, {
    containerBridges: ["cable"],
    endpoints: [UNDECLARED, PUBLISHED].map((port) => [VIP4, port, "udp"]),
  });
  expect(await applyGuarded(plan, undefined, lab.guard, lab.runner)).toMatchObject({ ok: true });
  expect(await lab.runner.run(flush.split(" "))).toMatchObject({ code: 0 });
  for (const protocol of ["tcp", "udp"] as const) await lab.publish(PUBLISHED, "nft", protocol);
  // Without masquerading, the container's replies to itself would not pass the host.
  await lab.masquerade("add", CONTAINER.ip, "nft");
  const call = (address: string, port: number) =>
    Promise.all([
      container.send({ act: "dial", address, port }),
      container.send({ act: "datagram", address, port, text: "echo" }),
    ]);

  for (const port of [UNDECLARED, PUBLISHED])
    expect(await call(GATEWAY, port)).toEqual([{ connected: 1 }, "echo"]);
  const seen = () => Promise.all([host, container].map((actor) => actor.send({ act: "seen" })));
  const before = await seen();
  for (const port of [UNDECLARED, PUBLISHED])
    expect(await call(VIP4, port)).toEqual([{ ECONNREFUSED: 1 }, "silence"]);
  expect(await seen()).toEqual(before);
}

function suite(backend: Backend): void {
  let lab: Lab;
  let agent: Actor;
  let container: Actor;
  let peer: Actor;

  beforeAll(async () => {
    lab = await Lab.up();
    await lab.connectContainer();
    await lab.runner.run("ip link add bridge0 type bridge forward_delay 0".split(" "));
    await lab.bridgeContainer();
    [agent, container, peer] = await Promise.all([
      lab.actor("host", AGENT_UID),
      lab.actor("container", 0),
      lab.actor("peer", 0),
    ]);
    for (const port of [15_006, 15_007])
      await agent.send({ act: "listenRedirected", address: "::", port });
    for (const port of [ENDPOINT, UNDECLARED])
      await peer.send({ act: "listenPlain", address: PEER.ip, port });
    await container.send({ act: "listenPlain", address: CONTAINER.ip, port: APP_PORT });
    await peer.send({ act: "resolver", addresses: [PEER.ip], data: ORDINARY });
  });
  afterAll(() => lab.down());

  const more = { endpoints: [[PEER.ip, ENDPOINT]], resolvers: [PEER.ip] } as const;
  const plan = planned(backend, { containerBridges: ["bridge0"], ...more });
  const apply = async (): Promise<void> => {
    expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
  };
  const expectRedirected = async (
    client: Actor,
    address: string,
    port: number,
    at: number,
  ): Promise<void> => {
    const what = `${at} <- ${address}:${port}`;
    const count = async (): Promise<number> =>
      (await agent.send<Record<string, number>>({ act: "seen" }))[what] ?? 0;
    const before = await count();
    expect(await client.send<unknown>({ act: "dial", address, port, times: 1 })).toEqual({
      connected: 1,
    });
    expect([what, await eventually(async () => (await count()) > before, 1_000)]).toEqual([
      what,
      true,
    ]);
  };
  const reaches = async (client: Actor, address: string, port: number): Promise<void> => {
    const name = `${address} ${port} ${Math.random()}`;
    expect(await client.send<string>({ act: "hold", name, address, port })).toBe("connected");
    expect(await client.send<string>({ act: "exchange", name, text: "hello" })).toBe("hello");
  };

  test("a container's mesh traffic reaches the agent with its original destination", async () => {
    await apply();
    await expectRedirected(container, VIP4, 80, 15_007);
    await expectRedirected(container, PEER.ip, ENDPOINT, 15_007);
    for (const address of [GATEWAY, HOST.ip])
      await expectRedirected(container, address, APP_PORT, 15_007);
  });

  test("other machines still reach the inbound listener, and a container's own ports are not redirected", async () => {
    await expectRedirected(peer, HOST.ip, APP_PORT, 15_006);
    await reaches(peer, CONTAINER.ip, APP_PORT);
    await reaches(container, PEER.ip, UNDECLARED);
  });

  test("a direct connection to the container listener is recognizable by its original destination", async () => {
    await expectRedirected(container, GATEWAY, 15_007, 15_007);
    await expectRedirected(peer, HOST.ip, 15_007, 15_007);
  });

  const resolveName = (question: string): Promise<string> =>
    container.send({ act: "query", server: PEER.ip, question, withinMs: LOST_MS });

  test("containers resolve mesh names and ordinary names", async () => {
    const order = { backend: backend.backend, resolvers: [PEER.ip], vip4: VIP4, vip6: VIP6 };
    expect(await agent.send<unknown>({ act: "capture", ...order })).toBe("capturing");
    expect((await applyGuard(plan, NO_OLDER, lab.guard, lab.runner)).ok).toBe(true);
    expect(await resolveName("reviews")).toBe(VIP4);
    expect(await resolveName("example.org")).toBe(ORDINARY);
    await expectLimitedFlood(lab, container, PEER.ip);
    expect(await eventually(async () => (await resolveName("reviews")) === VIP4, 3_000)).toBe(true);
  });

  const nft = async (text: string): Promise<void> =>
    expect(await lab.runner.run(["nft", "-f", "-"], `${text}\n`)).toMatchObject({ code: 0 });
  /** Replaces the host's firewall. */
  const dropInput = (match: string): Promise<void> =>
    nft(`table ip firewall; delete table ip firewall
      table ip firewall { chain input { type filter hook input priority 0; iifname "bridge0" ${match} drop; }; }`);
  const blocked = () => findBlockedContainers(GUARD_TABLE.owned, lab.runner);

  test("a dropped call to a port of the host changes no other call, and is not reported", async () => {
    await dropInput(`tcp dport ${APP_PORT}`);
    await peer.send({ act: "forget" });
    const local = { act: "dial", address: GATEWAY, port: APP_PORT };
    for (let i = 0; i < 2; i++)
      expect(await container.send<unknown>(local)).toEqual({ timeout: 1 });
    await expectRedirected(container, PEER.ip, ENDPOINT, 15_007);
    expect([await peer.send<unknown>({ act: "seen" }), await blocked()]).toEqual([{}, undefined]);
  });

  test("a firewall that allows only the container port passes refusals and virtual IPs", async () => {
    await dropInput("tcp dport != 15007");
    const refuse = `type filter hook prerouting priority -140; tcp dport 81 meta mark set ${REFUSED_MARK};`;
    await nft(`table ip firewall { chain check { ${refuse} }; }`);
    const outcomes = await container.send<unknown>({ act: "dial", address: VIP4, port: 81 });
    await expectRedirected(container, PEER.ip, ENDPOINT, 15_007);
    expect(outcomes).toEqual({ ECONNREFUSED: 1 });
    await expectRedirected(container, VIP4, 80, 15_007);
    await nft("delete table ip firewall");
  });

  fullTierTest()(
    "behind ufw, only undeclared traffic passes until the reported remedy is applied",
    async () => {
      const directory = mkdtempSync(join(tmpdir(), "im-ufw-"));
      onTestFinished(() => rmSync(directory, { recursive: true }));
      const { root } = await PeerPrograms.unpack({ directory }, "firewalls", /^ufw/);
      const withUfw = async (script: string): Promise<void> => {
        const mounts = `cd ${directory}
        [ -d work ] || { mkdir -p etc/ufw usr/lib work; cp -r ${root}/etc/{ufw,default} etc
          cp ${root}/usr/share/ufw/{ufw.conf,iptables/*.rules} etc/ufw; cp -r ${root}/lib/ufw usr/lib; }
        mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=work overlay /etc
        mount -t overlay -o lowerdir=usr:${root}/usr:/usr overlay /usr`;
        expect(await lab.runner.run(["bash", "-ec", `${mounts}\n${script}`])).toMatchObject({
          code: 0,
        });
      };
      await withUfw("ufw logging off; ufw default allow routed; ufw --force enable");
      const services = [service({ names: ["reviews"] })];
      await new MeshNameCapture({ guardOwner: lab.guard, runner: lab.runner }).apply(plan, plan, {
        services,
      });
      await resolveName("example.org");
      expect([await resolveName("example.org"), await blocked()]).toEqual([ORDINARY, undefined]);
      await reaches(container, PEER.ip, UNDECLARED);
      await peer.send({ act: "forget" });
      const call = { act: "dial", address: PEER.ip, port: ENDPOINT };
      for (let i = 0; i < 3; i++)
        expect(await container.send<unknown>(call)).toEqual({ timeout: 1 });
      expect(await resolveName("reviews")).toBe("silence");
      expect(await peer.send<unknown>({ act: "seen" })).toEqual({});

      const warning = await blocked();
      expect(warning).toMatchObject({
        code: "local_path_blocked",
        message: expect.stringContaining("15007/tcp on bridge0, 53/udp on bridge0"),
      });
      const rules = warning?.hint.match(/-A ufw-before-input[^`]+/g) ?? [];
      const edits = rules.map(
        (line) => `sed -i '/-j ufw-not-local/i ${line}' /etc/ufw/before.rules`,
      );
      await withUfw(`${edits.join("\n")}\nufw reload`);
      await expectRedirected(container, PEER.ip, ENDPOINT, 15_007);
      expect([await resolveName("reviews"), await blocked()]).toEqual([VIP4, undefined]);
      await withUfw("ufw disable");
    },
    120_000,
  );

  test("containers reach endpoints directly after the redirect is removed", async () => {
    expect((await removeGuarded(lab.guard, lab.runner)).ok).toBe(true);
    await reaches(container, PEER.ip, ENDPOINT);
  });
}
