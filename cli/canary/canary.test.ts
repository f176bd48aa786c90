// Tests canary upgrades: waves, verdicts and the command's flow. test/vm/canary.test.ts runs the
// command against real agents.
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { HostUpgrade, TrafficRow } from "#agent/api/messages/upgrade-report.ts";
import { NOT_CONNECTED, type UpgradeOrder } from "#agent/api/session/upgrades.ts";
import type { CommandFailure } from "#cli/base/failure.ts";
import { Refusal } from "#cli/client/server-client.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";
import { type CanaryPlan, runCanary } from "./canary.ts";
import type { CanaryDeps } from "./canary-wave.ts";
import { evidenceOfWave, findRegressions } from "./verdict.ts";
import { planWaves } from "./waves.ts";

test("each build has canaries, busy hosts go first, and no wave has both hosts of a pair", () => {
  const candidates = [
    { host: "db-1", build: "2-x", services: ["db"], calls: 900 },
    { host: "db-2", build: "2-x", services: ["db"], calls: 800 },
    { host: "idle", build: "2-x", services: [], calls: 0 },
    { host: "web", build: "2-x", services: ["web"], calls: 500 },
    { host: "arm", build: "2-a", services: [], calls: 1 },
  ];
  const counts = new Map(Object.entries({ db: 2, web: 1 }));
  const names = (canaries?: string[]): string[] =>
    planWaves(candidates, counts, { canaryPercent: 50, batchPercent: 100, canaries }).map((wave) =>
      wave.map(({ host }) => host).join(),
    );
  expect(names()).toEqual(["db-1,web,arm", "db-2,idle"]);
  expect(names(["idle"])).toEqual(["idle", "db-1,web", "db-2"]);
});

const row = (host: string | undefined, calls: number, errors: number): TrafficRow => ({
  ...(host === undefined ? {} : { host }),
  reporter: "destination",
  service: "web",
  calls,
  errors,
});
const callers = (calls: number, errors: number): TrafficRow => ({
  ...row(undefined, calls, errors),
  reporter: "source",
});
const OTHERS = undefined;

test("a 404 does not verify a wave", () => {
  const rows = [{ ...row("a", 1_000, 3), neutral: 990 }];
  expect(evidenceOfWave({ windowSeconds: 20, rows })).toEqual({ succeeded: 7, failed: 3 });
});

test.each<[string, TrafficRow[], TrafficRow[], string | undefined]>([
  ["errors on the canary", [row("a", 500, 0)], [row("a", 500, 25)], "a: inbound calls to web"],
  ["errors after a short baseline", [row("a", 20, 0)], [row("a", 1_000, 150)], "a: inbound calls"],
  [
    "only 404 on the canary",
    [row("a", 500, 0)],
    [{ ...row("a", 1_000, 0), neutral: 1_000 }],
    "a: inbound calls to web",
  ],
  [
    "a few more 404",
    [{ ...row("a", 500, 0), neutral: 200 }],
    [{ ...row("a", 1_000, 0), neutral: 450 }],
    undefined,
  ],
  ["two errors", [row("a", 50, 0)], [row("a", 50, 2)], undefined],
  ["as many errors as before", [row("a", 500, 50)], [row("a", 100, 14)], undefined],
  [
    "an app that fails on all hosts",
    [row("a", 500, 0), callers(1_000, 0)],
    [row("a", 500, 100), row(OTHERS, 500, 100), callers(1_000, 200)],
    undefined,
  ],
  ["errors that only callers see", [callers(500, 0)], [callers(500, 50)], "callers of web"],
  [
    "a canary that callers avoid",
    [row("a", 500, 0), row(OTHERS, 500, 0)],
    [row(OTHERS, 300, 0)],
    "a: receives no calls",
  ],
  ["traffic that stops everywhere", [row("a", 500, 0), row(OTHERS, 500, 0)], [], undefined],
])("the verdict on %s", (_, before, during, rise) => {
  const found = findRegressions({
    wave: [{ host: "a", services: ["web"] }],
    before: { windowSeconds: 300, rows: before },
    during: { windowSeconds: 60, rows: during },
    increasePercentMax: 1,
  });
  expect(found).toEqual(rise === undefined ? [] : [expect.stringContaining(rise)]);
});

