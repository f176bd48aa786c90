// Tests the UDP redirect on a real kernel: which listener each datagram reaches, which traffic is
// left alone, and that removal leaves nothing behind.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { hostRunner } from "#agent/os/process/exec.ts";
import { DNS_MARK, RESERVED_CALLER, udpMark } from "#agent/os/sys/marks.ts";
import { FLOW_PORTS } from "#agent/os/udp/flow-ports.ts";
import { applyRedirect, redirectStatus, updateEndpoints } from "#agent/redirect/backends/apply.ts";
import { removeGuarded } from "#agent/redirect/guard/apply.ts";
import { NO_OLDER } from "#agent/redirect/guard/commands.ts";
import { applyGuard } from "#agent/redirect/guard/guard.ts";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { type Actor, AGENT_UID, canRun, eventually, HOST, Lab, PEER } from "./support/lab.ts";
import {
  BACKENDS,
  type Backend,
  planned,
  RATINGS_UID,
  REVIEWS_UID,
  UNMANAGED_UID,
  VIP4,
  VIP6,
} from "./support/redirect-plan.ts";

type Seen = Record<string, number>;
const SYSLOG = 514;
const APP = 5_140;
/** The port of an app that listens only on loopback. */
const HIDDEN = 5_141;
const UNDECLARED = 5_999;
const ENDPOINTS: readonly AddressPort[] = [
  [HOST.ip, 7_000],
  [VIP4, SYSLOG, "udp"],
  [VIP6, SYSLOG, "udp"],
  [PEER.ip, APP, "udp"],
  [PEER.ip6, APP, "udp"],
];

describe.skipIf(!canRun("redirect of datagrams"))("UDP redirect", () => {
  // First nft, whose TPROXY needs an extra rule.
  for (const backend of withRepeats(...BACKENDS.toReversed()))
    describe(backend.name, () => suite(backend));
});

