// Tests the redirect on hosts with their own policy routing and marks, such as several uplinks or
// VPNs. Their rules may be added after the redirect's, at any time.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { DNS_TABLE, RESERVED_CALLER, ROUTE_PROTOCOL } from "#agent/os/sys/marks.ts";
import { applyRedirect, redirectStatus } from "#agent/redirect/backends/apply.ts";
import { type Actor, AGENT_UID, canRun, eventually, HOST, Lab, PEER } from "./support/lab.ts";
import {
  APP_PORT,
  BACKENDS_TRIED,
  type Backend,
  inputFor,
  planned,
  REVIEWS_UID,
  UNMANAGED_UID,
  VIP4,
  VIP6,
} from "./support/redirect-plan.ts";

/** The rules of wg-quick(8) for a tunnel that takes all traffic. */
const MARKS_OF_TUNNEL = `
table inet tunnel {
  chain premangle { type filter hook prerouting priority -150; meta l4proto udp meta mark set ct mark; }
}
`;
/** The rules with which a multi-homed host keeps each connection on its uplink. */
const MARKS_OF_UPLINKS = `
table inet uplinks {
  chain in { type filter hook prerouting priority -150; meta mark set ct mark; }
  chain out { type route hook output priority -150; meta mark set ct mark; }
}
`;

describe.skipIf(!canRun("host-routing"))("a host's own routing", () => {
  for (const backend of BACKENDS_TRIED) describe(backend.name, () => suite(backend));
});