type Behaviour =
  | "healthy"
  | "failing"
  | "idle"
  | "silent"
  | "crashing"
  | "irreversible"
  | "revoking"
  | "reconnecting"
  | "offline";

/**
 * Runs the command on hosts a, b and c, whose new build behaves as given. Returns its failure and
 * each host's state.
 */
async function upgrade(
  behaviours: Record<string, Behaviour>,
  more: Partial<CanaryPlan> = {},
  overrides: Partial<CanaryDeps["client"]> = {},
) {
  const states: Record<string, "old" | "canary" | "kept"> = { a: "old", b: "old", c: "old" };
  const triedAtMs = new Map<string, number>();
  let nowMs = 0;
  const AFTER = { try: "canary", promote: "kept", abort: "old" } as const;
  /** Faults begin 3 s after the new build starts. */
  const faultOf = (host: string): Behaviour | undefined =>
    states[host] === "canary" && nowMs > (triedAtMs.get(host) ?? 0) + 3_000
      ? behaviours[host]
      : undefined;
  const obey = (host: string, { action }: UpgradeOrder): HostUpgrade => {
    if (faultOf(host) === "silent") return { host, services: [], error: "away" };
    if (faultOf(host) === "crashing") states[host] = "old";
    if (faultOf(host) === "irreversible") {
      const report = {
        running: "2",
        installed: "2",
        canarySecondsLeft: 60,
        failure: "no old build",
      };
      return { host, services: [], report: { ...report, trouble: "sick" } };
    }
    if (action === "try") triedAtMs.set(host, nowMs);
    if (action !== "report") states[host] = AFTER[action];
    const running = states[host] === "old" ? "1" : "2";
    const canarySecondsLeft = states[host] === "canary" ? 99 : undefined;
    return { host, services: [], report: { running, installed: "2", canarySecondsLeft } };
  };
  const rowOf = (host: string): TrafficRow =>
    row(
      host,
      behaviours[host] === "idle" ? 0 : 500,
      states[host] === "canary" && behaviours[host] === "failing" ? 100 : 0,
    );
  const plan = {
    canaries: ["a"],
    canaryPercent: 10,
    batchPercent: 25,
    observeMs: 60_000,
    callsMin: 100,
    increasePercentMax: 1,
    stopsAfterCanaries: false,
    isDryRun: false,
    ...more,
  };
  const isAbsent = (host: string): boolean =>
    behaviours[host] === "offline" || (behaviours[host] === "reconnecting" && nowMs < 5_000);
  const has = (host: string): boolean => !isAbsent(host);
  const sendOrder = (host: string, order: UpgradeOrder = { action: "report" }): HostUpgrade => {
    if (faultOf(host) === "revoking") throw new Refusal({ code: "forbidden", message: "revoked" });
    return has(host) ? obey(host, order) : { host, services: [], error: NOT_CONNECTED };
  };
  const client: CanaryDeps["client"] = {
    upgrades: async () => ({ hosts: ["a", "b", "c"].map((host) => sendOrder(host)) }),
    orderUpgrades: async ({ orders }) => ({
      hosts: orders.map((o) => sendOrder(o.host, o.order)),
    }),
    hostTraffic: async ({ hosts, windowSeconds }) => ({
      windowSeconds,
      rows: hosts.filter(has).map(rowOf),
    }),
    ...overrides,
  };
  let lastLine = "";
  const failure = await runCanary(plan, {
    terminal: {
      out(line) {
        lastLine = String(line);
      },
      nowMs: () => nowMs,
      sleep: async (ms) => {
        nowMs += ms;
      },
    },
    client,
  }).then(
    () => undefined,
    (cause: CommandFailure) =>
      `${lastLine}\n${cause.message}\n${cause.hint}\nexit ${cause.exitCode}`,
  );
  return [failure, Object.values(states).join()];
}