function suite(backend: Backend): void {
  let lab: Lab;
  let agent: Actor;
  let reviews: Actor;
  let ratings: Actor;
  let unmanaged: Actor;
  let peer: Actor;
  let before: string;
  const plan = planned(backend, {
    workloads: [
      {
        name: "default/reviews",
        outboundPort: 14_481,
        owner: { is: "uid", uid: REVIEWS_UID },
        appPorts: [],
        udpPorts: [APP, HIDDEN],
        loopbackUdpPorts: [HIDDEN],
      },
      {
        name: "default/ratings",
        outboundPort: 14_482,
        owner: { is: "gid", gid: RATINGS_UID },
        appPorts: [],
      },
    ],
    endpoints: ENDPOINTS,
  });
  const seen = (actor: Actor): Promise<Seen> => actor.send<Seen>({ act: "seen" });
  const send = (actor: Actor, address: string, port: number, by?: string): Promise<string> =>
    actor.send<string>({ act: "datagram", address, port, text: `to ${address} ${port}`, by });
  /**
   * Expects the datagram to reach that agent listener, which echoes it from the original
   * destination address.
   */
  const expectRedirectedTo = async (
    listener: number,
    actor: Actor,
    address: string,
    port: number,
  ) => {
    const what = `udp ${listener} <- ${address}:${port}`;
    const was = (await seen(agent))[what] ?? 0;
    expect(await send(actor, address, port)).toBe(`to ${address} ${port}`);
    expect({ [what]: (await seen(agent))[what] }).toEqual({ [what]: was + 1 });
  };
  const agentListens = async (): Promise<void> => {
    for (const address of ["127.0.0.1", "::1"])
      for (const port of [15_001, 15_006, 14_481, 14_482])
        expect(await agent.send<string>({ act: "listenDatagrams", address, port })).toBe(
          "listening",
        );
  };
  const emptyRedirect = async (): Promise<void> => {
    const emptied =
      backend.backend === "nft"
        ? ["udp_out", "udp_in"].map((chain) => `nft flush chain inet ironmesh ${chain}`)
        : ["iptables", "ip6tables"].map((name) => `${name}-${backend.variant} -t mangle -F`);
    for (const command of emptied) expect((await lab.runner.run(command.split(" "))).code).toBe(0);
  };

  beforeAll(async () => {
    lab = await Lab.up();
    if (backend.variant === "legacy") await lab.createLegacyTables();
    [agent, reviews, ratings, unmanaged, peer] = await Promise.all([
      lab.actor("host", AGENT_UID),
      lab.actor("host", REVIEWS_UID),
      lab.actor("host", RATINGS_UID),
      lab.actor("host", UNMANAGED_UID),
      lab.actor("peer", 0),
    ]);
    for (const [actor, port] of [
      [reviews, APP],
      [unmanaged, UNDECLARED],
      [peer, APP],
      [peer, UNDECLARED],
    ] as const)
      expect(await actor.send<string>({ act: "echoDatagrams", port })).toBe("listening");
    for (const address of ["127.0.0.1", "::1"])
      expect(await reviews.send<string>({ act: "echoDatagrams", port: HIDDEN, address })).toBe(
        "listening",
      );
    // A forwarding host has the subnet-router anycast address of each of its networks.
    await lab.runner.run(["sysctl", "-qw", "net.ipv6.conf.all.forwarding=1"]);
    // The first bridge activates br_netfilter, which must happen before the redirect is applied.
    await lab.runner.run("ip link add bridge0 type bridge".split(" "));
    before = await lab.dump();
    expect(await applyRedirect(plan, lab.runner)).toEqual({ ok: true, value: { changed: true } });
    expect((await applyGuard(plan, NO_OLDER, lab.guard, lab.runner)).ok).toBe(true);
    await agentListens();
  });
  afterAll(() => lab.down());

  test("applying the same plan again changes nothing, and the kernel matches the plan", async () => {
    expect(await redirectStatus(plan, lab.runner)).toEqual({ ok: true, value: [] });
    const once = await lab.dump();
    expect(await applyRedirect(plan, lab.runner)).toEqual({ ok: true, value: { changed: false } });
    expect(await lab.dump()).toBe(once);
  });

  test("a datagram to a declared port reaches its sender's listener with its original destination, which is the reply's source", async () => {
    for (const [listener, actor] of [
      [14_481, reviews],
      [14_482, ratings],
      [15_001, unmanaged],
    ] as const)
      for (const [address, port] of [
        [VIP4, SYSLOG],
        [VIP6, SYSLOG],
        [PEER.ip, APP],
        [PEER.ip6, APP],
      ] as const)
        await expectRedirectedTo(listener, actor, address, port);
    expect((await seen(peer))[`udp ${APP}`]).toBeUndefined();
  });

  test("a socket that is bound to a device is redirected and answered like any other", async () => {
    for (const [address, port] of [
      [VIP4, SYSLOG],
      [PEER.ip, APP],
      [PEER.ip6, APP],
    ] as const) {
      const what = `udp 14481 <- ${address}:${port}`;
      const was = (await seen(agent))[what] ?? 0;
      expect(await reviews.send<string>({ act: "bound", address, port, text: "to" })).toBe("to");
      expect({ [what]: (await seen(agent))[what] }).toEqual({ [what]: was + 1 });
    }
    expect((await seen(peer))[`udp ${APP}`]).toBeUndefined();
  });

  test("a reply to a closed socket causes no ICMP error, which would leak its payload to the server's host", async () => {
    const ofPeer = hostRunner(["ip", "netns", "exec", lab.peer]);
    const refusals = async (): Promise<string> => {
      const { stdout } = await ofPeer.run(["cat", "/proc/net/snmp", "/proc/net/snmp6"]);
      const [names = [], values = []] = stdout
        .split("\n")
        .filter((line) => line.startsWith("Icmp: "))
        .map((line) => line.split(" "));
      const ipv6 = /^Icmp6InDestUnreachs\s+(\d+)/m.exec(stdout)?.[1];
      return `${values[names.indexOf("InDestUnreachs")]} ${ipv6}`;
    };
    const was = await refusals();
    for (const address of [PEER.ip, PEER.ip6]) {
      const what = `udp 15001 <- ${address}:${APP}`;
      const before = (await seen(agent))[what] ?? 0;
      const command = `printf late > /dev/udp/${address}/${APP}`;
      expect((await lab.runner.run(["bash", "-c", command])).code).toBe(0);
      const isSeen = async () => ((await seen(agent))[what] ?? 0) > before;
      expect(await eventually(isSeen, 2_000)).toBe(true);
    }
    await Bun.sleep(100);
    expect(await refusals()).toBe(was);
  });

  test("local programs reach a workload's port through the agent, and the agent reaches it directly", async () => {
    for (const address of ["127.0.0.1", "::1", HOST.ip, HOST.ip6])
      await expectRedirectedTo(15_001, unmanaged, address, APP);
    expect((await seen(reviews))[`udp ${APP}`]).toBeUndefined();
    expect(await send(agent, HOST.ip, APP)).toBe(`to ${HOST.ip} ${APP}`);
    expect((await seen(reviews))[`udp ${APP}`]).toBe(1);
  });

  test("another host's datagram to a workload's port reaches the inbound listener, but a reply to the workload does not", async () => {
    for (const address of [HOST.ip, HOST.ip6]) {
      const what = `udp 15006 <- ${address}:${APP}`;
      await send(peer, address, APP);
      expect((await seen(agent))[what]).toBe(1);
    }
    expect((await seen(reviews))[`udp ${APP}`]).toBe(1);
    for (const address of [PEER.ip, PEER.ip6])
      expect(await send(reviews, address, UNDECLARED, `udp ${APP}`)).toBe(
        `to ${address} ${UNDECLARED}`,
      );
  });

  test("a client's datagram does not bypass the agent when the app has a connected socket for it", async () => {
    // iptables' TPROXY drops such datagrams. The guard works around that for other hosts, but local
    // ones are lost.
    const isNft = backend.backend === "nft";
    for (const [listener, actor, port, from, address] of [
      [15_006, peer, APP, PEER.ip, HOST.ip],
      [15_006, peer, APP, PEER.ip6, HOST.ip6],
      [15_001, unmanaged, UNDECLARED, HOST.ip, HOST.ip],
      [15_001, unmanaged, UNDECLARED, HOST.ip6, HOST.ip6],
    ] as const) {
      const session = { act: "openSession", address, port: HIDDEN, to: from, toPort: port };
      expect(await reviews.send<string>(session)).toBe("connected");
      const what = `udp ${listener} <- ${address}:${HIDDEN}`;
      const isCarried = isNft || actor === peer;
      const was = (await seen(agent))[what] ?? 0;
      const reply = await send(actor, address, HIDDEN, `udp ${port}`);
      expect([from, reply]).toEqual([from, isCarried ? `to ${address} ${HIDDEN}` : "silence"]);
      expect((await seen(agent))[what] ?? 0).toBe(was + (isCarried ? 1 : 0));
      expect(await reviews.send<string>({ act: "endSession", address })).toBe("ended, 0 heard");
    }
  });

  test("an app on any listen address sees the client's address, and its replies go to the agent", async () => {
    const by = backend.backend === "nft" ? "nft" : (`iptables-${backend.variant}` as const);
    await lab.masquerade("add", PEER.ip, by);
    for (const [from, address] of [
      [PEER.ip, HOST.ip],
      [PEER.ip6, HOST.ip6],
      [PEER.ip, "127.0.0.1"],
      [PEER.ip6, "::1"],
      [HOST.ip, "127.0.0.1"],
      ["127.0.0.1", HOST.ip],
    ] as const) {
      const seenAs = from.includes(":") ? from : `::ffff:${from}`;
      const call = { act: "callApp", from };
      expect([from, address, await agent.send<string>({ ...call, address, port: APP })]).toEqual([
        from,
        address,
        seenAs,
      ]);
      if (address === HOST.ip || address === HOST.ip6) continue;
      const hidden = { ...call, address, port: HIDDEN };
      expect([from, address, await agent.send<string>(hidden)]).toEqual([from, address, from]);
    }
    const call = { act: "callApp", address: HOST.ip6, port: APP };
    expect(await agent.send<string>({ ...call, from: "fe80::1" })).toBe(RESERVED_CALLER.ip6);
    expect(await agent.send<string>({ ...call, from: PEER.ip6, port: 9 })).toBe("refused");
    await lab.masquerade("delete", PEER.ip, by);
  });

  /** Sends from an undeclared port to a port at which the app has seen the peer. */
  const expectOtherPortsDiscarded = async (fromPort: number): Promise<void> => {
    expect(await peer.send<string>({ act: "echoDatagrams", port: fromPort })).toBe("listening");
    for (const [from, address] of [
      [PEER.ip, "127.0.0.1"],
      [PEER.ip6, "::1"],
    ] as const) {
      const echo = `to ${from} ${fromPort}`;
      expect(await send(reviews, from, fromPort)).toBe(echo);
      await agent.send({ act: "callApp", address, port: HIDDEN, from, fromPort });
      const was = await seen(peer);
      expect(await send(reviews, from, fromPort)).not.toBe(echo);
      expect(await seen(peer)).toEqual(was);
      // A program that really has this port still gets its replies.
      const host = from === PEER.ip ? HOST.ip : HOST.ip6;
      expect(await send(peer, host, UNDECLARED, `udp ${fromPort}`)).toBe(
        `to ${host} ${UNDECLARED}`,
      );
    }
  };

  test("an app's reply from another port does not leave the host", () =>
    expectOtherPortsDiscarded(60_001));

  test("an app sees another host's flows above the ports that its programs get", async () => {
    const call = { act: "callApp", address: HOST.ip, port: APP, from: PEER.ip, text: "port" };
    const ports = [Number(await agent.send(call)), Number(await agent.send(call))];
    expect(Math.min(...ports)).toBeGreaterThanOrEqual(FLOW_PORTS.first);
    expect(ports[0]).not.toBe(ports[1]);
  });

  test("a client whose port is in use on this host reaches the app, as in NTP and SIP", async () => {
    for (const family of ["ip", "ip6"] as const) {
      const call = {
        act: "callApp",
        address: HOST[family],
        port: APP,
        from: PEER[family],
        fromPort: APP,
      };
      expect(await agent.send<string>(call)).toEndWith(PEER[family]);
    }
  });

  test("a client that forges a server's address and port does not block that server", async () => {
    const forged = { from: PEER.ip, fromPort: UNDECLARED + 2 };
    await peer.send({ act: "echoDatagrams", port: forged.fromPort });
    await agent.send({ act: "callApp", address: "127.0.0.1", port: HIDDEN, ...forged });
    expect(await send(unmanaged, PEER.ip, forged.fromPort)).toStartWith("to ");
  });

  test("broadcast, multicast and anycast datagrams cannot bypass the agent to reach a workload", async () => {
    const receivedByApp = async (): Promise<number> => (await seen(reviews))[`udp ${APP}`] ?? 0;
    const was = await receivedByApp();
    for (const [actor, address] of [
      [unmanaged, "127.255.255.255"],
      [unmanaged, "10.77.1.255"],
      [unmanaged, "ff02::1%eth0"],
      [unmanaged, "fd77:1::"],
      [peer, "10.77.1.255"],
      [peer, "ff02::1%eth0"],
      [peer, "fd77:1::"],
    ] as const) {
      await actor.send<string>({ act: "shout", address, port: APP, text: address });
      // This datagram follows the broadcast, so its echo shows that the broadcast has been
      // processed.
      expect(await send(agent, HOST.ip, APP)).toBe(`to ${HOST.ip} ${APP}`);
    }
    expect(await receivedByApp()).toBe(was + 7);
    const undeclared = { act: "shout", address: "127.255.255.255", port: UNDECLARED, text: "all" };
    const others = (await seen(unmanaged))[`udp ${UNDECLARED}`] ?? 0;
    expect(await peer.send<string>({ ...undeclared, address: "10.77.1.255" })).toBe("sent");
    expect(await reviews.send<string>(undeclared)).toBe("sent");
    expect(await send(agent, HOST.ip, UNDECLARED)).toBe(`to ${HOST.ip} ${UNDECLARED}`);
    expect((await seen(unmanaged))[`udp ${UNDECLARED}`]).toBe(others + 3);
  });

  test("undeclared UDP is not redirected in either direction", async () => {
    const was = await seen(agent);
    for (const address of [PEER.ip, PEER.ip6])
      expect(await send(unmanaged, address, UNDECLARED)).toBe(`to ${address} ${UNDECLARED}`);
    for (const address of [HOST.ip, HOST.ip6])
      expect(await send(peer, address, UNDECLARED)).toBe(`to ${address} ${UNDECLARED}`);
    expect(await send(unmanaged, VIP4, 515)).toBe("ECONNREFUSED");
    expect(await seen(agent)).toEqual(was);
  });

  test("a local datagram that NAT sends to another host may have a declared port's number", async () => {
    const rule = `udp dport ${UNDECLARED + 3} dnat ip to ${PEER.ip}:${HIDDEN}`;
    const table = `table ip other { chain out { type nat hook output priority -100; ${rule}; }; }`;
    await peer.send({ act: "echoDatagrams", port: HIDDEN });
    expect((await lab.runner.run(["nft", table])).stderr).toBe("");
    const reply = await send(unmanaged, HOST.ip, UNDECLARED + 3);
    await lab.runner.run(["nft", "delete table ip other"]);
    expect(reply).toBe(`to ${HOST.ip} ${UNDECLARED + 3}`);
  });

  test("an endpoint is added and removed as one set element, without changing a rule", async () => {
    const one: readonly AddressPort[] = [[PEER.ip, UNDECLARED, "udp"]];
    const change = { add: one, remove: [] };
    expect((await updateEndpoints(backend.backend, change, lab.runner)).ok).toBe(true);
    await expectRedirectedTo(14_481, reviews, PEER.ip, UNDECLARED);
    const back = { add: [], remove: one };
    expect((await updateEndpoints(backend.backend, back, lab.runner)).ok).toBe(true);
    expect(await redirectStatus(plan, lab.runner)).toEqual({ ok: true, value: [] });
    const taken = await seen(agent);
    expect(await send(reviews, PEER.ip, UNDECLARED)).toBe(`to ${PEER.ip} ${UNDECLARED}`);
    expect(await seen(agent)).toEqual(taken);
  });

  test("with the redirect's rules flushed, the guard blocks every declared datagram", async () => {
    await emptyRedirect();
    const allCounts = () => Promise.all([agent, unmanaged, peer, reviews].map(seen));
    const was = await allCounts();
    for (const [actor, address, port] of [
      [reviews, VIP4, SYSLOG],
      [unmanaged, PEER.ip, APP],
      [unmanaged, PEER.ip6, APP],
      [unmanaged, "127.0.0.1", APP],
      [unmanaged, HOST.ip6, APP],
      [peer, HOST.ip, APP],
      [peer, HOST.ip6, APP],
    ] as const)
      expect([address, await send(actor, address, port)]).toEqual([
        address,
        expect.not.stringContaining("to "),
      ]);
    // Any user can run tools that set packet marks, including the marks of DNS capture and of
    // redirected datagrams.
    const tool = await lab.actor("host", UNMANAGED_UID, "+net_raw");
    for (const mark of [DNS_MARK, udpMark(14_481)])
      for (const address of ["127.0.0.1", "::1", HOST.ip])
        expect(await tool.send<string>({ act: "sendMarked", address, port: APP, mark })).toBe(
          "marked",
        );
    await Bun.sleep(100);
    expect(await allCounts()).toEqual(was);
    expect(await send(agent, HOST.ip, APP)).toBe(`to ${HOST.ip} ${APP}`);
    expect(await send(peer, HOST.ip, UNDECLARED)).toBe(`to ${HOST.ip} ${UNDECLARED}`);
    expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
    await expectRedirectedTo(15_001, unmanaged, PEER.ip, APP);
  });

  test("with the redirect's rules flushed, sendto() does not fail, and an app's reply reaches the agent", async () => {
    await emptyRedirect();
    for (const [address, port] of [
      [VIP4, SYSLOG],
      [PEER.ip, APP],
      [PEER.ip6, APP],
      ["127.0.0.1", APP],
    ] as const)
      expect([
        address,
        await unmanaged.send({ act: "shout", address, port, text: "lost" }),
      ]).toEqual([address, "sent"]);
    for (const [from, address] of [
      [PEER.ip, HOST.ip],
      [PEER.ip6, HOST.ip6],
    ] as const)
      expect(await agent.send<string>({ act: "callApp", address, port: APP, from })).toEndWith(
        from,
      );
    expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
  });

  test("with the redirect's rules flushed and the guard process dead, no app's reply leaves the host", async () => {
    const ofPeer = hostRunner(["ip", "netns", "exec", lab.peer]);
    const count = `table inet probe { chain in { type filter hook prerouting priority -300; udp sport ${APP} counter; }; }`;
    expect((await ofPeer.run(["nft", count])).code).toBe(0);
    for (const pid of await lab.guardPids()) process.kill(pid, "SIGKILL");
    await lab.untilGuardExited();
    await emptyRedirect();
    for (const [from, address] of [
      [PEER.ip, HOST.ip],
      [PEER.ip6, HOST.ip6],
    ] as const) {
      const countBefore = (await seen(reviews))[`udp ${APP}`] ?? 0;
      expect(await agent.send<string>({ act: "callApp", address, port: APP, from })).toBe(
        "silence",
      );
      expect((await seen(reviews))[`udp ${APP}`]).toBe(countBefore + 1);
    }
    expect((await ofPeer.run(["nft", "list", "table", "inet", "probe"])).stdout).toContain(
      "packets 0 ",
    );
    await ofPeer.run(["nft", "delete", "table", "inet", "probe"]);
    await expectOtherPortsDiscarded(60_002);
    expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
    expect((await applyGuard(plan, NO_OLDER, lab.guard, lab.runner)).ok).toBe(true);
  });

  test("with the redirect's rules flushed, a container's published port receives only the agent's datagrams", async () => {
    const by = backend.backend === "nft" ? "nft" : (`iptables-${backend.variant}` as const);
    await lab.connectContainer();
    await lab.bridgeContainer();
    const app = await lab.actor("container", 0);
    // iptables has no hook that runs early enough.
    if (backend.backend === "nft") {
      const isSeen = async (): Promise<boolean> =>
        (await send(app, HOST.ip, APP)) === `to ${HOST.ip} ${APP}`;
      expect(await eventually(isSeen, 5_000)).toBe(true); // a new bridge takes a moment to start forwarding
    }
    await lab.publish(APP, by, "udp");
    await lab.publish(UNDECLARED + 1, by, "udp");
    expect(await app.send<string>({ act: "echoDatagrams", port: 80 })).toBe("listening");
    await emptyRedirect();
    for (const actor of [peer, unmanaged])
      expect(await send(actor, HOST.ip, APP)).toEqual(expect.not.stringContaining("to "));
    expect(await seen(app)).toEqual({});
    for (const [actor, port] of [
      [agent, APP],
      [peer, UNDECLARED + 1],
      [unmanaged, UNDECLARED + 1],
    ] as const)
      expect(await send(actor, HOST.ip, port)).toBe(`to ${HOST.ip} ${port}`);
    if (by === "nft") await lab.runner.run("nft delete table ip containers".split(" "));
    else await lab.runner.run([by, "-t", "nat", "-F"]);
    await lab.runner.run("ip link del cable".split(" "));
    await lab.runner.run("ip link set bridge0 down".split(" "));
    await lab.runner.run("ip addr flush dev bridge0".split(" "));
    expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
  });

  test("with the agent dead, declared datagrams reach neither another user's socket on its port nor a peer", async () => {
    agent.kill();
    await agent.ended;
    expect(await unmanaged.send<string>({ act: "echoDatagrams", port: 14_481 })).toBe("listening");
    const allCounts = () => Promise.all([unmanaged, peer, reviews].map(seen));
    const was = await allCounts();
    for (const [actor, address, port] of [
      [reviews, VIP4, SYSLOG],
      [reviews, VIP6, SYSLOG],
      [unmanaged, PEER.ip, APP],
      [unmanaged, PEER.ip6, APP],
      [peer, HOST.ip, APP],
      [peer, HOST.ip6, APP],
    ] as const)
      expect([address, await send(actor, address, port)]).toEqual([address, "silence"]);
    expect(await allCounts()).toEqual(was);
  });

  test("removing the redirect leaves the host as it was", async () => {
    expect(await removeGuarded(lab.guard, lab.runner)).toEqual({ ok: true, value: undefined });
    expect(await lab.dump()).toBe(before);
    expect(await send(unmanaged, PEER.ip, APP)).toBe(`to ${PEER.ip} ${APP}`);
  });
}
