// Tests the redirect together with typical host firewalls, whose rules name the services' ports and
// not the agent's.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { applyGuarded, guardedStatus } from "#agent/redirect/guard/apply.ts";
import { type Actor, AGENT_UID, canRun, eventually, HOST, Lab, PEER } from "./support/lab.ts";
import {
  APP_PORT,
  BACKENDS_TRIED,
  type Backend,
  inputFor,
  planned,
  REVIEWS_UID,
  supportedInput,
  UNMANAGED_UID,
} from "./support/redirect-plan.ts";

type Seen = Record<string, number>;
const PEER_PORT = 7_100;
const CLOSED_PORT = 7_200;
const OPEN_PORT = 9_081;
const SECOND_IP = "10.77.1.9";

/** Everything else is rejected with a reset, so that the test does not wait for timeouts. */
const FIREWALL = `
table inet company {
  chain input {
    type filter hook input priority 0; policy accept;
    iif "lo" accept
    ip daddr { ${HOST.ip} } tcp dport ${APP_PORT} accept
    ip6 daddr ${HOST.ip6} tcp dport ${APP_PORT} accept
    tcp flags & (syn | ack) == syn reject with tcp reset
  }
  chain output {
    type filter hook output priority 0; policy accept;
    oif "lo" accept
    ip daddr ${PEER.ip} tcp dport ${PEER_PORT} accept
    ip6 daddr ${PEER.ip6} tcp dport ${PEER_PORT} accept
    tcp flags & (syn | ack) == syn reject with tcp reset
  }
}
`;

/** Like firewalld: accepts every DNAT-ed connection before it checks any port. */
const FIREWALLD = `
table inet firewalld {
  chain filter_INPUT {
    type filter hook input priority 10; policy accept;
    ct state established,related accept
    ct status dnat accept
    iifname "lo" accept
    tcp dport ${OPEN_PORT} accept
    meta l4proto ipv6-icmp accept
    counter reject with icmpx type admin-prohibited
  }
}
`;

/** Like ufw: drops packets for non-local addresses before any user rule. */
const UFW = `
table inet ufw {
  chain input {
    type filter hook input priority 0; policy drop;
    iif "lo" accept
    fib daddr type != local drop
    ct state established,related accept
    iifname "cable" tcp dport { 15007, ${APP_PORT} } accept
  }
}
`;

/** Disables conntrack for the app's port, as busy web servers do. */
const UNTRACKED = `
table inet untracked {
  chain arriving { type filter hook prerouting priority -300; tcp dport ${APP_PORT} notrack; }
  chain leaving { type filter hook output priority -300; tcp sport ${APP_PORT} notrack; }
}
`;

describe.skipIf(!canRun("firewalls"))("a host's own firewall", () => {
  for (const backend of BACKENDS_TRIED) describe(backend.name, () => suite(backend));
});

