// Tests that a firewall which is saved beside the mesh's rules loads again, with real nft and
// iptables, or that the command which `meshctl check` gives makes it load.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { applyGuarded } from "#agent/redirect/guard/apply.ts";
import { MeshNameCapture } from "#agent/redirect/guard/mesh-names.ts";
import { findSavedRules, removeSavedRulesCommand } from "#cli/check/reading/saved-firewall.ts";
import { service } from "#test/support/mesh/mesh-fixture.ts";
import { canRun, HOST, Lab, PEER } from "./support/lab.ts";
import { APP_PORT, BACKENDS, planned, REVIEWS_UID } from "./support/redirect-plan.ts";

const can = process.env["IRONMESH_TIER"] === "full" && canRun("saved firewall");

for (const backend of can ? BACKENDS : [])
  describe(`a firewall saved beside the redirect by ${backend.name}`, () => {
    let lab: Lab;
    const etc = mkdtempSync(join(tmpdir(), "im-etc-"));
    const iptables = backend.variant === "legacy" ? "iptables-legacy" : "iptables-nft";
    const run = async (script: string): Promise<string> => {
      const { code, stdout, stderr } = await lab.runner.run(["sh", "-ec", script]);
      if (code !== 0) throw new Error(`${script}: ${stderr.slice(-2_000)}`);
      return stdout;
    };

    beforeAll(async () => {
      mkdirSync(`${etc}/iptables`);
      lab = await Lab.up();
      await run("nft 'table inet ironmesh-ports { chain in { tcp dport 4444 accept; }; }'");
      await run(`${iptables} -A INPUT -p tcp --dport 4445 -j ACCEPT`);
      const owner = { is: "uid", uid: REVIEWS_UID } as const;
      const plan = planned(backend, {
        workloads: [
          {
            name: "default/reviews",
            outboundPort: 14_481,
            owner,
            appPorts: [APP_PORT],
            udpPorts: [53],
          },
        ],
        endpoints: [
          [PEER.ip, 7_000],
          [PEER.ip6, 53, "udp"],
        ],
        containerBridges: ["bridge0"],
        resolvers: [PEER.ip],
        portConflicts: [[HOST.ip, APP_PORT]],
        consultsFirewall: true,
      });
      expect((await applyGuarded(plan, undefined, lab.guard, lab.runner)).ok).toBe(true);
      const services = [service({ names: ["web"] })];
      const names = new MeshNameCapture({ guardOwner: lab.guard, runner: lab.runner });
      expect((await names.apply(plan, plan, { services })).ok).toBe(true);
    });
    afterAll(async () => {
      await lab.down();
      rmSync(etc, { recursive: true });
    });

    // Without the module nft_queue, the redirect's queue rule is an iptables target, which nft lists
    // but cannot load.
    if (backend.backend === "nft")
      test("loads unchanged at boot", async () => {
        const list = "nft -s list ruleset | grep -v 'xt target'";
        const loaded = await run(`${list} | unshare -n sh -ec 'nft -f -; nft list ruleset'`);
        expect(loaded).toContain("tcp dport 4444 accept");
      });

    test("is reported, and loads at boot and beside the guard after the suggested command", async () => {
      const [nft, rules] = [`${etc}/nftables.conf`, `${etc}/iptables/rules.v4`];
      await run(`(echo flush ruleset; nft -s list ruleset) > ${nft}; ${iptables}-save > ${rules}`);
      const found = findSavedRules(etc);
      expect(found).toEqual(backend.backend === "nft" ? [nft] : [nft, rules]);
      for (const path of found) await run(removeSavedRulesCommand(path));
      expect(findSavedRules(etc)).toEqual([]);
      for (const where of ["unshare -n", ""]) {
        const loaded = await run(`${where} sh -ec 'nft -f ${nft}; nft list ruleset'`);
        expect(loaded).toContain("tcp dport 4444 accept");
        const restore = `${iptables}-restore ${rules}; ${iptables}-save`;
        expect(await run(`${where} sh -ec '${restore}'`)).toContain("--dport 4445 -j ACCEPT");
      }
    });
  });
