// Tests the TCP redirect on a real kernel: which listener each connection reaches, and that removal
// leaves nothing behind.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { hostRunner, type Runner } from "#agent/os/process/exec.ts";
import {
  applyRedirect,
  redirectStatus,
  removeRedirect,
  updateEndpoints,
} from "#agent/redirect/backends/apply.ts";
import { applyGuarded, guardedStatus, removeGuarded } from "#agent/redirect/guard/apply.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { type Actor, AGENT_UID, canRun, eventually, HOST, Lab, PEER } from "./support/lab.ts";
import {
  APP_PORT,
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

describe.skipIf(!canRun("redirect"))("redirect", () => {
  for (const backend of [BACKENDS[0], ...withRepeats(BACKENDS[2], BACKENDS[1])])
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
  const seen = (): Promise<Seen> => agent.send<Seen>({ act: "seen" });
  const dial = (actor: Actor, address: string, port: number, times = 1): Promise<Seen> =>
    actor.send({ act: "dial", address, port, times });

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
    await unmanaged.send({ act: "listenPlain", address: HOST.ip, port: 2_222 });
    await reviews.send({ act: "listenPlain", address: "::", port: APP_PORT });
    for (const address of ["127.0.0.1", "::1"]) {
      for (const port of [15_001, 14_481, 14_482])
        await agent.send({ act: "listenRedirected", address, port });
    }
    await agent.send({ act: "listenRedirected", address: "::", port: 15_006 });
    // Stands in for an SSH session that was opened before conntrack was active.
    expect(
      await peer.send<string>({ act: "hold", name: "ssh", address: HOST.ip, port: 2_222 }),
    ).toBe("connected");
    before = await lab.dump();
    expect(await applyRedirect(planned(backend), lab.runner)).toEqual({
      ok: true,
      value: { changed: true },
    });
  });
  afterAll(() => lab.down());

  const flush = (chain: string): string[] =>
    backend.backend === "nft"
      ? ["nft", "flush", "chain", "inet", "ironmesh", chain]
      : [
          `iptables-${backend.variant}`,
          "-t",
          chain === "guard" ? "filter" : "nat",
          "-F",
          `IRONMESH_${chain.toUpperCase()}`,
        ];
  const survives = async (text: string): Promise<void> => {
    expect(await peer.send<string>({ act: "exchange", name: "ssh", text })).toBe(text);
  };

  test("an existing session survives the apply, and applying the same plan again changes nothing", async () => {
    await survives("after apply");
    const once = await lab.dump();
    expect(await applyRedirect(planned(backend), lab.runner)).toEqual({
      ok: true,
      value: { changed: false },
    });
    expect(await lab.dump()).toBe(once);
    expect(await redirectStatus(planned(backend), lab.runner)).toEqual({ ok: true, value: [] });
  });

  test("every short-lived connection reaches its owner's listener with its original destination", async () => {
    const all = await Promise.all([
      dial(reviews, VIP4, 80, 500),
      dial(ratings, VIP4, 80, 500),
      dial(unmanaged, VIP4, 80, 100),
      dial(reviews, VIP6, 80, 50),
    ]);
    expect(all.map((outcome) => outcome["connected"])).toEqual([500, 500, 100, 50]);
    const wanted = {
      [`14481 <- ${VIP4}:80`]: 500,
      [`14482 <- ${VIP4}:80`]: 500,
      [`15001 <- ${VIP4}:80`]: 100,
      [`14481 <- ${VIP6}:80`]: 50,
    };
    const hasAll = async (): Promise<boolean> =>
      JSON.stringify(Object.entries(await seen()).sort()) ===
      JSON.stringify(Object.entries(wanted).sort());
    await eventually(hasAll, 2_000);
    expect(await seen()).toEqual(wanted);
  });

  test("a direct connection to a listener is recognizable by its original destination, at any address", async () => {
    const dials: [Actor, string, number][] = [
      [unmanaged, "127.0.0.1", 14_481],
      [unmanaged, HOST.ip, 14_481],
      [unmanaged, HOST.ip6, 14_481],
      [unmanaged, "::1", 14_482],
      [peer, HOST.ip, 14_482],
      [peer, HOST.ip6, 15_001],
    ];
    for (const [actor, address, port] of dials) {
      expect(await dial(actor, address, port)).toEqual({ connected: 1 });
      const what = `15006 <- ${address}:${port}`;
      expect(await eventually(async () => (await seen())[what] === 1, 1_000)).toBe(true);
    }
    expect(await dial(unmanaged, VIP4, 14_481)).toEqual({ connected: 1 });
    expect(
      await eventually(async () => (await seen())[`15001 <- ${VIP4}:14481`] === 1, 1_000),
    ).toBe(true);
  });

  test("a workload's port is redirected for remote and local clients, and the agent reaches the app directly", async () => {
    await dial(peer, HOST.ip, APP_PORT);
    await dial(peer, HOST.ip6, APP_PORT);
    for (const address of ["127.0.0.1", "::1", HOST.ip]) await dial(unmanaged, address, APP_PORT);
    const wanted = [
      `15006 <- ${HOST.ip}:${APP_PORT}`,
      `15006 <- ${HOST.ip6}:${APP_PORT}`,
      ...["127.0.0.1", "::1", HOST.ip].map((address) => `15001 <- ${address}:${APP_PORT}`),
    ];
    await eventually(
      async () => Object.keys(await seen()).filter((key) => wanted.includes(key)).length === 5,
      1_000,
    );
    expect(Object.keys(await seen())).toEqual(expect.arrayContaining(wanted));
    expect((await reviews.send<Seen>({ act: "seen" }))[`accepted ${APP_PORT}`]).toBeUndefined();
    expect(await dial(agent, "127.0.0.1", APP_PORT)).toEqual({ connected: 1 });
  });

  test("an endpoint is added and removed as one set element, without changing a rule", async () => {
    await peer.send({ act: "listenPlain", address: "::", port: 7_100 });
    expect(await dial(unmanaged, PEER.ip, 7_100)).toEqual({ connected: 1 });
    expect(Object.keys(await seen())).not.toContain(`15001 <- ${PEER.ip}:7100`);
    const both = [
      [PEER.ip, 7_100],
      [PEER.ip6, 7_100],
    ] as const;
    expect(await updateEndpoints(backend.backend, { add: both, remove: [] }, lab.runner)).toEqual({
      ok: true,
      value: undefined,
    });
    for (const [address] of both) {
      await dial(unmanaged, address, 7_100);
      expect(
        await eventually(async () => (await seen())[`15001 <- ${address}:7100`] === 1, 1_000),
      ).toBe(true);
      // A socket that is bound to a device is redirected too.
      expect(await ratings.send<string>({ act: "bound", address, port: 7_100 })).toBe("accepted");
      expect((await seen())[`14482 <- ${address}:7100`]).toBe(1);
    }
    expect(await updateEndpoints(backend.backend, { add: [], remove: both }, lab.runner)).toEqual({
      ok: true,
      value: undefined,
    });
    await dial(unmanaged, PEER.ip, 7_100);
    expect((await seen())[`15001 <- ${PEER.ip}:7100`]).toBe(1);
    expect(await redirectStatus(planned(backend), lab.runner)).toEqual({ ok: true, value: [] });
  });

  test("another user who listens on a port of the dead agent gets no connection", async () => {
    const freePort = "14483";
    expect(
      await unmanaged.send<string>({
        act: "listenPlain",
        address: "127.0.0.1",
        port: Number(freePort),
      }),
    ).toBe("listening");
    const plan = planned(backend, {
      workloads: [
        {
          name: "default/reviews",
          outboundPort: Number(freePort),
          owner: { is: "uid", uid: REVIEWS_UID },
          appPorts: [APP_PORT],
        },
      ],
    });
    expect(await applyRedirect(plan, lab.runner)).toEqual({ ok: true, value: { changed: true } });
    const outcome = await dial(reviews, VIP4, 80);
    expect(outcome["connected"]).toBeUndefined();
    expect((await unmanaged.send<Seen>({ act: "seen" }))[`accepted ${freePort}`]).toBeUndefined();
    // Confirms that the guard is the cause: without it, the connection succeeds.
    await lab.runner.run(flush("guard"));
    expect(await dial(reviews, VIP4, 80)).toEqual({ connected: 1 });
    expect(await applyRedirect(plan, lab.runner)).toEqual({ ok: true, value: { changed: true } });
  });

  test("mode all redirects every outbound connection except the excluded ones, and the existing session survives", async () => {
    const plan = planned(backend, {
      mode: "all",
      sshPorts: [2_222],
      exclusions: { uids: [RATINGS_UID], cidrs: [], ports: [7_101] },
    });
    expect(await applyRedirect(plan, lab.runner)).toEqual({ ok: true, value: { changed: true } });
    await survives("in mode all");
    await peer.send({ act: "listenPlain", address: "::", port: 7_101 });
    await dial(reviews, PEER.ip, 7_100);
    expect(
      await eventually(async () => (await seen())[`14481 <- ${PEER.ip}:7100`] === 1, 1_000),
    ).toBe(true);
    const count = JSON.stringify(await seen());
    expect(await dial(reviews, PEER.ip, 7_101)).toEqual({ connected: 1 });
    expect(await dial(ratings, PEER.ip, 7_100)).toEqual({ connected: 1 });
    expect(JSON.stringify(await seen())).toBe(count);
  });

  test("applied rules compare as planned on a minimal host without /etc/protocols", async () => {
    const script = 'mount --bind /dev/null /etc/protocols && exec "$@"';
    const small = hostRunner([
      ...["ip", "netns", "exec", lab.host, "unshare", "--mount", "sh", "-c", script, "sh"],
    ]);
    const plan = planned(backend);
    expect((await applyRedirect(plan, small)).ok).toBe(true);
    expect(await redirectStatus(plan, small)).toEqual({ ok: true, value: [] });
    expect(await applyRedirect(plan, small)).toEqual({ ok: true, value: { changed: false } });
    expect(await redirectStatus(plan, lab.runner)).toEqual({ ok: true, value: [] });
    // Again with the guard and with every kind of rule.
    const full = planned(backend, {
      resolvers: [PEER.ip, PEER.ip6],
      endpoints: [[PEER.ip, 5_140, "udp"]],
      workloads: [
        {
          name: "default/all",
          outboundPort: 14_481,
          owner: { is: "uid", uid: REVIEWS_UID },
          appPorts: [APP_PORT],
          udpPorts: [5_140],
        },
      ],
    });
    expect(await applyGuarded(full, undefined, lab.guard, small)).toMatchObject({
      ok: true,
      value: { weakness: undefined },
    });
    expect(await guardedStatus(full, small)).toEqual({ ok: true, value: [] });
    expect((await removeGuarded(lab.guard, { ...lab.runner, ...small })).ok).toBe(true);
  });

  test("external changes to the rules are reported, and applying repairs them", async () => {
    const plan = planned(backend);
    await applyRedirect(plan, lab.runner);
    await lab.runner.run(flush("owner"));
    await lab.runner.run(["ip", "route", "del", "local", "240.240.0.0/16", "table", "local"]);
    const status = await redirectStatus(plan, lab.runner);
    expect(status.ok && status.value.length).toBe(2);
    expect(await applyRedirect(plan, lab.runner)).toEqual({ ok: true, value: { changed: true } });
    expect(await redirectStatus(plan, lab.runner)).toEqual({ ok: true, value: [] });
  });

  test("an apply that fails halfway leaves the previous rules", async () => {
    const was = await lab.dump();
    const impossible = planned(backend, {
      workloads: [
        {
          name: "default/gone",
          outboundPort: 14_484,
          owner: { is: "slice", slice: "im-rd-no-such.slice" },
          appPorts: [],
        },
      ],
    });
    const applied = await applyRedirect(impossible, lab.runner);
    expect(applied.ok ? "" : applied.error).toContain("slice");
    expect(await lab.dump()).toBe(was);
  });

  if (backend.backend === "iptables")
    test("an apply that fails for IPv6 leaves both families unchanged", async () => {
      const was = await lab.dump();
      let failures = 0;
      const failing: Runner = {
        ...lab.runner,
        run: (argv, input) =>
          argv[0]?.startsWith("ip6tables") === true &&
          argv[0].endsWith("restore") &&
          failures++ === 0
            ? lab.runner.run(["false"])
            : lab.runner.run(argv, input),
      };
      const plan = planned(backend, {
        mode: "all",
        endpoints: [
          [HOST.ip, 7_000],
          [PEER.ip, 7_000],
        ],
      });
      expect((await applyRedirect(plan, failing)).ok).toBe(false);
      expect(await lab.dump()).toBe(was);
      expect(await redirectStatus(planned(backend), lab.runner)).toEqual({ ok: true, value: [] });
    });

  test("removing the redirect leaves the host as it was, and the existing session survives", async () => {
    expect(await removeRedirect(lab.runner)).toEqual({ ok: true, value: undefined });
    await survives("after remove");
    expect(await lab.dump()).toBe(before);
    expect(await removeRedirect(lab.runner)).toEqual({ ok: true, value: undefined });
  });
}