function suite(backend: Backend): void {
  let lab: Lab;
  let [agent, reviews, unmanaged, peer]: Actor[] = [];
  const [app] = inputFor(backend).workloads;
  const plan = planned(backend, {
    workloads: app ? [{ ...app, udpPorts: [APP_PORT] }] : [],
    resolvers: [PEER.ip, PEER.ip6],
  });
  const run = async (command: string, input?: string): Promise<void> => {
    expect((await lab.runner.run(command.split(" "), input)).stderr).toBe("");
  };
  /** Probes that an app sees the client's address and that mesh names resolve. */
  const works = async (): Promise<unknown[]> => [
    await agent?.send({ act: "callApp", address: HOST.ip, port: APP_PORT, from: "203.0.113.7" }),
    await agent?.send({ act: "callApp", address: HOST.ip6, port: APP_PORT, from: "2001:db8:7::7" }),
    await agent?.send({
      act: "callAppByTcp",
      address: HOST.ip,
      port: APP_PORT,
      from: "203.0.113.7",
    }),
    await agent?.send({
      act: "callAppByTcp",
      address: HOST.ip6,
      port: APP_PORT,
      from: "2001:db8:7::7",
    }),
    await unmanaged?.send({ act: "query", server: PEER.ip, question: "reviews" }),
    await unmanaged?.send({ act: "query", server: PEER.ip6, question: "reviews" }),
  ];
  const AS_WANTED = ["::ffff:203.0.113.7", "2001:db8:7::7", "who", "who", VIP4, VIP4];

  beforeAll(async () => {
    lab = await Lab.up();
    [agent, reviews, unmanaged, peer] = await Promise.all([
      lab.actor("host", AGENT_UID),
      lab.actor("host", REVIEWS_UID),
      lab.actor("host", UNMANAGED_UID),
      lab.actor("peer", 0),
    ]);
    for (const [flag, via] of [
      ["-4", PEER.ip],
      ["-6", PEER.ip6],
    ])
      await run(`ip ${flag} route add default via ${via}`);
    await peer?.send({ act: "resolver", addresses: [PEER.ip, PEER.ip6], data: "192.0.2.80" });
    await reviews?.send({ act: "echoDatagrams", port: APP_PORT });
    await reviews?.send({ act: "listenPlain", address: "::", port: APP_PORT });
    expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
    const resolvers = [PEER.ip, PEER.ip6];
    const order = { act: "capture", backend: backend.backend, resolvers, vip4: VIP4, vip6: VIP6 };
    expect(await agent?.send<string>(order)).toBe("capturing");
  });
  afterAll(() => lab.down());

  test("the redirect works without custom routing", async () =>
    expect(await works()).toEqual(AS_WANTED));

  const dialsFrom = (from: string, laterMs: number) =>
    agent?.send<string>({ act: "dialsFrom", address: HOST.ip, from, laterMs });

  test("client addresses are preserved again as soon as the redirect's flushed routes are restored", async () => {
    const ofMarks = `route flush table ${DNS_TABLE}\n`;
    for (const [flush, meanwhile] of [
      [`${ofMarks}route flush table local proto ${ROUTE_PROTOCOL}\n`, "nowhere"],
      [ofMarks, `borrowed ${RESERVED_CALLER.ip}`],
    ] as const) {
      await run("ip -4 -batch -", flush);
      expect(await dialsFrom(PEER.ip, 2_000)).toBe(meanwhile);
      expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
      expect(await dialsFrom(PEER.ip, 50)).toBe(`borrowed ${PEER.ip}`);
    }
  });

  test("local programs reach apps again as soon as the host's removed address is back", async () => {
    await run(`ip addr del ${HOST.ip}/24 dev eth0`);
    const meanwhile = await dialsFrom(HOST.ip, 2_000);
    await run(`ip addr add ${HOST.ip}/24 dev eth0`);
    await run(`ip route replace default via ${PEER.ip}`);
    expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
    expect([meanwhile, await dialsFrom(HOST.ip, 0)]).toEqual(["nowhere", `own ${HOST.ip}`]);
  });

  test("the redirect moves its routing rules ahead of newly added ones", async () => {
    const atFirst = await agent?.send<number[]>({ act: "countRoutes" });
    const rules = (verb: "add" | "del") =>
      [HOST.ip, HOST.ip6].flatMap((own) => {
        const rule = `ip ${own.includes(":") ? "-6" : "-4"} rule ${verb}`;
        return [
          `${rule} from ${own} table 101`,
          `${rule} not fwmark 51820 table 101`,
          `${rule} table main suppress_prefixlength 0`,
        ];
      });
    await run(`ip -4 route add default via ${PEER.ip} table 101`);
    await run(`ip -6 route add default via ${PEER.ip6} table 101`);
    for (const command of rules("add")) await run(command);
    expect(await agent?.send<number[]>({ act: "countRoutes" })).not.toEqual(atFirst ?? []);
    expect(await applyRedirect(plan, lab.runner)).toEqual({ ok: true, value: { changed: true } });
    expect(await works()).toEqual(AS_WANTED);
    expect(await redirectStatus(plan, lab.runner)).toEqual({ ok: true, value: [] });
    for (const command of rules("del")) await run(command);
    expect(await agent?.send<number[]>({ act: "countRoutes" })).toEqual(atFirst ?? []);
    // Otherwise a tunnel that comes and goes would push the rules to the first priority, leaving no
    // room for others.
    expect(await applyRedirect(plan, lab.runner)).toEqual({ ok: true, value: { changed: true } });
    expect(await works()).toEqual(AS_WANTED);
  });

  test("the redirect works when inbound datagrams get their connection's mark", async () => {
    await run("nft -f -", MARKS_OF_TUNNEL);
    expect(await works()).toEqual(AS_WANTED);
    await run("nft delete table inet tunnel");
  });

  test("the redirect works when all packets get their connection's mark", async () => {
    const { variant } = backend;
    const programs = variant === "default" ? [] : [`iptables-${variant}`, `ip6tables-${variant}`];
    if (variant === "default") await run("nft -f -", MARKS_OF_UPLINKS);
    for (const program of programs)
      for (const chain of ["PREROUTING", "OUTPUT"])
        await run(`${program} -t mangle -A ${chain} -j CONNMARK --restore-mark`);
    expect(await works()).toEqual(AS_WANTED);
  });

  test("names resolve as without a mesh once the agent is gone, also on a reused socket", async () => {
    const query = () =>
      unmanaged?.send({ act: "query", socket: "kept", server: PEER.ip, question: "reviews" });
    expect(await query()).toBe(VIP4);
    agent?.kill();
    expect(await eventually(async () => (await query()) === "192.0.2.80", 4_000)).toBe(true);
  });
}