function suite(backend: Backend): void {
  let lab: Lab;
  let [agent, reviews, unmanaged, peer]: Actor[] = [];
  const ends = [PEER_PORT, CLOSED_PORT].flatMap((port) => [
    [PEER.ip, port] as const,
    [PEER.ip6, port] as const,
  ]);
  const plan = planned(backend, { endpoints: ends, containerBridges: ["bridge"] });
  const dial = (
    actor: Actor | undefined,
    address: string,
    port: number,
  ): Promise<Seen> | undefined => actor?.send({ act: "dial", address, port, times: 1 });
  const expectAsWritten = async (): Promise<void> => {
    for (const address of [HOST.ip, HOST.ip6])
      expect([address, await dial(peer, address, APP_PORT)]).toEqual([address, { connected: 1 }]);
    expect(await dial(peer, SECOND_IP, APP_PORT)).toEqual({ ECONNREFUSED: 1 });
    for (const address of [PEER.ip, PEER.ip6]) {
      expect([address, await dial(unmanaged, address, PEER_PORT)]).toEqual([
        address,
        { connected: 1 },
      ]);
      expect(await dial(unmanaged, address, CLOSED_PORT)).toEqual({ ECONNREFUSED: 1 });
    }
  };

  beforeAll(async () => {
    lab = await Lab.up();
    // The first bridge activates br_netfilter, which must happen before the redirect is applied.
    await lab.runner.run(["ip", "link", "add", "br0", "type", "bridge"]);
    if (backend.variant === "legacy") await lab.createLegacyTables();
    [agent, reviews, unmanaged, peer] = await Promise.all([
      lab.actor("host", AGENT_UID),
      lab.actor("host", REVIEWS_UID),
      lab.actor("host", UNMANAGED_UID),
      lab.actor("peer", 0),
    ]);
    await reviews?.send({ act: "listenPlain", address: "::", port: APP_PORT });
    for (const [, port] of ends)
      if (port === PEER_PORT)
        await peer?.send({ act: "listenPlain", address: "::", port }).catch(() => {});
    await lab.runner.run(["ip", "addr", "add", `${SECOND_IP}/24`, "dev", "eth0"]);
    const made = await lab.runner.run(["nft", "-f", "-"], FIREWALL);
    expect(made.stderr).toBe("");
  });
  afterAll(() => lab.down());

  test("filters redirected connections by their original destination", async () => {
    await expectAsWritten();
    for (const address of ["127.0.0.1", "::1"])
      await agent?.send({ act: "listenRedirected", address, port: 15_001 });
    await agent?.send({ act: "listenRedirected", address: "::", port: 15_006, asIs: true });
    const applied = await applyGuarded(plan, undefined, lab.guard, lab.runner);
    expect(applied.ok ? "" : applied.error).toBe("");
    await expectAsWritten();
    expect(await guardedStatus(plan, lab.runner)).toEqual({ ok: true, value: [] });
    const seen = await agent?.send<Seen>({ act: "seen" });
    expect(Object.values(seen ?? {}).reduce((sum, n) => sum + n, 0)).toBeGreaterThanOrEqual(4);
  });

  test("still closes a port when it accepts all DNAT-ed connections, like firewalld", async () => {
    const run = async (...args: string[]): Promise<void> => {
      expect((await lab.runner.run(args)).stderr).toBe("");
    };
    await run("nft", "delete", "table", "inet", "company");
    expect((await lab.runner.run(["nft", "-f", "-"], FIREWALLD)).stderr).toBe("");
    const [reviews] = inputFor(backend).workloads;
    const workloads = reviews ? [{ ...reviews, appPorts: [APP_PORT, OPEN_PORT] }] : [];
    const taken = [[SECOND_IP, OPEN_PORT] as const];
    const { input } = await supportedInput(
      inputFor(backend, { workloads, portConflicts: taken, hasBridges: true }),
      lab.runner,
    );
    const checkingPlan = planned(backend, input);
    const applied = await applyGuarded(checkingPlan, undefined, lab.guard, lab.runner);
    expect(applied.ok ? "" : applied.error).toBe("");
    await unmanaged?.send({ act: "listenPlain", address: SECOND_IP, port: OPEN_PORT });
    expect(await dial(peer, SECOND_IP, OPEN_PORT)).toEqual({ connected: 1 });
    expect((await unmanaged?.send<Seen>({ act: "seen" }))?.[`accepted ${OPEN_PORT}`]).toBe(1);
    const times = 60; // 25 run concurrently
    for (const address of [HOST.ip, HOST.ip6]) {
      const before = (await agent?.send<Seen>({ act: "seen" })) ?? {};
      expect(await peer?.send({ act: "dial", address, port: OPEN_PORT, times })).toEqual({
        connected: times,
      });
      const after = (await agent?.send<Seen>({ act: "seen" })) ?? {};
      const arrivals = (how: string): number => {
        const what = `15006 <- ${how}${address}:${OPEN_PORT}`;
        return (after[what] ?? 0) - (before[what] ?? 0);
      };
      // Counts the first connection, and possibly others that arrived before it had passed the
      // firewall.
      expect(arrivals("own ")).toBeGreaterThan(0);
      expect(arrivals("own ") + arrivals("")).toBe(times);
      expect(arrivals("")).toBeGreaterThan(times / 2);
      // The kernel rate-limits ICMP, so the client may time out instead of getting an error.
      expect(Object.keys((await dial(peer, address, APP_PORT)) ?? {})).not.toEqual(["connected"]);
    }
    const { stdout } = await lab.runner.run(["nft", "list", "table", "inet", "firewalld"]);
    expect(Number(/counter packets (\d+)/.exec(stdout)?.[1])).toBeGreaterThanOrEqual(2);
    expect(await guardedStatus(checkingPlan, lab.runner)).toEqual({ ok: true, value: [] });
  });

  test("also filters traffic that arrives over a bridge", async () => {
    for (const command of [
      "link set eth0 master br0",
      "addr flush dev eth0",
      ...[`${HOST.ip}/24`, `${HOST.ip6}/64`, "10.77.1.8/24", "fd77:1::8/64"].map(
        (address) => `addr add ${address} dev br0${address.includes(":") ? " nodad" : ""}`,
      ),
      "link set br0 up",
    ])
      expect((await lab.runner.run(["ip", ...command.split(" ")])).stderr).toBe("");
    // Waits for IPv6 neighbour discovery.
    const isReachable = async (): Promise<boolean> =>
      (await dial(peer, "fd77:1::8", CLOSED_PORT))?.["timeout"] === undefined;
    expect(await eventually(isReachable, 5_000)).toBe(true);
    // No connection has been accepted at these addresses before.
    for (const address of ["10.77.1.8", "fd77:1::8"]) {
      expect([address, await dial(peer, address, OPEN_PORT)]).toEqual([address, { connected: 1 }]);
      expect(Object.keys((await dial(peer, address, APP_PORT)) ?? {})).not.toEqual(["connected"]);
    }
  });

  test("lets containers reach the mesh if it allows the agent's container port", async () => {
    await lab.connectContainer();
    const container = await lab.actor("container", 0);
    await agent?.send({ act: "listenRedirected", address: "::", port: 15_007 });
    await lab.runner.run(["nft", "delete", "table", "inet", "firewalld"]);
    expect((await lab.runner.run(["nft", "-f", "-"], UFW)).stderr).toBe("");
    const containers = planned(backend, { endpoints: ends, containerBridges: ["cable"] });
    const applied = await applyGuarded(containers, undefined, lab.guard, lab.runner);
    expect(applied.ok ? "" : applied.error).toBe("");
    for (const [address, port] of [
      [PEER.ip, PEER_PORT],
      [HOST.ip, APP_PORT],
    ] as const) {
      expect([address, await dial(container, address, port)]).toEqual([address, { connected: 1 }]);
      const seen = await agent?.send<Seen>({ act: "seen" });
      expect(seen?.[`15007 <- ${address}:${port}`]).toBe(1);
    }
  });

  test("may leave connections to a declared port untracked", async () => {
    const tables = await lab.runner.run(["nft", "delete", "table", "inet", "ufw"]);
    expect(tables.stderr).toBe("");
    expect((await lab.runner.run(["nft", "-f", "-"], UNTRACKED)).stderr).toBe("");
    for (const address of [HOST.ip, HOST.ip6]) {
      const own = `15006 <- own ${address}:${APP_PORT}`;
      const before = (await agent?.send<Seen>({ act: "seen" }))?.[own] ?? 0;
      expect([address, await dial(peer, address, APP_PORT)]).toEqual([address, { connected: 1 }]);
      expect((await agent?.send<Seen>({ act: "seen" }))?.[own]).toBe(before + 1);
      const call = { act: "callAppByTcp", address, port: APP_PORT };
      const from = address.includes(":") ? "2001:db8:7::7" : "203.0.113.7";
      expect([address, await agent?.send<string>({ ...call, from })]).toEqual([address, "who"]);
    }
  });
}
