// Pins the base chains and their rules, because every packet of the host pays for each one.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { applyGuarded } from "#agent/redirect/guard/apply.ts";
import { guardCommands } from "#agent/redirect/guard/commands.ts";
import { MeshNameCapture } from "#agent/redirect/guard/mesh-names.ts";
import { GUARD_TABLE } from "#agent/redirect/guard/rules/table.ts";
import type { RedirectInput } from "#agent/redirect/plan/input.ts";
import { AGENT_UID, canRun, HOST, Lab, PEER } from "./support/lab.ts";
import {
  APP_PORT,
  BACKENDS,
  type Backend,
  planned,
  REVIEWS_UID,
  VIP4,
  VIP6,
} from "./support/redirect-plan.ts";

const CASES = [
  [BACKENDS[0], { output: 10, postrouting: 1, prerouting: 3, input: 3, forward: 2 }],
  [BACKENDS[2], { output: 11, postrouting: 1, prerouting: 4, input: 3, forward: 2 }],
] as const;

describe.skipIf(!canRun("base chains")).each(CASES.map((one) => [one[0].name, ...one] as const))(
  "base chains with %s",
  (_, backend, counts) => {
    const plan = planned(backend, { resolvers: ["10.77.1.53"], capturesVipDatagrams: true });
    let lab: Lab;
    beforeAll(async () => {
      lab = await Lab.up();
      expect(await applyGuarded(plan, undefined, lab.guard, lab.runner)).toMatchObject({
        ok: true,
      });
      await new MeshNameCapture({ guardOwner: lab.guard, runner: lab.runner }).apply(plan, plan, {
        services: [],
      });
    });
    afterAll(() => lab.down());

    test("a packet of an established connection enters a fixed number at each hook", async () => {
      const found: Record<string, number> = {};
      for (const family of ["ip", "inet"]) {
        const { stdout } = await lab.runner.run(["nft", "list", "chains", family]);
        // Chains of type nat see only a connection's first packet.
        for (const [, hook = ""] of stdout.matchAll(/type (?:filter|route) hook (\w+)/g))
          found[hook] = (found[hook] ?? 0) + 1;
      }
      expect(found).toEqual(counts);
    });

    test("a client connects while the old and the new guard both see its packets", async () => {
      const second = guardCommands(plan, "plain", undefined)
        .map((line) => `${line.replaceAll(GUARD_TABLE.plain, "inet second")}\n`)
        .join("");
      expect((await lab.runner.run(["nft", "-f", "-"], second)).stderr).toBe("");
      const [agent, local, peer] = await Promise.all([
        lab.actor("host", AGENT_UID),
        lab.actor("host", REVIEWS_UID),
        lab.actor("peer", 0),
      ]);
      for (const port of [15_006, 14_481])
        await agent.send({ act: "listenRedirected", address: "::", port });
      for (const [client, address] of [
        [local, VIP4],
        [local, VIP6],
        [peer, HOST.ip],
        [peer, HOST.ip6],
      ] as const) {
        const outcome = await client.send({ act: "dial", address, port: APP_PORT });
        expect([address, outcome]).toEqual([address, { connected: 1 }]);
      }
      await lab.runner.run(["nft", "delete", "table", "inet", "second"]);
    });
  },
);

const UNDECLARED_PORT = 7_100;
/** Each workload has its own user and ports, and no two ports are adjacent. */
const everyFeature = (workloads: number): Partial<RedirectInput> => ({
  workloads: Array.from({ length: workloads }, (_, i) => ({
    name: `default/app-${i}`,
    outboundPort: 14_481 + i,
    owner: { is: "uid", uid: REVIEWS_UID + i },
    appPorts: [APP_PORT + 2 * i],
    udpPorts: [APP_PORT + 2 * i],
    dynamicPorts: [[30_000, 30_100]],
  })),
  endpoints: [[PEER.ip, 7_000]],
  resolvers: ["10.77.1.53"],
  capturesVipDatagrams: true,
  containerBridges: ["bridge0"],
  portConflicts: [[HOST.ip, APP_PORT]],
  defaultDenyPorts: [[31_000, 32_000]],
  consultsFirewall: true,
  runsTasks: true,
});

