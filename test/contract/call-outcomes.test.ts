// Sends each kind of response through an agent's counters to all six controllers. The expected
// weights come from the users' page.

import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import type { PendingStep } from "#agent/api/session/adoption.ts";
import { isError } from "#agent/api/staging/stage-report.ts";
import { classifyCall, type Weight } from "#agent/contracts/health/call-outcome.ts";
import { sumRecentCalls } from "#agent/control/admin/drain-reports.ts";
import { StageTraffic } from "#agent/control/pending/stage-traffic.ts";
import { StepTraffic } from "#agent/control/pending/step-traffic.ts";
import { EdgeSummary } from "#agent/observe/metrics/edges.ts";
import { RequestFamily, UNKNOWN_PARTY } from "#agent/observe/metrics/request-metrics.ts";
import {
  SERIES_TABLE_DEFAULTS,
  type SeriesAnnouncement,
  SeriesTable,
} from "#agent/observe/metrics/series.ts";
import { SeriesGrowth } from "#agent/observe/metrics/series-growth.ts";
import { FAILED, REFUSED } from "#agent/policy/rollout-analysis.ts";
import { COUNTER } from "#agent/policy/rollout-counters.ts";
import { CountedRequest } from "#agent/proxy/filters/router/counted-request.ts";
import { type RolloutGuard, VersionCount } from "#agent/resilience/rollout-guard.ts";
import { evidenceOfWave } from "#cli/canary/verdict.ts";
import { AppCheck } from "#registry/drain/app-check.ts";
import { replyOutcomes } from "#registry/traffic/edge-outcomes.ts";
import { EdgeRecord, FIELDS, windowBefore } from "#registry/traffic/edge-record.ts";
import { type HostTrafficDeps, hostTraffic } from "#registry/traffic/host-traffic.ts";

type Call = readonly [status: number, flags: string, grpc?: string];

const CALLS = 100;
const SERVICE = "shop.default.mesh";
const NOW_MS = 60_000;

function serve([status, flags, grpc]: Call) {
  const series: SeriesAnnouncement[] = [];
  const table = new SeriesTable(SERIES_TABLE_DEFAULTS, (one) => series.push(one));
  const tables = [{ memory: table.memory, series }];
  const workload = { name: "shop", namespace: "default" };
  const step = { workload, services: ["shop"], ports: [] } as unknown as PendingStep;
  const adoption = new StepTraffic(step, () => tables);
  const family = new RequestFamily(table, {
    reporter: "destination",
    source: UNKNOWN_PARTY,
    destination: { ...UNKNOWN_PARTY, workload: "shop", namespace: "default" },
    service: { host: SERVICE, ...workload },
    security: "none",
  });
  for (let i = 0; i < CALLS; i++) family.record(status, flags, 1, 0, 0, grpc);
  const { edges } = new EdgeSummary().take(tables);
  const records = edges.map((edge) => {
    const record = new EdgeRecord("vm1", edge);
    record.add(edge, NOW_MS - 15_000, NOW_MS - 10_000);
    return record;
  });
  return { tables, adoption, edges, records };
}

const weigh = (successes: number, harm: number): Weight =>
  harm > 0 ? "harm" : successes > 0 ? "success" : "neutral";

