// Tests that no process can take over another's identity through a stale conntrack entry. Conntrack
// keeps a connection's redirect for some seconds after it has ended.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { applyGuarded } from "#agent/redirect/guard/apply.ts";
import { type Actor, AGENT_UID, canRun, eventually, Lab, PEER } from "./support/lab.ts";
import {
  BACKENDS_TRIED,
  type Backend,
  planned,
  RATINGS_UID,
  REVIEWS_UID,
  UNMANAGED_UID,
  VIP4,
  VIP6,
} from "./support/redirect-plan.ts";

describe.skipIf(!canRun("callers"))("source port reuse and identity", () => {
  for (const backend of BACKENDS_TRIED) describe(backend.name, () => suite(backend));
});

function suite(backend: Backend): void {
  let lab: Lab;
  let agent: Actor;
  let reviews: Actor;
  let ratings: Actor;
  let unmanaged: Actor;
  let lastPort = 40_000;

  beforeAll(async () => {
    lab = await Lab.up();
    [agent, reviews, ratings, unmanaged] = await Promise.all([
      lab.actor("host", AGENT_UID),
      lab.actor("host", REVIEWS_UID),
      lab.actor("host", RATINGS_UID),
      lab.actor("host", UNMANAGED_UID),
    ]);
    for (const address of ["127.0.0.1", "::1"])
      for (const port of [15_001, 14_481, 14_482])
        await agent.send({ act: "listenRedirected", address, port, resets: true });
    const endpoints = [[PEER.ip, 80] as const, [PEER.ip6, 80] as const];
    // Includes the guard, because it changes how the host's filters see a redirected packet.
    const plan = planned(backend, { endpoints });
    expect((await applyGuarded(plan, undefined, lab.guard, lab.runner)).ok).toBe(true);
  });
  afterAll(() => lab.down());

  const arrived = (): Promise<Record<string, number>> => agent.send({ act: "seen" });

  /**
   * Connects `first` and then `second` from the same source port to the same destination. The agent
   * resets each connection. Returns the second one's result.
   */
  async function take(first: Actor, second: Actor, address: string, at: number): Promise<string> {
    await agent.send({ act: "forget" });
    const order = { act: "hold", name: "it", address, port: 80, from: ++lastPort };
    await first.send(order);
    expect(await isSeen(address, at)).toBe(true);
    await agent.send({ act: "forget" });
    return await second.send(order);
  }

  const isSeen = (address: string, at: number): Promise<boolean> =>
    eventually(async () => (await arrived())[`${at} <- ${address}:80`] === 1, 1_000);

  /** Two users, and their listeners. */
  const pairs = () =>
    [
      [reviews, unmanaged, 14_481, 15_001],
      [reviews, ratings, 14_481, 14_482],
      [ratings, reviews, 14_482, 14_481],
      [unmanaged, reviews, 15_001, 14_481],
    ] as const;

  for (const address of [VIP4, VIP6, PEER.ip, PEER.ip6]) {
    test(`another user who reuses the source port of a reset connection does not inherit its identity (${address})`, async () => {
      for (const [first, second, at, own] of pairs()) {
        // Some kernels replace the entry. The SYN then reaches its own user's listener.
        const isRefused = (await take(first, second, address, at)).includes("ECONNREFUSED");
        if (!isRefused) expect(await isSeen(address, own)).toBe(true);
        expect(await arrived()).toEqual(isRefused ? {} : { [`${own} <- ${address}:80`]: 1 });
      }
    });

    test(`a connection that conntrack leads to another user's listener is refused (${address})`, async () => {
      await agent.send({ act: "forget" });
      for (const [, second, at] of pairs()) {
        const from = ++lastPort;
        const stale = `type nat hook output priority -110; tcp sport ${from} redirect to :${at};`;
        const added = await lab.runner.run(["nft", `table inet stale { chain c { ${stale} }; }`]);
        expect(added.stderr).toBe("");
        const order = { act: "hold", name: "it", address, port: 80, from };
        expect(await second.send<string>(order)).toContain("ECONNREFUSED");
      }
      expect(await arrived()).toEqual({});
    });

    test(`the same user may reuse the source port (${address})`, async () => {
      await take(reviews, reviews, address, 14_481);
      expect(await isSeen(address, 14_481)).toBe(true);
      await take(ratings, ratings, address, 14_482);
      expect(await isSeen(address, 14_482)).toBe(true);
      await take(unmanaged, unmanaged, address, 15_001);
      expect(await isSeen(address, 15_001)).toBe(true);
    });
  }

  test("another user who reuses the source port of a connection that the agent reset reaches that user's own listener", async () => {
    await agent.send({ act: "noteCalls" });
    for (const address of [VIP4, VIP6, PEER.ip, PEER.ip6])
      for (const [first, second, at, next] of [
        [reviews, unmanaged, 14_481, 15_001],
        [unmanaged, ratings, 15_001, 14_482],
        [ratings, reviews, 14_482, 14_481],
      ] as const) {
        expect(await take(first, second, address, at)).not.toContain("ECONNREFUSED");
        expect(await isSeen(address, next)).toBe(true);
      }
  });
}
