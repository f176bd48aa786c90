// Tests workloads whose user or slice does not exist yet, on a real kernel. All other workloads are
// redirected normally. Once the next poll finds the user or slice, its first connection has the
// right identity.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { existsSync, mkdirSync, rmdirSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err } from "#agent/base/result.ts";
import { cgroupRoot, readSlice } from "#agent/os/host/slice.ts";
import type { LocalWorkload, ProcessSelector } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { removeGuarded } from "#agent/redirect/guard/apply.ts";
import { startGuardOwner } from "#agent/redirect/guard/owner-process.ts";
import { withRedirectLock } from "#agent/redirect/lock.ts";
import { RedirectReconciler } from "#agent/redirect/reconciler.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { type Actor, AGENT_UID, canRun, eventually, HOST, Lab } from "./support/lab.ts";
import { APP_PORT, REVIEWS_UID, UNMANAGED_UID, VIP4 } from "./support/redirect-plan.ts";

type Seen = Record<string, number>;
const SLICE = `imtest${process.pid}.slice`;
const USER = "somebody";
const LATE_UID = 54_311;

function workload(name: string, selector: ProcessSelector, outboundPort: number): LocalWorkload {
  const ports = [{ appAddress: HOST.ip, appPort: APP_PORT + outboundPort - 14_481 }];
  const authorization = { deny: [], allow: [] };
  return { name, namespace: "default", selector, outboundPort, ports, authorization } as never;
}
const snapshot: Snapshot = {
  epoch: 1,
  version: 1,
  trustDomain: "mesh.test",
  outboundPolicy: "allow_any",
  host: { name: "vm1", identity: "", addresses: [HOST.ip] },
  workloads: [
    workload("reviews", { is: "uid", uid: REVIEWS_UID }, 14_481),
    workload("batch", { is: "slice", slice: SLICE }, 14_482),
    workload("late", { is: "user", user: USER }, 14_483),
  ],
  services: [],
  clusters: [],
  endpoints: [],
};

const root = cgroupRoot();
const lacks =
  root === undefined ? "owners that come later: there are no cgroups v2 here" : undefined;
if (lacks !== undefined) console.error(`SKIPPED ${lacks}`);
const can = canRun("owners that come later") && lacks === undefined;

