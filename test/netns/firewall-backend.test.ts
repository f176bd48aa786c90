// The contract of FirewallBackend, for each backend on a real kernel.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { ok } from "#agent/base/result.ts";
import { hostRunner } from "#agent/os/process/exec.ts";
import { FIREWALL_BACKENDS } from "#agent/redirect/backends/apply.ts";
import type { AddressPort } from "#agent/redirect/plan/input.ts";
import { withoutHolds } from "#agent/redirect/plan/nfqueue.ts";
import type { RedirectPlan } from "#agent/redirect/plan/plan.ts";
import { canRun, Lab, PEER } from "./support/lab.ts";
import { BACKENDS_TRIED, type Backend, planned } from "./support/redirect-plan.ts";

describe.skipIf(!canRun("firewall-backend"))("FirewallBackend", () => {
  for (const backend of BACKENDS_TRIED) describe(backend.name, () => contract(backend));
});

function contract(variant: Backend): void {
  const backend = FIREWALL_BACKENDS[variant.backend];
  const endpoints: readonly AddressPort[] = [
    [PEER.ip, 7_100],
    [PEER.ip6, 7_100],
  ];
  // Not every kernel has NFQUEUE. applyRedirect() handles that, so these plans omit the rule.
  const planFor = (given: readonly AddressPort[]): RedirectPlan => {
    const plan = planned(variant, { endpoints: given });
    return { ...plan, chains: withoutHolds(plan.chains) };
  };
  const [plain, withEndpoints] = [planFor([]), planFor(endpoints)];
  let lab: Lab;
  let before: string;
  const differences = async (plan = plain): Promise<number> => {
    const found = await backend.diff(plan, lab.runner);
    if (!found.ok) throw new Error(found.error.message);
    return found.value.length;
  };

  beforeAll(async () => {
    lab = await Lab.up();
    if (variant.variant === "legacy") await lab.createLegacyTables();
    before = await lab.dump();
  });
  afterAll(() => lab.down());

  test("apply removes all differences, and a second apply changes nothing", async () => {
    expect(await differences()).toBeGreaterThan(0);
    expect(await backend.apply(plain, lab.runner)).toEqual(ok(true));
    expect(await differences()).toBe(0);
    expect(await backend.apply(plain, lab.runner)).toEqual(ok(false));
  });

  test("the kernel has every object that the drift detector watches", async () => {
    const { chains, ipsets } = backend.objects(plain);
    const words = (await lab.dump()).split(/[\s:]+/);
    expect(chains).not.toBeEmpty();
    for (const name of [...chains.map((chain) => chain.name), ...ipsets])
      expect(words).toContain(name);
  });

  test("updateEndpoints reaches the state of the plan with those endpoints, and is idempotent", async () => {
    for (const [changes, plan, other] of [
      [{ add: endpoints, remove: [] }, withEndpoints, plain],
      [{ add: [], remove: endpoints }, plain, withEndpoints],
    ] as const) {
      expect(await backend.updateEndpoints(changes, lab.runner)).toEqual(ok(undefined));
      expect(await backend.updateEndpoints(changes, lab.runner)).toEqual(ok(undefined));
      expect([await differences(plan), await differences(other)]).toEqual([0, endpoints.length]);
    }
  });

  test("apply adds and deletes endpoints", async () => {
    for (const plan of [withEndpoints, plain]) {
      expect(await backend.apply(plan, lab.runner)).toEqual(ok(true));
      expect(await differences(plan)).toBe(0);
    }
  });

  if (variant.backend === "nft")
    test("a change keeps the queue rule that nft cannot write, so no SYN passes unchecked", async () => {
      const nft = async (line: string) => (await lab.runner.run(["nft", line])).stdout;
      const queue = "inet ironmesh nfqueue";
      await nft(`add rule ${queue} counter comment "ironmesh:0123abcd"`);
      const other = planned(variant, { workloads: [], resolvers: [PEER.ip] });
      for (const plan of [{ ...other, chains: withoutHolds(other.chains) }, plain]) {
        expect(await backend.apply(plan, lab.runner)).toEqual(ok(true));
        expect(await nft(`list chain ${queue}`)).toContain("0123abcd");
        expect(await differences(plan)).toBe(1);
      }
      await nft(`add rule ${queue} counter`);
      await backend.apply(plain, lab.runner);
      expect(await differences()).toBe(0);
    });

  test("a missing program gives the code not_installed", async () => {
    const withoutPrograms = hostRunner(["/nonexistent/program"]);
    const failure = { ok: false, error: { code: "not_installed" } };
    expect(await backend.diff(plain, withoutPrograms)).toMatchObject(failure);
  });

  test("remove leaves the kernel as it was, and succeeds again", async () => {
    expect(await backend.remove(lab.runner)).toEqual(ok(undefined));
    expect(await lab.dump()).toBe(before);
    expect(await backend.remove(lab.runner)).toEqual(ok(undefined));
  });
}