describe.skipIf(!canRun("base chains")).each([
  [BACKENDS[0].name, BACKENDS[0], { chains: 33, rules: 97 }],
  [BACKENDS[2].name, BACKENDS[2], { chains: 35, rules: 94 }],
])("undeclared traffic with every feature and %s", (_, backend: Backend, limits) => {
  let lab: Lab;
  const run = async (script: string): Promise<string> => {
    const { stdout, stderr } = await lab.runner.run(["sh", "-ec", script]);
    expect(stderr).toBe("");
    return stdout;
  };
  const apply = async (workloads: number): Promise<void> => {
    const plan = planned(backend, everyFeature(workloads));
    expect(await applyGuarded(plan, undefined, lab.guard, lab.runner)).toMatchObject({ ok: true });
    await new MeshNameCapture({ guardOwner: lab.guard, runner: lab.runner }).apply(plan, plan, {
      services: [],
    });
  };
  beforeAll(async () => {
    lab = await Lab.up();
    await apply(1);
    const peer = await lab.actor("peer", 0);
    for (const port of [UNDECLARED_PORT, 7_000])
      await peer.send({ act: "listenPlain", address: "::", port });
  });
  afterAll(() => lab.down());

  test("the base chains have a fixed number of rules, regardless of the workloads", async () => {
    for (const workloads of [1, 60]) {
      await apply(workloads);
      const listing = await run("nft list ruleset ip 2>&1; nft list ruleset inet 2>&1");
      const chains = [
        ...listing.matchAll(/type (?:filter|route) hook (?!forward).*\n((?:\t\t.*\n)*)/g),
      ];
      const rules = chains.flatMap(([, text = ""]) => text.match(/\n/g) ?? []);
      expect({ chains: chains.length, rules: rules.length }).toEqual(limits);
    }
  });

  test("no rule enables tracing, which would slow down every chain of the machine", async () => {
    expect(await run("nft list ruleset 2>&1")).not.toContain("nftrace");
  });

  test("a packet of an established connection enters no called chain", async () => {
    const [client, agent, peer] = await Promise.all([
      lab.actor("host", REVIEWS_UID),
      lab.actor("host", AGENT_UID),
      lab.actor("peer", 0),
    ]);
    await client.send({ act: "listenPlain", address: "::", port: UNDECLARED_PORT });
    const calls = [
      [client, PEER.ip],
      [client, PEER.ip6],
      [agent, PEER.ip],
      [agent, PEER.ip6],
      [peer, HOST.ip],
      [peer, HOST.ip6],
    ] as const;
    for (const [actor, address] of calls)
      await actor.send({ act: "hold", name: address, address, port: UNDECLARED_PORT });
    const chains = ["output", "prerouting"].map(
      (hook) =>
        `chain trace_${hook} { type filter hook ${hook} priority -2147483648; meta l4proto tcp meta nftrace set 1; };`,
    );
    await run(`nft 'table inet trace { ${chains.join(" ")} }'`);
    let trace = "";
    // On a busy machine, nft needs longer than the first attempts to read these rules.
    for (let seconds = 0.5; !/hook_out.*hook_in/s.test(trace); seconds *= 2) {
      let isTracing = true;
      void lab.runner
        .run(["timeout", `${seconds}`, "nft", "monitor", "trace"])
        .then(({ stdout }) => {
          [trace, isTracing] = [stdout, false];
        });
      for (; isTracing; await Bun.sleep(50))
        for (const [actor, name] of calls)
          expect(await actor.send<string>({ act: "exchange", name, text: "x" })).toBe("x");
    }
    await run("nft delete table inet trace");
    expect(trace.match(/.*verdict (jump|goto).*/g)).toBeNull();
  });

  test("only the handshake of a direct connection exempts it from the checks", async () => {
    await run(
      "nft 'table inet exempt { chain packets { type filter hook postrouting priority 0; }; }'",
    );
    const [agent, client] = await Promise.all([
      lab.actor("host", AGENT_UID),
      lab.actor("host", REVIEWS_UID),
    ]);
    await agent.send({ act: "listenRedirected", address: "127.0.0.1", port: 14_481, echoes: true });
    const counters = [103, 104].map((n) => `add rule inet exempt packets ct label ${n} counter`);
    const labelsOf = async (actor: typeof agent, port: number, losesEntry = false) => {
      await actor.send({ act: "hold", name: "call", address: PEER.ip, port });
      if (losesEntry) await agent.send({ act: "flushConntrack" });
      await run(`nft 'flush chain inet exempt packets; ${counters.join("; ")}'`);
      expect(await actor.send<string>({ act: "exchange", name: "call", text: "x" })).toStartWith(
        "x",
      );
      return (await run("nft list table inet exempt")).match(/\d+(?= counter packets [1-9])/g);
    };
    expect({
      redirected: await labelsOf(client, 7_000),
      ofAgent: await labelsOf(agent, UNDECLARED_PORT),
      ofAgentToEndpoint: await labelsOf(agent, 7_000),
      ofAgentWithoutHandshake: await labelsOf(agent, UNDECLARED_PORT, true),
      withoutHandshake: await labelsOf(client, UNDECLARED_PORT, true),
      direct: await labelsOf(client, UNDECLARED_PORT),
    }).toEqual({
      redirected: null,
      ofAgent: ["104"],
      ofAgentToEndpoint: null,
      ofAgentWithoutHandshake: null,
      withoutHandshake: null,
      direct: ["103"],
    });
  });
});
