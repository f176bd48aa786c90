// Tests watching for other programs that listen on a workload's port.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok } from "#agent/base/result.ts";
import type { Listening } from "#agent/os/host/listening.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { CHECK_EVERY_MS, PortConflictWatcher } from "./port-conflict-watcher.ts";

const [SHOP, OTHER] = [1001, 1002];
const snapshot = {
  host: { name: "b", identity: "", addresses: ["10.0.0.10", "10.0.0.20"] },
  workloads: [
    {
      selector: { is: "uid", uid: SHOP },
      ports: [{ appAddress: "10.0.0.10", appPort: 8090, protocol: "http" }],
    },
  ],
} as unknown as Snapshot;
const at = (address: string, uid: number): Listening => ({
  isUdp: false,
  address,
  port: 8090,
  uid,
  cgroup: undefined,
});

function world(known: readonly string[] | "old kernel" = []) {
  const clock = new VirtualClock();
  const host = { sockets: [] as readonly Listening[], lists: 0, killed: "" };
  const done: string[] = [];
  const note = (target: string, { host: { portConflicts: taken = [] } }: Snapshot): void =>
    void done.push(`${target} ${taken.join()}`);
  const watch = new PortConflictWatcher({
    timers: clock,
    log: SILENT_LOG,
    host: {
      owners: { uidOf: () => undefined },
      addresses: () => ["10.0.0.10", "10.0.0.20"],
      changed: () => {},
      listeningText: () => host.sockets.map(({ address, uid }) => `${address} ${uid}`).join(),
      list: async () => {
        host.lists++;
        return host.killed === "ss" ? err("killed") : ok(host.sockets);
      },
      listPortConflicts: async () =>
        host.killed === "nft" ? err("killed") : ok(known === "old kernel" ? undefined : known),
    },
    setSnapshot: (seen) => note("threads", seen),
    redirect: async (seen) => note("redirect", seen),
  });
  const after = async (sockets: readonly Listening[], seconds = 2): Promise<string[]> => {
    host.sockets = sockets;
    for (let i = 0; i < seconds; i++) {
      clock.pass(CHECK_EVERY_MS);
      for (let tick = 0; tick < 10; tick++) await Promise.resolve();
    }
    return done.splice(0);
  };
  const apply = (version = snapshot): Promise<void> => {
    watch.setVersion(version);
    return watch.apply();
  };
  return { watch, host, after, done, apply };
}

test("a program that starts later is excluded at the next poll, and stays excluded while it restarts", async () => {
  const { watch, after, done, apply } = world();
  await apply();
  expect(done.splice(0)).toEqual(["redirect "]);
  const app = at("10.0.0.10", SHOP);
  expect(await after([app])).toEqual([]);
  const taken = ["threads 10.0.0.20 8090", "redirect 10.0.0.20 8090"];
  expect(await after([app, at("10.0.0.20", OTHER)], 1)).toEqual(taken);
  expect(await after([app])).toEqual([]);
  expect(await after([])).toEqual([]);
  expect(watch.portConflicts).toEqual(["10.0.0.20 8090"]);
  expect(await after([at("*", SHOP)], 1)).toEqual(["threads ", "redirect "]);
  watch.stop();
  expect(await after([app, at("10.0.0.20", OTHER)])).toEqual([]);
});

test("data threads that have a new version are not given the previous one", async () => {
  const { watch, host, after, done, apply } = world();
  host.sockets = [at("10.0.0.10", SHOP)];
  await apply();
  const next = watch.setVersion({ ...snapshot });
  expect(await after([at("10.0.0.10", SHOP), at("10.0.0.20", OTHER)])).toEqual(["redirect "]);
  expect(next.host.portConflicts).toBeUndefined();
  await watch.apply();
  expect(done).toEqual(["threads 10.0.0.20 8090", "redirect 10.0.0.20 8090"]);
});

test("a restarted agent keeps the exclusions of its predecessor", async () => {
  const { host, done, apply } = world(["10.0.0.20 8090"]);
  host.sockets = [at("10.0.0.10", SHOP)];
  await apply();
  expect(done).toEqual(["threads 10.0.0.20 8090", "redirect 10.0.0.20 8090"]);
});

test("wildcard listeners need no owner lookup, and an old kernel gets no exclusions", async () => {
  const { host, after, apply } = world();
  host.sockets = [at("*", SHOP)];
  await apply();
  await after(host.sockets, 5);
  expect(host.lists).toBe(0);
  const old = world("old kernel");
  old.host.sockets = [at("10.0.0.10", SHOP), at("10.0.0.20", OTHER)];
  await old.apply();
  expect(old.done).toEqual(["redirect "]);
});

test.each(["nft", "ss"])("a check whose %s was killed is repeated", async (program) => {
  const { watch, host, after, apply } = world();
  host.sockets = [at("10.0.0.10", SHOP), at("10.0.0.20", OTHER)];
  host.killed = program;
  await apply();
  host.killed = "";
  await after(host.sockets);
  expect(watch.portConflicts).toEqual(["10.0.0.20 8090"]);
});