test.each<[Record<string, Behaviour>, string | undefined, string]>([
  [{ c: "idle" }, undefined, "kept,kept,kept"],
  [{ b: "reconnecting" }, undefined, "kept,kept,kept"],
  [
    { b: "offline" },
    "2 of 3 hosts run the new build\nthe upgrade is incomplete: it skipped b",
    "kept,old,kept",
  ],
  [{ a: "failing" }, "rose from 0.0% to 20.0%", "old,old,old"],
  [{ b: "failing" }, "b: inbound calls", "kept,old,old"],
  [{ a: "failing" }, "exit 3", "old,old,old"],
  [{ a: "silent" }, "exit 1", "canary,old,old"],
  [{ a: "idle" }, "not verified", "old,old,old"],
  [{ a: "crashing" }, "crashed or was restarted", "old,old,old"],
  [{ a: "silent" }, "a did not confirm the rollback", "canary,old,old"],
  [{ a: "irreversible" }, "a cannot roll back: no old build", "canary,old,old"],
])("an upgrade with %j", async (behaviours, failure, states) => {
  expect(await upgrade(behaviours)).toEqual([failure && expect.stringContaining(failure), states]);
});

test("a wave reverts if a server stops, and none starts while a server is missing", async () => {
  let otherServers = 9;
  const stopping = async () => ({ windowSeconds: 5, rows: [], otherServers: otherServers-- });
  expect(await upgrade({}, {}, { hostTraffic: stopping })).toEqual([
    expect.stringContaining("a config server has stopped"),
    "old,old,old",
  ]);
  const refusal = new Refusal({ code: "server_missing", message: "b is missing" });
  expect(await upgrade({}, {}, { hostTraffic: () => Promise.reject(refusal) })).toEqual([
    expect.stringContaining(refusal.message),
    "old,old,old",
  ]);
});

test("an upgrade order that the server denies fails with that error", async () => {
  const refusal = new Refusal({ code: "forbidden", message: "this needs the role admin" });
  const [failure] = await upgrade({}, {}, { orderUpgrades: () => Promise.reject(refusal) });
  expect(failure?.split("\n")[1]).toBe(refusal.message);
});

test("a rollback that the server denies names each host that still runs the new build", async () => {
  expect(await upgrade({ a: "revoking" })).toEqual([
    expect.stringContaining("a did not confirm the rollback"),
    "canary,old,old",
  ]);
});

test("--dry-run exits with 1 if the upgrade would skip a host", async () => {
  const [failure] = await upgrade({ b: "offline" }, { isDryRun: true });
  expect(failure).toMatch(/would skip b.*exit 1/s);
});

test("--dry-run changes nothing, and --only-canaries stops after one wave", async () => {
  expect(await upgrade({}, { isDryRun: true })).toEqual([undefined, "old,old,old"]);
  expect(await upgrade({}, { stopsAfterCanaries: true })).toEqual([undefined, "kept,old,old"]);
});

test.each([
  ["--only-canaries", "--only-canaries needs --canary"],
  ["--canary --rollback", "--rollback cannot be used with --canary"],
  ["--canary --stage-duration 5s", "from 20s to 24h"],
  ["--canary --percent 0", "give a number from 0.01 to 100"],
])("upgrade %s is rejected", async (words, message) => {
  const { exitCode, err } = await meshctl(["upgrade", ...words.split(" ")]);
  expect([exitCode, err]).toEqual([2, expect.stringContaining(message)]);
});

test("an upgrade with one server uses the context's URL", async () => {
  const [mesh, directory] = [await ReportingMesh.start(), mkdtempSync(join(tmpdir(), "im-one-"))];
  const how = { env: { IRONMESH_CONFIG: join(directory, "contexts.json") } };
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await meshctl(
    ["auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile],
    how,
  );
  const done = await meshctl(["upgrade", "--canary", "-o", "json"], how);
  await mesh.close();
  rmSync(directory, { recursive: true });
  expect(done).toMatchObject({ exitCode: 0, err: expect.stringContaining("nothing to upgrade") });
  expect(JSON.parse(done.out)).toEqual({ phase: "promoted", waves: [] });
});