/** In the order of the page's columns. */
const CONTROLLERS: Record<string, (call: Call) => Weight> = {
  stage(call) {
    const traffic = new StageTraffic({
      services: [],
      clients: [],
      destinations: ["*"],
      backed: [],
    });
    traffic.add("canary", new SeriesGrowth().take(serve(call).tables), 0);
    const { active = 0, outcomes = {} } = traffic.edges[0]?.counts.canary ?? {};
    return weigh(active, Object.keys(outcomes).filter(isError).length);
  },
  rollout([status, flags, grpc = ""]) {
    const added: number[] = [];
    const guard = { add: (counter: number) => added.push(counter - COUNTER.before), wait() {} };
    const counted = new CountedRequest(new VersionCount(guard as unknown as RolloutGuard, false));
    const attempts = { wasRetried: false };
    const request = { startMs: 0, status, flags, grpc: { status: grpc }, attempts };
    counted.onUpstreamStart(request);
    counted.onEnd(request, true, 1);
    return weigh(Number(!added.includes(REFUSED)), Number(added.includes(FAILED)));
  },
  upgrade(call) {
    const deps = { edges: { records: serve(call).records }, clock: { wallMs: () => NOW_MS } };
    const request = { hosts: ["vm1"], windowSeconds: 30 };
    const rows = hostTraffic(deps as unknown as HostTrafficDeps, request);
    const { succeeded, failed } = evidenceOfWave({ windowSeconds: 30, rows });
    return weigh(succeeded, failed);
  },
  drain(call) {
    const { succeeded, faults } = sumRecentCalls(SERVICE, serve(call).edges);
    return weigh(succeeded, faults);
  },
  adopt(call) {
    const { adoption } = serve(call);
    const regressions = adoption.regressions();
    return weigh(Number(adoption.isVerified), regressions.length);
  },
  status(call) {
    const sum = new Float64Array(FIELDS);
    for (const record of serve(call).records) record.sum(sum, windowBefore(NOW_MS, 30_000, 0));
    const { succeeded, failed } = replyOutcomes(sum, "http");
    return weigh(succeeded, failed);
  },
};

const PAGE = readFileSync(`${import.meta.dir}/../../docs/reference/change-checks.md`, "utf8").split(
  "\n",
);

test.each<[string, string, Call]>([
  ["200", "succeeded", [200, "-"]],
  ["304", "succeeded", [304, "-"]],
  ["an upgraded connection that the app closes", "succeeded", [101, "UC"]],
  ["a download that its client abandons", "cancelled", [200, "DC"]],
  ["gRPC OK", "succeeded", [200, "-", "0"]],
  ["302", "redirected", [302, "-"]],
  ["404", "rejected", [404, "-"]],
  ["gRPC NOT_FOUND", "rejected", [200, "-", "5"]],
  ["a gRPC call without a route", "rejected", [200, "NR", "12"]],
  ["a gRPC call with malformed headers", "rejected", [415, "-", "13"]],
  ["401", "unauthenticated", [401, "-"]],
  ["gRPC UNAUTHENTICATED", "unauthenticated", [200, "-", "16"]],
  ["403", "denied", [403, "-"]],
  ["gRPC PERMISSION_DENIED", "denied", [200, "-", "7"]],
  ["429", "limited", [429, "RL"]],
  ["gRPC RESOURCE_EXHAUSTED", "limited", [200, "-", "8"]],
  ["a gRPC call above a rate limit", "limited", [200, "RL", "14"]],
  ["500", "failed", [500, "-"]],
  ["a truncated response", "failed", [200, "UC"]],
  ["a reset without a response", "failed", [0, "LR"]],
  ["gRPC UNIMPLEMENTED", "failed", [200, "-", "12"]],
  ["an unknown gRPC status", "failed", [200, "-", "99"]],
  ["a request that its client abandons", "unanswered", [0, "DC"]],
])("%s counts as %s for all controllers", (_name, outcome, call) => {
  const row = PAGE.find((line) => line.startsWith(`| ${outcome} |`)) ?? "";
  const documented = row.split("|").slice(3, -1);
  expect<string>(classifyCall(...call)).toBe(outcome);
  expect<string[]>(Object.values(CONTROLLERS).map((weightFor) => weightFor(call))).toEqual(
    documented.map((cell) => cell.trim()),
  );
});

test.each([
  ["-", "failing"],
  ["DC", "healthy"],
])(
  "a replacement whose responses never end, of an app with the flag %s, is %s",
  (flags, verdict) => {
    const deps = {
      edges: { records: serve([200, flags]).records },
      clock: { wallMs: () => NOW_MS },
    };
    const history = hostTraffic(deps as unknown as HostTrafficDeps, {
      hosts: [],
      windowSeconds: 30,
    });
    const recentCalls = [sumRecentCalls(SERVICE, serve([200, "DC"]).edges)];
    const app = { workload: "default/shop", isTask: false, closedPorts: [], recentCalls };
    const check = new AppCheck();
    const verdicts = [0, 5_000].map((nowMs) =>
      check.verdictOf({ host: "vm2", service: SERVICE }, app, history, nowMs),
    );
    expect<unknown>(verdicts[1]).toBe(verdict);
  },
);
