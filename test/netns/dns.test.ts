// Tests DNS capture on a real kernel. Mesh names and ordinary names go through the agent, and
// ordinary names still resolve when it dies.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { applyRedirect, redirectStatus } from "#agent/redirect/backends/apply.ts";
import { removeGuarded } from "#agent/redirect/guard/apply.ts";
import { NO_OLDER } from "#agent/redirect/guard/commands.ts";
import { applyGuard } from "#agent/redirect/guard/guard.ts";
import { fullTierTest } from "#test/support/base/full-tier.ts";
import { expectLimitedFlood } from "./support/dns-flood.ts";
import { type Actor, AGENT_UID, canRun, eventually, HOST, Lab, PEER } from "./support/lab.ts";
import {
  BACKENDS_TRIED,
  type Backend,
  planned,
  REVIEWS_UID,
  UNMANAGED_UID,
  VIP4,
  VIP6,
} from "./support/redirect-plan.ts";

const ORDINARY = "192.0.2.53";
/** The addresses of a resolver on the host itself. Other hosts can reach one of them. */
const LOCAL = ["127.0.0.53", "::1", HOST.ip];
const RESOLVERS = [PEER.ip, PEER.ip6, ...LOCAL];

describe.skipIf(!canRun("DNS capture"))("DNS capture", () => {
  for (const backend of BACKENDS_TRIED) describe(backend.name, () => suite(backend));
});

