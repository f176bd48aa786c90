// Tests on a real kernel that no query for a mesh name reaches a resolver while no agent runs.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { applyGuarded, removeGuarded } from "#agent/redirect/guard/apply.ts";
import { MeshNameCapture } from "#agent/redirect/guard/mesh-names.ts";
import { service } from "#test/support/mesh/mesh-fixture.ts";
import { type Actor, AGENT_UID, canRun, Lab, PEER } from "./support/lab.ts";
import { BACKENDS_TRIED, planned, UNMANAGED_UID } from "./support/redirect-plan.ts";

const ORDINARY = "192.0.2.53";
const LOCAL = "127.0.0.53";
const HOST = { resolvers: [PEER.ip, PEER.ip6, LOCAL], searchDomains: ["corp.test"] };
const BLOCKED = ["silence", "ECONNRESET"];
const RESOLVED = [ORDINARY, ORDINARY];
/** Around the ends of a word, a load and a hash, and the longest name. */
const NAMES = [1, 2, 3, 10, 11, 14, 15, 45, 46, 47, 94, 95, 253].map((length) =>
  `${"a-1".repeat(20)}.`.repeat(5).slice(0, length),
);

describe.skipIf(!canRun("mesh names")).each(BACKENDS_TRIED.map((one) => [one.name, one] as const))(
  "without an agent, with %s",
  (_, backend) => {
    const plan = planned(backend, { resolvers: HOST.resolvers, containerBridges: ["cable"] });
    let lab: Lab;
    let app: Actor;
    let capture: MeshNameCapture;
    const declare = async (names: readonly string[]): Promise<void> =>
      expect((await capture.apply(plan, HOST, { services: [service({ names })] })).ok).toBe(true);
    /** Over UDP and over TCP. */
    const query = (
      question: string,
      server: string = PEER.ip,
      from = app,
      withinMs = 700,
    ): Promise<string[]> =>
      Promise.all(
        ["query", "queryTcp"].map((act) => from.send<string>({ act, server, question, withinMs })),
      );
    const queryAll = (names: readonly string[], withinMs?: number) =>
      Promise.all(names.map((name) => query(name, PEER.ip, app, withinMs)));

    beforeAll(async () => {
      lab = await Lab.up();
      await lab.connectContainer();
      app = await lab.actor("host", UNMANAGED_UID);
      for (const [where, addresses] of [
        ["peer", [PEER.ip, PEER.ip6]],
        ["host", [LOCAL]],
      ] as const)
        await (await lab.actor(where, 0)).send({ act: "resolver", addresses, data: ORDINARY });
      expect((await applyGuarded(plan, undefined, lab.guard, lab.runner)).ok).toBe(true);
      capture = new MeshNameCapture({ guardOwner: lab.guard, runner: lab.runner });
    });
    afterAll(() => lab.down());

    test("mesh names of any length and case get no response, and similar names resolve", async () => {
      await declare(NAMES);
      const ours = [...NAMES, ...NAMES.map((name) => name.toUpperCase()), "a.corp.test"];
      expect(await queryAll(ours, 100)).toEqual(ours.map(() => BLOCKED));
      const others = [
        ...NAMES.flatMap((name) => [`${name.slice(0, -1)}z`, `z${name.slice(1)}`]),
        ...["a.example.org", "b.corp.test", "a.corp.test.org"],
      ];
      expect(await queryAll(others)).toEqual(others.map(() => RESOLVED));
    });

    test("the first label of a name in a search domain gets no response either", async () => {
      await declare(["ext.corp.test", "far.example.org"]);
      expect(await queryAll(["ext", "far"])).toEqual([BLOCKED, RESOLVED]);
    });

    test("names are blocked at every resolver and in containers, but not for the agent's user", async () => {
      await declare(["web"]);
      for (const server of HOST.resolvers)
        expect([await query("web", server), await query("wet", server)]).toEqual([
          BLOCKED,
          RESOLVED,
        ]);
      const container = await lab.actor("container", 0);
      for (const [question, result] of [
        ["web", "silence"],
        ["wet", ORDINARY],
      ] as const)
        for (const from of [container, app])
          expect(
            await from.send<string>({ act: "query", socket: "one", server: PEER.ip, question }),
          ).toBe(result);
      expect(await query("web", PEER.ip, await lab.actor("host", AGENT_UID))).toEqual(RESOLVED);
    });

    const flush = async (): Promise<void> =>
      expect((await lab.runner.run(["nft", "flush", "ruleset"])).code).toBe(0);

    test("a flush of the ruleset changes nothing, also for names that were just changed", async () => {
      await declare([...NAMES, "old"]);
      await declare([...NAMES, "web"]);
      await flush();
      expect(await queryAll(NAMES, 100)).toEqual(NAMES.map(() => BLOCKED));
      for (const server of HOST.resolvers)
        expect(await Promise.all(["web", "old"].map((name) => query(name, server)))).toEqual([
          BLOCKED,
          RESOLVED,
        ]);
      const container = await lab.actor("container", 0);
      expect(await container.send<string>({ act: "query", server: PEER.ip, question: "web" })).toBe(
        "silence",
      );
    });

    test("names stay captured when the holder is killed, and its replacement keeps a long list", async () => {
      const names = Array.from({ length: 3_000 }, (_, i) => `web-${i}`);
      const check = async (): Promise<void> =>
        expect(await queryAll(["web-0", "web-2999", "web-3000"])).toEqual([
          BLOCKED,
          BLOCKED,
          RESOLVED,
        ]);
      const restart = async (): Promise<void> => {
        expect((await applyGuarded(plan, undefined, lab.guard, lab.runner)).ok).toBe(true);
        capture.forget();
        await declare(names);
      };
      await restart();
      for (const pid of await lab.guardPids()) process.kill(pid, "SIGKILL");
      await lab.untilGuardExited();
      await check();
      await restart();
      await flush();
      await check();
      await restart();
    }, 30_000);

    test("a deleted name resolves again, and so do all after the redirect's removal", async () => {
      await declare(["one", "two"]);
      await declare(["two", "six"]);
      expect(await queryAll(["one", "two", "six"])).toEqual([RESOLVED, BLOCKED, BLOCKED]);
      expect((await removeGuarded(lab.guard, lab.runner)).ok).toBe(true);
      expect(await query("two")).toEqual(RESOLVED);
    });
  },
);
