// Tests drift detection for tables that hold every planned rule but see no packets, because they
// are dormant or their base chains changed.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { applyGuarded, guardedStatus } from "#agent/redirect/guard/apply.ts";
import { type Actor, AGENT_UID, canRun, HOST, Lab } from "./support/lab.ts";
import { APP_PORT, BACKENDS, planned, REVIEWS_UID } from "./support/redirect-plan.ts";

const can = canRun("hooks of nft tables");
const REDIRECT = "inet ironmesh";
const COPY = "inet ironmesh_guard_copy";

if (can)
  describe("hooks of nft tables", () => {
    const plan = planned(BACKENDS[2]);
    let lab: Lab;
    let peer: Actor;
    let app: Actor;
    const nft = async (...args: string[]): Promise<string> => {
      const ran = await lab.runner.run(["nft", ...args]);
      expect(ran.stderr).toBe("");
      return ran.stdout;
    };
    const status = async (): Promise<string> => {
      const found = await guardedStatus(plan, lab.runner);
      return found.ok ? found.value.join("\n") : found.error;
    };
    const apply = () => applyGuarded(plan, undefined, lab.guard, lab.runner);
    /** The second apply must change nothing, or the agent would rewrite its rules forever. */
    const expectRepair = async (): Promise<void> => {
      expect(await apply()).toMatchObject({ value: { hasChanged: true } });
      expect(await status()).toBe("");
      expect(await apply()).toMatchObject({ value: { hasChanged: false } });
    };
    const reachesApp = async (): Promise<boolean> => {
      await app.send({ act: "forget" });
      const dialled = await peer.send({ act: "dial", address: HOST.ip, port: APP_PORT, times: 1 });
      expect(dialled).toEqual({ connected: 1 });
      return `accepted ${APP_PORT}` in (await app.send<object>({ act: "seen" }));
    };

    beforeAll(async () => {
      lab = await Lab.up();
      [peer, app] = await Promise.all([lab.actor("peer", 0), lab.actor("host", REVIEWS_UID)]);
      const agent = await lab.actor("host", AGENT_UID);
      await app.send({ act: "listenPlain", address: "::", port: APP_PORT });
      await agent.send({ act: "listenRedirected", address: "::", port: 15_006 });
      await expectRepair();
    });
    afterAll(() => lab.down());

    test("dormant tables let plaintext pass, are reported, and are replaced", async () => {
      // Only the guard process can change the owned guard table.
      for (const pid of await lab.guardPids()) process.kill(pid, "SIGKILL");
      await lab.untilGuardExited();
      for (const table of [REDIRECT, COPY]) await nft(`add table ${table} { flags dormant; }`);
      expect(await reachesApp()).toBe(true);
      const found = await status();
      await expectRepair();
      expect(await reachesApp()).toBe(false);
      expect(await nft("list", "ruleset")).not.toContain("dormant");
      for (const table of [REDIRECT, COPY]) expect(found).toContain(`table ${table} is dormant`);
    });

    const HOOK = "type nat hook output priority -99; policy accept;";
    const CHANGES = {
      type: HOOK.replace("nat", "filter"),
      hook: HOOK.replace("output", "input"),
      priority: HOOK.replace("-99", "7"),
      policy: HOOK.replace("accept", "drop"),
      "lack of a hook": "",
    };
    for (const [what, hook] of Object.entries(CHANGES))
      test(`a change of a base chain's ${what} is reported and repaired`, async () => {
        const changed = (await nft("-y", "list", "table", ...COPY.split(" "))).replace(HOOK, hook);
        const loaded = await lab.runner.run(["nft", "-f", "-"], `delete table ${COPY}\n${changed}`);
        expect(loaded.stderr).toBe("");
        expect(await status()).toMatch(
          /^chain hook_out of table inet ironmesh_guard_copy has .* instead of `type nat hook output priority -99; policy accept;`$/,
        );
        await expectRepair();
      });

    test("the redirect's base chains are compared too", async () => {
      await nft(`add chain ${REDIRECT} nat_output { policy drop; }`);
      expect(await status()).toMatch(
        /^chain nat_output of table inet ironmesh has .* policy drop;`/,
      );
      await expectRepair();
    });
  });
