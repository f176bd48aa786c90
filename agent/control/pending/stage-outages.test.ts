// Tests the outages that an agent finds during a staged change without failing traffic.
import { expect, test } from "bun:test";
import type { StageEdge } from "#agent/api/messages/stage-report.ts";
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { PendingStage } from "#agent/api/staging/stage-report.ts";
import type { ConnectResult } from "#agent/contracts/mesh/pending-connect.ts";
import type { LocalWorkload, ProcessSelector } from "#agent/policy/local-workload.ts";
import { type HostChecks, StageOutages } from "./stage-outages.ts";

const POOL: StageEdge = {
  reporter: "source",
  workload: "default/shop",
  caller: "shop",
  service: "db",
  unit: "replies",
  counts: { baseline: { calls: 80, intervals: 8, active: 8, lastActive: 8, outcomes: {} } },
};
const SCOPE = { services: [], clients: ["default/shop"], destinations: [], backed: [] };
interface State {
  readonly selector?: ProcessSelector;
  readonly result?: ConnectResult;
  readonly warnings?: readonly AgentWarning[];
}

async function lastingOutages(
  before: State,
  after: State,
  samples = 8,
  restarts = false,
): Promise<string[]> {
  let state = before;
  const checks: HostChecks = {
    warnings: () => state.warnings ?? [],
    probe: async (services) =>
      services.map((service) => ({ service, port: 5432, result: state.result ?? "up" })),
    runProbe: async () => undefined,
    isUnready: () => false,
    uidOf: (user) => (user === "shop" ? 1_000 : undefined),
  };
  let outages = new StageOutages(checks);
  const sample = async (stage: PendingStage["stage"], phase: PendingStage["phase"]) => {
    const { selector = { is: "uid", uid: 1_000 } } = state;
    const workload = {
      namespace: "default",
      labels: {},
      name: "shop",
      identity: "shop",
      selector,
      ports: [],
    };
    const host = { workloads: [workload as unknown as LocalWorkload], services: [] };
    return outages.sample({ id: "", stage, phase, stageMs: 0, withinMs: 0, scope: SCOPE }, host, [
      POOL,
    ]);
  };
  let found = await sample("baseline", "preparing");
  state = after;
  if (restarts) outages = new StageOutages(checks, JSON.parse(JSON.stringify(outages.baseline)));
  for (let i = 0; i < samples; i++) found = await sample("all", "watching");
  return found.flatMap(({ subject, isPersistent }) => (isPersistent ? subject : []));
}

const slice = (name: string): State => ({ selector: { is: "slice", slice: `${name}.slice` } });
const NO_CERTIFICATE: State = {
  warnings: [{ code: "gateway_certificate_missing", unavailable: "site", message: "", hint: "" }],
};

test.each<[string, State, State, string[]]>([
  ["a port that stops listening", {}, { result: "refused" }, ["db"]],
  ["a port that never listened", { result: "refused" }, { result: "refused" }, []],
  ["another uid", {}, { selector: { is: "uid", uid: 1_001 } }, ["shop"]],
  ["the same user by name", {}, { selector: { is: "user", user: "shop" } }, []],
  ["an unknown user", {}, { selector: { is: "user", user: "shpo" } }, ["shop"]],
  ["another slice", slice("shop"), slice("shops"), ["shop"]],
  ["the parent slice", slice("shop-web"), slice("shop"), []],
  ["a new warning", {}, NO_CERTIFICATE, ["site"]],
  ["an old warning", NO_CERTIFICATE, NO_CERTIFICATE, []],
])("%s", async (_, before, after, subjects) => {
  expect(await lastingOutages(before, after)).toEqual(subjects);
  expect(await lastingOutages(before, after, 8, true)).toEqual(subjects);
});

test("a failure is no outage while hosts may still differ in their versions", async () => {
  expect(await lastingOutages({}, { result: "refused" }, 3)).toEqual([]);
});