function suite(backend: Backend): void {
  let lab: Lab;
  let agent: Actor;
  let app: Actor;
  let world: Actor;
  let before: string;
  const plan = planned(backend, { resolvers: RESOLVERS });
  const query = (order: Record<string, unknown>): Promise<string> =>
    app.send<string>({ act: "query", ...order });
  const startAgent = async (): Promise<void> => {
    agent = await lab.actor("host", AGENT_UID);
    const order = {
      act: "capture",
      backend: backend.backend,
      resolvers: RESOLVERS,
      vip4: VIP4,
      vip6: VIP6,
    };
    expect(await agent.send<unknown>(order)).toBe("capturing");
  };
  const meshNamesWork = (): Promise<boolean> =>
    eventually(async () => (await query({ server: PEER.ip, question: "reviews" })) === VIP4, 2_000);

  beforeAll(async () => {
    lab = await Lab.up();
    if (backend.variant === "legacy") await lab.createLegacyTables();
    [app, world] = await Promise.all([lab.actor("host", UNMANAGED_UID), lab.actor("peer", 0)]);
    await world.send({ act: "resolver", addresses: [PEER.ip, PEER.ip6], data: ORDINARY });
    const forwarder = await lab.actor("host", 0);
    await forwarder.send({ act: "resolver", addresses: LOCAL, data: ORDINARY });
    before = await lab.dump();
    expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
    expect((await applyGuard(plan, NO_OLDER, lab.guard, lab.runner)).ok).toBe(true);
    await startAgent();
  });
  afterAll(() => lab.down());

  test("mesh names resolve at every resolver, over UDP and TCP, IPv4 and IPv6, in any letter case", async () => {
    for (const server of RESOLVERS) {
      expect(await query({ server, question: "reviews" })).toBe(VIP4);
      expect(await query({ server, question: "rEvIeWs" })).toBe(VIP4);
      expect(await query({ server, question: "reviews", type: "AAAA" })).toBe(VIP6);
      expect(await app.send<string>({ act: "queryTcp", server, question: "reviews" })).toBe(VIP4);
    }
    const queries = await world.send<Record<string, number>>({ act: "seen" });
    const ofTheMesh = (seen: Record<string, number>): [string, number][] =>
      Object.entries(seen).filter(([what]) => what.toLowerCase().includes("reviews"));
    expect(ofTheMesh(queries)).toEqual([]); // not even the first query leaked, because the agent had reported that capture was active
  });

  test("ordinary names are forwarded to the resolver, over UDP and TCP", async () => {
    for (const server of RESOLVERS) {
      expect(await query({ server, question: "example.org" })).toBe(ORDINARY);
      expect(await app.send<string>({ act: "queryTcp", server, question: "tcp.example.org" })).toBe(
        ORDINARY,
      );
    }
  });

  test("one user's flood is limited before the shared socket, without an error for it", async () => {
    await expectLimitedFlood(lab, await lab.actor("host", REVIEWS_UID), PEER.ip, async () => {
      expect(await query({ server: PEER.ip, question: "reviews", withinMs: 10_000 })).toBe(VIP4);
    });
    expect(await world.send({ act: "seen" })).not.toHaveProperty("resolved reviews");
  });

  test("ordinary names resolve within 2 s of an agent crash and mesh names after its restart, also on a reused socket", async () => {
    for (const [i, server] of RESOLVERS.entries()) {
      expect(await query({ socket: `old${i}`, server, question: "before.example.org" })).toBe(
        ORDINARY,
      );
      expect(await query({ socket: `old${i}`, server, question: "reviews" })).toBe(VIP4);
    }
    agent.kill();
    await agent.ended;
    const outcomes = await Promise.all(
      RESOLVERS.flatMap((server, i) =>
        [{ socket: `old${i}` }, {}].map((socket) =>
          eventually(
            async () =>
              (await query({ ...socket, server, question: "after.example.org", withinMs: 200 })) ===
              ORDINARY,
            2_000,
          ),
        ),
      ),
    );
    expect(outcomes).toEqual(outcomes.map(() => true));
    expect(
      await app.send<string>({ act: "queryTcp", server: PEER.ip, question: "t.example.org" }),
    ).toBe(ORDINARY);

    await startAgent();
    expect(await meshNamesWork()).toBe(true);
    for (const [i, server] of RESOLVERS.entries()) {
      expect(
        await eventually(
          async () => (await query({ socket: `old${i}`, server, question: "reviews" })) === VIP4,
          2_000,
        ),
      ).toBe(true);
    }
  });

  test("mesh names resolve after a firewall flush, and that capture ends with the agent", async () => {
    await lab.runner.run(["nft", "flush", "ruleset"]);
    for (const server of RESOLVERS) {
      expect(await query({ server, question: "reviews" })).toBe(VIP4);
      expect(await query({ server, question: "flushed.example.org" })).toBe(ORDINARY);
    }
    agent.kill();
    await agent.ended;
    const direct = { server: PEER.ip, question: "reviews", withinMs: 200 };
    expect(await eventually(async () => (await query(direct)) === ORDINARY, 5_000)).toBe(true);

    expect((await applyRedirect(plan, lab.runner)).ok).toBe(true);
    expect((await applyGuard(plan, NO_OLDER, lab.guard, lab.runner)).ok).toBe(true);
    await startAgent();
  });

  test("a resolver on the host answers other hosts as before", async () => {
    const queries = { act: "query", server: HOST.ip, question: "reviews" };
    expect(await world.send<string>(queries)).toBe(ORDINARY);
    expect(await world.send<string>({ ...queries, act: "queryTcp" })).toBe(ORDINARY);
  });

  test("DNS capture continues without a gap across rule changes", async () => {
    const changed = planned(backend, { resolvers: RESOLVERS, workloads: [] });
    const results: string[] = [];
    for (let i = 0; i < 10; i++) {
      const applied = await applyRedirect(i % 2 === 0 ? changed : plan, lab.runner);
      expect(applied).toEqual({ ok: true, value: { changed: true } });
      results.push(await query({ server: PEER.ip, question: "reviews" }));
    }
    expect(results).toEqual(Array.from(results, () => VIP4));
  });

  test("names stay captured while the thread that renews the lease is blocked for longer than the lease", async () => {
    const stalled = agent.send<string>({ act: "stall", forMs: 2_300 });
    await new Promise((resolve) => setTimeout(resolve, 2_000));
    // The blocked thread replies once it resumes. Without the capture, the resolver would reply at
    // once.
    expect(await query({ server: PEER.ip, question: "reviews", withinMs: 3_000 })).toBe(VIP4);
    expect(await stalled).toBe("timed-out");
  });

  // ipsets have their own lock.
  if (backend.backend === "nft")
    fullTierTest()(
      "traffic does not wait for a program that loads a large set into nftables",
      async () => {
        const addresses = Array.from({ length: 50_000 }, (_, i) => {
          const scattered = (i * 7_919) % 0xff_ffff;
          return `${1 + (i % 200)}.${scattered >> 16}.${(scattered >> 8) & 255}.${scattered & 255}`;
        });
        // This is how blocklist tools reload their sets.
        const lines = [
          "add table inet blocklist",
          "add set inet blocklist addresses { type ipv4_addr; flags interval; auto-merge; }",
          "flush set inet blocklist addresses",
          `add element inet blocklist addresses { ${addresses.join()} }`,
        ];
        // A renewal that waits for the transaction pauses the loop in every round.
        const isLoopUnblocked = async (): Promise<boolean> => {
          const longest = agent.send<number>({ act: "longestPause", forMs: 4_000 });
          for (let i = 0; i < 2; i++)
            expect((await lab.runner.run(["nft", "-f", "-"], lines.join("\n"))).code).toBe(0);
          await lab.runner.run(["nft", "delete", "table", "inet", "blocklist"]);
          return (await longest) < 300;
        };
        expect(await eventually(isLoopUnblocked, 15_000)).toBe(true);
      },
    );

  test("DNS capture lasts while the agent runs, and removing it leaves the host as it was", async () => {
    expect(await redirectStatus(plan, lab.runner)).toEqual({ ok: true, value: [] });
    for (let i = 0; i < 8; i++) {
      expect(await query({ server: PEER.ip, question: "reviews" })).toBe(VIP4);
      await new Promise((resolve) => setTimeout(resolve, 150)); // the loop outlasts the one-second lease, which runs on the kernel's clock
    }
    expect(await removeGuarded(lab.guard, lab.runner)).toEqual({ ok: true, value: undefined });
    expect(await query({ server: PEER.ip, question: "example.org" })).toBe(ORDINARY);
    expect(await lab.dump()).toBe(before);
  });
}
