// Pins the number of base chains, because every packet of the host pays for each one.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { applyGuarded } from "#agent/redirect/guard/apply.ts";
import { MeshNameCapture } from "#agent/redirect/guard/mesh-names.ts";
import { GUARD_TABLE, guardCommands } from "#agent/redirect/guard/ruleset.ts";
import { AGENT_UID, canRun, HOST, Lab } from "./support/lab.ts";
import { APP_PORT, BACKENDS, planned, REVIEWS_UID, VIP4, VIP6 } from "./support/redirect-plan.ts";

const CASES = [
  [BACKENDS[0], { output: 10, postrouting: 1, prerouting: 5, input: 2, forward: 2 }],
  [BACKENDS[2], { output: 11, postrouting: 1, prerouting: 6, input: 2, forward: 2 }],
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
