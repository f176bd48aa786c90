// Runs HTTP/1.1, HTTP/2, gRPC and TCP with checksums through real agents, under seeded faults
// (schedule.ts). FAULT_SEEDS sets the number of seeds (2 by default), and SEED the first.
// A seed repeats its schedule, but not the kernel's timing. FAULT_LOGS names a directory that
// keeps the logs of a failed seed. Each seed also runs beside hosts without agents: `-t twin`.

import { afterAll, beforeAll, expect } from "bun:test";
import { cpSync, mkdirSync, readdirSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { timed } from "#test/e2e/support/timed.ts";
import { WireCapture } from "#test/e2e/support/wire-capture.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { type CallRecord, PROTOCOLS } from "./checksums.ts";
import { FaultLab } from "./fault-lab.ts";
import { runSchedule, SURVIVABLE_FAULTS, scheduleOf } from "./schedule.ts";
import { TwinLab } from "./twin-lab.ts";

const FIRST_SEED = Number(process.env["SEED"] ?? 1);
const SEEDS = Number(process.env["FAULT_SEEDS"] ?? 2);
const FAULTS_PER_TARGET = 8;
const TWIN_FAULTS_PER_TARGET = 3;
const RECOVERY_MAX_MS = 60_000;
/** The mesh has recovered once each lane has passed this many calls in a row, over two connections. */
const PASSES_IN_A_ROW = 32;
const can = await canRun("seeded faults");
const test = testIf(can);

const lanesOf = (lab: FaultLab) => [
  ...Map.groupBy(lab.callsOf("allowed"), ({ lane }) => lane).values(),
];

/** Whether every lane's latest calls began after `sinceMs` and passed, and both instances served some. */
function isHealthy(lab: FaultLab, sinceMs: number): boolean {
  const latest = lanesOf(lab).flatMap((calls) => calls.slice(-PASSES_IN_A_ROW));
  const isGood = ({ outcome, startedMs }: CallRecord) =>
    outcome === "passed" && startedMs > sinceMs;
  const byName = latest.filter(({ lane }) => lane.endsWith("sums"));
  return (
    latest.length === PASSES_IN_A_ROW * PROTOCOLS.length * FaultLab.TARGETS.length &&
    latest.every(isGood) &&
    new Set(byName.map(({ by }) => by)).size === 2
  );
}

/** Resolves to the start of the last failed call, or to 0. */
async function untilHealthy(lab: FaultLab, what: string): Promise<number> {
  const sinceMs = Date.now();
  const poll = async () => isHealthy(lab, sinceMs) || (await sleep(1_000, false));
  await eventually(what, poll, RECOVERY_MAX_MS / 2).catch((cause: unknown) => {
    const failures = lanesOf(lab).flatMap(
      (calls) => calls.slice(-PASSES_IN_A_ROW).findLast(({ reason }) => reason) ?? [],
    );
    throw new Error([`${cause}`, ...failures.map((call) => JSON.stringify(call))].join("\n"));
  });
  return lab.callsOf("allowed").findLast(({ outcome }) => outcome !== "passed")?.startedMs ?? 0;
}

async function runSeed(lab: FaultLab, seed: number, history: string[]): Promise<void> {
  const wire = await WireCapture.start(lab.mesh.hosts);
  await lab.startClient("allowed", 250, FaultLab.TARGETS);
  await lab.startClient("guest", 1_000, FaultLab.TARGETS);
  await lab.startClient("stranger", 1_000, [ADDRESS.a, ADDRESS.b]);
  await untilHealthy(lab, "all calls pass before the first fault");
  await runSchedule(scheduleOf(seed, FAULTS_PER_TARGET), history, lab);
  const endedMs = Date.now();
  const recoveryMs = Math.max(0, (await untilHealthy(lab, "all calls pass again")) - endedMs);
  const packets = await wire.stop();

  const [calls, runs] = [lab.callsOf("allowed"), lab.runs];
  const failed = calls.filter(({ outcome }) => outcome === "failed").length;
  console.log(
    `seed ${seed}: ${calls.length} calls, ${failed} failed, the last one ${recoveryMs} ms after the faults`,
  );
  expect({
    wrongResponses: calls.filter(({ outcome }) => outcome === "wrong").slice(0, 5),
    runTwice: [...Map.groupBy(runs, (id) => id)].flatMap(([id, all]) => (all.length > 1 ? id : [])),
    deniedButRun: runs.filter((id) => !id.startsWith("secret-allowed-")).slice(0, 5),
    plaintext: [...new Set(packets.match(/secret-[a-z]+-\d+/g))].slice(0, 5),
  }).toEqual({ wrongResponses: [], runTwice: [], deniedButRun: [], plaintext: [] });
  expect(recoveryMs).toBeLessThan(RECOVERY_MAX_MS);
  // The test saw what it checks: failures, denials and traffic on the wire.
  const denials = (["guest", "stranger"] as const).map((name) => lab.callsOf(name).length);
  expect(Math.min(failed, ...denials, packets.length - 1_000_000)).toBeGreaterThan(0);
}

function keepLogs(lab: FaultLab, seed: number): void {
  const [from, to] = [lab.mesh.hosts.directory, process.env["FAULT_LOGS"]];
  if (to === undefined) return;
  mkdirSync(`${to}/${seed}`, { recursive: true });
  for (const file of readdirSync(from))
    if (/\.(log|pcap)$/.test(file)) cpSync(`${from}/${file}`, `${to}/${seed}/${file}`);
}

/** If `run` fails, prints the faults that it has added to `history`, and keeps the logs. */
async function withHistory(
  lab: FaultLab,
  seed: number,
  run: (history: string[]) => Promise<void>,
): Promise<void> {
  const history: string[] = [];
  try {
    await run(history);
  } catch (cause) {
    console.error(history.join("\n"));
    for (const host of ["a", "b"]) {
      const lines = lab.mesh.log(`agent-${host}`).split("\n");
      const troubles = lines.filter((line) =>
        /"response_code":503|"level":"(warn|error)"/.test(line),
      );
      console.error(troubles.slice(-10).join("\n"));
    }
    keepLogs(lab, seed);
    throw cause;
  }
}

const backendOf = (seed: number) => (seed % 2 === 0 ? "nft" : "iptables");
/** One of the two agents runs under Deno, except with every third seed. */
const denoHostOf = (seed: number) => ([undefined, "a", "b"] as const)[seed % 3];
const seeds = Array.from({ length: SEEDS }, (_, i) => FIRST_SEED + i);

for (const seed of seeds)
  test(`no wrong response, repeated POST, plaintext or denied call under faults, and all calls pass afterwards (SEED=${seed})`, async () => {
    const lab = await FaultLab.up(backendOf(seed), undefined, denoHostOf(seed));
    await withHistory(lab, seed, (history) => runSeed(lab, seed, history)).finally(() =>
      lab.down(),
    );
  }, 600_000);

// The seeds share the hosts, which take longer to start than a seed takes to run.
timed(can, "beside a twin without agents", () => {
  let lab: FaultLab;
  let twin: TwinLab;
  beforeAll(async () => {
    // Certificates must outlast the faults, because agents rightly refuse an expired one.
    lab = await FaultLab.up(backendOf(FIRST_SEED), 600);
    twin = await TwinLab.beside(lab.mesh);
  }, 600_000);
  afterAll(() => Promise.all([twin?.down(), lab?.down()]), 600_000);

  for (const seed of seeds)
    test(
      `the mesh keeps every connection that its twin keeps (SEED=${seed})`,
      () =>
        withHistory(lab, seed, async (history) => {
          const schedule = scheduleOf(seed, TWIN_FAULTS_PER_TARGET, SURVIVABLE_FAULTS);
          const losses = await twin.lossesThrough(() => runSchedule(schedule, history, lab, twin));
          expect(losses).toEqual({ withoutMesh: [], onlyWithMesh: [] });
        }),
      600_000,
    );
});
