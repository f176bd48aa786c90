// Tests how the source runner writes a discovery source's services and tasks to the store, also
// during outages.
import { expect, test } from "bun:test";
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok } from "#agent/base/result.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { COMPARE_EVERY_MS, DISTRUST_EMPTY_MS, SourceRunner, UNSELECTED_GAP_MS } from "./runner.ts";
import type { Part, Sink } from "./source.ts";

const web = (address: string, name = "web"): DiscoveredService => ({
  name,
  protocol: "",
  endpoints: [{ address, port: 80, weight: 1, labels: {} }],
});

function world() {
  const clock = new VirtualClock();
  const store = new SqliteStore({ path: ":memory:", epoch: 1 });
  const outage = { isOn: false };
  /** The names of services that the mesh rejects. */
  const invalid = new Set<string>();
  const follow = (name: string) => {
    let sink: Sink | undefined;
    const runner = new SourceRunner(
      {
        name,
        type: "mesos",
        hidesSilently: true,
        run: (given) => {
          sink = given;
          return new Promise(() => undefined);
        },
      },
      {
        clock,
        timers: clock,
        random: new SeededRandom(1),
        log: SILENT_LOG,
        state: () => store.state(),
        async discover(user, compute) {
          if (outage.isOn) throw new Error("the store is away");
          const state = await store.state();
          const change = compute(state);
          if (change === undefined || Object.values(change).flat().length === 0)
            return ok(undefined);
          if (change.putDiscovered.some(({ name }) => invalid.has(name))) {
            const problem = { path: "", reason: "it breaks a route", severity: "error" } as const;
            return err({ code: "invalid_resource", problems: [problem] });
          }
          const rest = { put: [], remove: [], putHosts: [], removeHosts: [], putAllocations: [] };
          return ok(
            await store.commit({
              ...rest,
              ...change,
              user,
              actions: [],
              atMs: 0,
              expectVersion: state.version,
            }),
          );
        },
      },
    );
    runner.start();
    const report = (part: Partial<Part>) =>
      sink?.changed(() => ({ services: [], tasks: [], notes: [], ...part }));
    return { runner, report, fail: () => sink?.unavailable(new Error("no route")) };
  };
  const pass = async (ms: number): Promise<void> => {
    clock.pass(ms);
    await new Promise(setImmediate);
  };
  const stored = async () =>
    (await store.state()).discovered.map(
      (one) => `${one.source} ${one.name} ${one.endpoints.map((e) => e.address)}`,
    );
  return { follow, pass, stored, store, outage, invalid };
}

test("a source changes only its own part, and the first source keeps a name until it drops it", async () => {
  const { follow, pass, stored } = world();
  const [first, second] = [follow("k8s-prod"), follow("k8s")];
  first.report({ services: [web("10.0.0.1")] });
  await pass(0);
  second.report({ services: [web("10.6.6.6"), web("10.0.0.2", "db")] });
  await pass(0);
  expect(await stored()).toEqual(["k8s-prod web 10.0.0.1", "k8s db 10.0.0.2"]);
  expect(second.runner.status.notes).toEqual([
    "service default/web is left out: source k8s-prod already has a service of that name",
  ]);
  first.report({});
  await pass(1_000);
  await pass(COMPARE_EVERY_MS);
  expect(await stored()).toEqual(["k8s db 10.0.0.2", "k8s web 10.6.6.6"]);
});

test("invalid names and addresses that other hosts cannot dial are omitted, with a note", async () => {
  const { follow, pass, stored } = world();
  const { report, runner } = follow("a");
  report({
    services: [
      web("127.0.0.1"),
      web("169.254.169.254", "db"),
      web("10.0.0.1", "A.b"),
      web("10.0.0.1", "localhost"),
    ],
  });
  await pass(0);
  expect(await stored()).toEqual(["a db ", "a web "]);
  expect(runner.status.notes).toHaveLength(4);
});

test("an outage changes nothing, and an empty response after it is trusted only after ten minutes", async () => {
  const { follow, pass, stored } = world();
  const { report, fail, runner } = follow("a");
  report({ services: [web("10.0.0.1")] });
  await pass(0);
  fail();
  await pass(10 * DISTRUST_EMPTY_MS);
  expect(runner.status).toMatchObject({ state: "unreachable", problem: "no route" });
  report({});
  await pass(DISTRUST_EMPTY_MS - 1);
  expect(await stored()).toEqual(["a web 10.0.0.1"]);
  expect(runner.status.notes[0]).toContain("check the permissions");
  await pass(COMPARE_EVERY_MS);
  expect(await stored()).toEqual([]);
});

test("a burst of changes makes one version, and a failed write is retried", async () => {
  const { follow, pass, stored, store, outage } = world();
  const { report, runner } = follow("a");
  outage.isOn = true;
  for (let i = 1; i <= 100; i++) report({ services: [web(`10.0.0.${i}`)] });
  await pass(0);
  expect(runner.status).toMatchObject({ state: "unreachable", problem: "the store is away" });
  outage.isOn = false;
  await pass(1_000);
  expect([await stored(), (await store.position()).version]).toEqual([["a web 10.0.0.100"], 1]);
  expect(runner.status.state).toBe("synced");
});

test("tasks that no TaskWorkload selects make a version every ten seconds at most", async () => {
  const { follow, pass, store } = world();
  const { report } = follow("a");
  const task = {
    node: "n",
    address: "10.0.0.1",
    facts: {},
    labels: {},
    isReady: true,
    ports: [],
    cgroups: [],
  };
  for (let second = 0; second < 5; second++) {
    report({ tasks: [{ ...task, id: `${second}` }] });
    await pass(1_000);
  }
  expect(await store.state()).toMatchObject({ version: 1, tasks: [{ id: "0" }] });
  await pass(UNSELECTED_GAP_MS);
  expect(await store.state()).toMatchObject({ version: 2, tasks: [{ id: "4" }] });
});

test("a service that the mesh rejects blocks no other service, is named, and is tried again", async () => {
  const { follow, pass, stored, invalid } = world();
  const { runner, report } = follow("nomad");
  invalid.add("c");
  report({ services: [..."abcde"].map((name) => web("10.0.0.1", name)) });
  await pass(0);
  expect(await stored()).toEqual([..."abde"].map((name) => `nomad ${name} 10.0.0.1`));
  expect(runner.status).toMatchObject({
    state: "synced",
    notes: ["service default/c is not updated: it breaks a route"],
  });
  invalid.clear();
  await pass(COMPARE_EVERY_MS);
  expect([(await stored()).length, runner.status.notes]).toEqual([5, []]);
});