describe.skipIf(!can)("workloads whose user or slice is missing", () => {
  const slice = `${root}/${SLICE}`;
  const clock = new VirtualClock();
  /** Stands in for /etc/passwd. */
  const users = new Map<string, number>();
  let lab: Lab;
  let agent: Actor;
  let reconciler: RedirectReconciler;

  beforeAll(async () => {
    lab = await Lab.up();
    agent = await lab.actor("host", AGENT_UID);
    for (const port of [15_001, 14_481, 14_482, 14_483])
      await agent.send({ act: "listenRedirected", address: "127.0.0.1", port });
    await agent.send({ act: "listenRedirected", address: "::", port: 15_006 });
    // The reconciler would start it with reserved ports, which it binds outside the lab's namespace.
    expect((await startGuardOwner(lab.guard, lab.runner)).ok).toBe(true);
    reconciler = new RedirectReconciler(
      {
        // Uses iptables, which lets the kernel resolve cgroups. nft would search for them where `ip
        // netns exec` hides them.
        backend: "iptables",
        mode: "declared",
        agentUid: AGENT_UID,
        hasIpv6: true,
        hostListenerPort: 15_001,
        inboundPort: 15_006,
        containerPort: 15_007,
        meshPort: 15_008,
        dnsPort: 15_053,
        resolvers: [],
        exclusions: { uids: [], cidrs: [], ports: [] },
        sshPorts: [],
        guardPipe: lab.guard.path,
      },
      {
        runner: lab.runner,
        files: stateFilesIn(dirname(lab.guard.path)),
        owners: {
          uidOf: (user) => users.get(user),
          sliceOf: (name) => readSlice(name),
          bridges: () => [],
        },
        timers: clock,
        kernel: {
          packets: (counters) => counters.map(() => 0),
          chainState: () => "1",
          tableState: () => undefined,
          legacyEntries: () => undefined,
          routes: () => [],
          resetQuota: () => {},
          elementsOfIpset: () => 0,
          generation: () => undefined,
          fingerprint: () => () => undefined,
        },
        conntrack: {
          restore: () => "known",
          lookup: () => "direct",
          listDirect: async () => [],
          deleteUnreplied: async () => 0,
          deleteUdp: async () => 0,
        },
        redirectedCalls: async () => ({ calls: [], isWhole: true }),
        meshAddress: () => undefined,
        hostAddresses: () => [],
        log: SILENT_LOG,
      },
    );
  });
  afterAll(async () => {
    reconciler.stop();
    await removeGuarded(lab.guard, lab.runner);
    await lab.down();
    if (existsSync(slice)) await eventually(() => removed(slice), 2_000);
  });

  const removed = (path: string): boolean => {
    try {
      rmdirSync(path);
      return true;
    } catch {
      return false; // its last process is still exiting
    }
  };
  const seen = (): Promise<Seen> => agent.send<Seen>({ act: "seen" });
  /** Connects as that actor, and returns the port of the listener that accepted the connection. */
  const listenerOf = async (actor: Actor): Promise<string> => {
    const before = await seen();
    await actor.send({ act: "dial", address: VIP4, port: 80, times: 1 });
    let found = "";
    await eventually(async () => {
      const now = await seen();
      found = Object.keys(now).find((key) => now[key] !== before[key]) ?? "";
      return found !== "";
    }, 2_000);
    return found.slice(0, 5);
  };
  /** Retries, because the rules are applied asynchronously after a poll. */
  const reachesListener = (actor: Actor, listener: string): Promise<boolean> =>
    eventually(async () => {
      clock.pass(2_000);
      return (await listenerOf(actor)) === listener;
    }, 5_000);
  /** Starts a process in the slice. Its user does not matter. */
  const inSlice = async (): Promise<Actor> => {
    const actor = await lab.actor("host", UNMANAGED_UID);
    writeFileSync(`${slice}/cgroup.procs`, `${actor.pid}`);
    return actor;
  };
  const names = (): string[] => reconciler.missing.map((text) => text.split(": ")[0] ?? "");
  /** Advances the clock until a poll reports exactly these workloads as missing. */
  const poll = async (missing: readonly string[]): Promise<void> => {
    const isSo = (): boolean => {
      clock.pass(2_000); // on every try, because the next poll is scheduled only after the previous one is applied
      return JSON.stringify(names()) === JSON.stringify(missing);
    };
    expect(await eventually(isSo, 5_000)).toBe(true);
  };

  test("are reported, while their inbound ports and all other workloads are redirected", async () => {
    expect(await reconciler.apply(snapshot)).toEqual({ ok: true, value: undefined });
    expect(reconciler.missing).toEqual([
      `workload default/batch: this host has no slice ${SLICE}`,
      `workload default/late: this host has no user ${USER}`,
    ]);
    const [reviews, unmanaged, peer] = await Promise.all([
      lab.actor("host", REVIEWS_UID),
      lab.actor("host", LATE_UID),
      lab.actor("peer", 0),
    ]);
    expect(await listenerOf(reviews)).toBe("14481");
    expect(await listenerOf(unmanaged)).toBe("15001");
    await peer.send({ act: "dial", address: HOST.ip, port: APP_PORT + 1, times: 1 });
    const arrived = `15006 <- ${HOST.ip}:${APP_PORT + 1}`;
    expect(await eventually(async () => (await seen())[arrived] === 1, 2_000)).toBe(true);
  });

  test("a new slice is picked up by the next poll", async () => {
    mkdirSync(slice);
    await poll(["workload default/late"]);
    expect(await reachesListener(await inSlice(), "14482")).toBe(true);
  });

  test("a new user is picked up by the next poll, and later polls change nothing", async () => {
    users.set(USER, LATE_UID);
    await poll([]);
    expect(await reachesListener(await lab.actor("host", LATE_UID), "14483")).toBe(true);
    await reconciler.apply(snapshot); // waits for the IPv6 rules, which are applied after the IPv4 ones
    const still = await lab.dump();
    clock.pass(20_000);
    await reconciler.apply(snapshot); // waits for any work that those polls started
    expect(await lab.dump()).toBe(still);
  });

  test("a removed slice is reported again, and a recreated one is recognized as a new cgroup", async () => {
    for (const actor of lab.actors) if (actor !== agent) actor.kill();
    expect(await eventually(() => removed(slice), 2_000)).toBe(true);
    await poll(["workload default/batch"]);
    mkdirSync(slice);
    await poll([]);
    const first = await inSlice();
    expect(await reachesListener(first, "14482")).toBe(true);
    first.kill();
    await first.ended;
    // Recreates the slice between two polls. The path is the same, but the old rule no longer
    // matches.
    expect(await eventually(() => removed(slice), 2_000)).toBe(true);
    mkdirSync(slice);
    const second = await inSlice();
    expect(await listenerOf(second)).toBe("15001");
    await poll([]);
    expect(await reachesListener(second, "14482")).toBe(true);
  });

  test("a host change does not reapply an older version after a queued newer one", async () => {
    const newer = { ...snapshot, workloads: snapshot.workloads.slice(0, 2) };
    users.delete(USER);
    const followed = reconciler.apply(newer);
    reconciler.hostChanged();
    await followed;
    await reconciler.useResolvers([], false); // waits for the queue, and reapplies the last version
    expect(names()).toEqual([]);
    users.set(USER, LATE_UID);
    await reconciler.apply(snapshot);
  });

  test("`redirect remove` is undone by the next config version, but not by a queued repair or host change", async () => {
    const rules = async (): Promise<boolean> => /ironmesh/i.test(await lab.dump());
    const remove = () => {
      reconciler.stop();
      reconciler.resume(); // compares all rules as soon as it gets the lock
      return removeGuarded(lab.guard, lab.runner);
    };
    expect((await withRedirectLock(lab.guard, remove, err)).ok).toBe(true);
    expect(await reconciler.apply(snapshot)).toEqual({ ok: true, value: undefined });
    expect([reconciler.isRemoved, await rules()]).toEqual([true, false]);
    // The plan is unchanged, but none of its rules exist.
    expect((await reconciler.apply({ ...snapshot, version: 2 })).ok).toBe(true);
    expect([reconciler.isRemoved, await rules()]).toEqual([false, true]);
  });
});
