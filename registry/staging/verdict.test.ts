// Tests the choice of canaries and the verdict, from the agent's counting code to the decision.
import { expect, test } from "bun:test";
import type { ChangedSettings } from "#agent/api/operator/prediction.ts";
import { LATENCY_BOUNDS } from "#agent/api/session/edges.ts";
import type { ChangeScope } from "#agent/api/staging/stage-report.ts";
import { STAGES } from "#agent/api/staging/staged-change.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { StageTraffic } from "#agent/control/pending/stage-traffic.ts";
import type { GrownSeries } from "#agent/observe/metrics/series-growth.ts";
import type { StageChecks } from "#registry/store/store.ts";
import { expectPlainWords } from "#test/support/replay/plain-words.ts";
import { chooseHosts } from "./canaries.ts";
import type { HostReport } from "./reports.ts";
import { isBaselineOver, probeVerdict, verdictOf } from "./verdict.ts";

const NONE: ChangeScope = { services: [], clients: [], destinations: [], backed: [] };
const TIMEOUT: ChangedSettings = {
  title: "timeout of route web",
  evidence: "calls",
  edges: [{ reporter: "source", service: "web", share: 1 }],
  idleMs: 0,
};
const ROUTE: StageChecks = {
  scope: { ...NONE, services: ["web"] },
  hasOnlyPolicies: false,
  hosts: [],
  gateways: [],
  changed: [TIMEOUT],
  needsEvidence: true,
  isConfirmed: false,
  effects: [],
};
const POLICY: StageChecks = {
  ...ROUTE,
  scope: { ...NONE, destinations: ["default/v1"], backed: ["web"] },
  changed: [{ ...TIMEOUT, edges: [{ reporter: "destination", caller: "shop", share: 1 }] }],
};
const PROMOTED = /^promoted: \d+ calls succeeded/;
/** Four clients and four destinations. */
const HOSTS = ["c1", "c2", "c3", "c4", "d1", "d2", "d3", "d4"];

interface Call {
  readonly status?: number;
  readonly flags?: string;
  readonly ms?: number;
  readonly count?: number;
  readonly service?: string;
  readonly workload?: string;
  /** Replaces the request with a count of this metric. */
  readonly metric?: string;
}
/** `stage` counts from 0, the baseline. Each has 8 samples of 10 calls. */
type Model = (at: {
  host: string;
  stage: number;
  sample: number;
  call: number;
  runs: boolean;
}) => Call | false;

function seriesOf(
  host: string,
  { status = 200, flags = "-", ms = 5, count = 1, service = "web", workload = "v1", metric }: Call,
): GrownSeries[] {
  const labels = {
    reporter: host.startsWith("c") ? "source" : "destination",
    source_principal: "shop",
    source_workload_namespace: "default",
    source_workload: "shop",
    destination_service: service,
    destination_workload_namespace: "default",
    destination_workload: workload,
    response_code: `${status}`,
    response_flags: flags,
  };
  if (metric) {
    const tcp = { ...labels, response_flags: status === 200 ? "-" : "UF" };
    return [{ name: metric, labels: tcp, cells: [count] }] as unknown as GrownSeries[];
  }
  const cells = [...LATENCY_BOUNDS.map((bound) => (bound === ms ? count : 0)), 0, 0];
  return [
    { name: "istio_requests_total", labels, cells: [count] },
    { name: "istio_request_duration_milliseconds", labels, cells },
  ] as unknown as GrownSeries[];
}

/** Runs the stages, and evaluates each sample. Returns the stage of the rollback or `promoted`, and the notes. */
function run(
  checks: StageChecks,
  model: Model,
  edit = (all: HostReport[]) => all,
  ticks = 24,
): string {
  const agents = HOSTS.map((host) => ({ host, traffic: new StageTraffic(checks.scope) }));
  let chosen = chooseHosts(checks, [], []);
  for (let tick = 0; tick < ticks; tick++) {
    const stage = Math.min(2, Math.floor(tick / 8));
    const sample = tick - 8 * stage;
    const name = STAGES[stage] ?? "all";
    const overMs = { baseline: 4_000, canary: 4_000, [name]: 500 * (sample + 1) };
    const reports = agents.map(({ host, traffic }): HostReport => {
      const runs = stage === 2 || (stage === 1 && chosen.canaries.includes(host));
      const calls = Array.from(
        { length: 10 },
        (_, call) => model({ host, stage, sample, call, runs }) || {},
      );
      // As in an agent, equal calls share their series.
      const series = [...Map.groupBy(calls, (one) => JSON.stringify(one)).values()].flatMap(
        (same: Call[]) =>
          seriesOf(host, { ...same[0], count: same.length * (same[0]?.count ?? 1) }),
      );
      traffic.add(name, series, 0);
      return { type: "stage", id: "", host, overMs, edges: traffic.edges };
    });
    if (stage === 0) {
      chosen = chooseHosts(checks, reports, HOSTS);
      continue;
    }
    const phase = stage === 1 ? "applying" : "watching";
    // All waits end at the last sample, so the last evaluation runs only once, as on a server.
    const elapsedMs = [15, ticks - 1].includes(tick) ? 20_000 : 500 * (sample + 1);
    const verdict = verdictOf(
      { ...chosen, checks, phase, stageMs: 4_000 },
      edit(reports),
      elapsedMs,
    );
    expectPlainWords(JSON.stringify(verdict));
    if (verdict.is === "roll_back") return `${name}: ${verdict.notes}`;
    if (verdict.is === "proceed" && tick === ticks - 1)
      return [`promoted: ${verdict.notes}`, ...(verdict.ignored ?? [])].join("; ignored: ");
  }
  return "waits";
}

const IDLE = { count: 0 };
const REPLY = { metric: "istio_tcp_sent_bytes_total" };
const OPENED = { metric: "istio_tcp_connections_opened_total" };
const FAILED_DIAL = { metric: "istio_tcp_connections_closed_total", status: 0 };

const predicted = (checks: StageChecks, kind: "refused" | "unroutable"): StageChecks => ({
  ...checks,
  effects: [{ kind, caller: "shop", service: "web", to: { service: "web" } }],
});

test.each<[Call, string]>([
  [{ status: 404 }, "got 404"],
  [{ status: 0 }, "were reset"],
  [{ ms: 250 }, "were slow"],
])("a route with the effect %j is rolled back while one client has it", (harm, text) => {
  const result = run(ROUTE, ({ runs, call }) => runs && call < 5 && harm);
  expect(result).toMatch(new RegExp(`^canary: .* ${text}.*by c1\\)`));
});

test("a change is not stored if a host with traffic has lost its baseline", () => {
  const rebooted = (report: HostReport): HostReport =>
    report.host === "c1" ? { ...report, overMs: { canary: 4_000, all: 4_000 }, edges: [] } : report;
  expect(
    run(
      ROUTE,
      () => false,
      (all) => all.map(rebooted),
    ),
  ).toBe("all: not verified: c1 lost its baseline in a restart");
});

test("no call counts as slow without a baseline", () => {
  const traffic = new StageTraffic(ROUTE.scope);
  traffic.add("all", seriesOf("c1", { ms: 250 }), 0);
  expect(traffic.edges[0]?.counts.all?.outcomes).toEqual({});
});

test("harm that needs all hosts is found in the last stage", () => {
  expect(run(ROUTE, ({ stage, call }) => stage === 2 && call === 0 && { status: 503 })).toStartWith(
    "all:",
  );
});

test.each<[string, Model]>([
  ["one burst of errors", ({ runs, sample }) => runs && sample === 0 && { status: 503 }],
  [
    "a short stall of the machine",
    ({ stage, sample }) => stage === 2 && sample < 3 && { ms: 1_000 },
  ],
  ["an outage from before the change", ({ call }) => call > 4 && { status: 503 }],
  ["an error that replaces another", ({ runs, call }) => call < 4 && { status: runs ? 504 : 500 }],
  [
    "an occasional client",
    ({ host, stage, sample }) => host === "c1" && stage + sample > 2 && IDLE,
  ],
  ["a pool that reconnects", ({ call, sample }) => (call === 0 && sample === 4 ? OPENED : REPLY)],
])("%s rolls back no change", (_, model) => {
  expect(run(ROUTE, model)).toMatch(PROMOTED);
});

test.each<[string, Model]>([
  ["may be one burst", ({ runs, sample }) => runs && sample < 2 && { ms: 1_000 }],
  ["replaces another error", ({ runs, call }) => call < 4 && { status: runs ? 504 : 500 }],
  ["also without the change", ({ stage, call }) => stage > 0 && call < 5 && { ms: 1_000 }],
  [
    "may be chance",
    ({ host, runs, sample, call }) =>
      host === "c1" && runs && sample + call === 0 && { status: 503 },
  ],
])("a promotion names the rule %p for the rise that it ignores", (rule, model) => {
  expect(run(ROUTE, model)).toMatch(new RegExp(`^promoted: .*ignored: shop -> web .*: ${rule}`));
});

test.each([
  [8, /^all: .*20 % of 80 calls got 504/],
  [3, /^all: possible harm: .*8 % of 80 calls got 504.*may be chance/],
])(
  "with 10 calls a second, %d errors in each stage are not reported as harmless",
  (errors, result) => {
    const model: Model = ({ host, runs, call, sample }) =>
      host !== "c1" || call >= 5
        ? { count: 0 }
        : runs && call === 0 && sample < errors && { status: 504 };
    expect(run(ROUTE, model)).toMatch(result);
  },
);

test("random background errors are no harm, and rarely count as missing evidence", () => {
  const random = new SeededRandom(47);
  const results = Array.from({ length: 30 }, (_, percent) =>
    run(ROUTE, () => 100 * random.unit() < 1 + percent && { status: 500 }),
  );
  const others = results.filter((result) => !PROMOTED.test(result));
  for (const result of others) expect(result).toContain("may be chance");
  expect(others.length).toBeLessThanOrEqual(2);
});

test("denials roll back a policy unless they were predicted, and a prediction excuses no other error", () => {
  const gets =
    (status: number): Model =>
    ({ host, stage, runs, call }) =>
      (host.startsWith("c") ? call < 5 * stage : runs) && { status };
  expect(run(POLICY, gets(403))).toStartWith("canary:");
  expect(run({ ...predicted(POLICY, "refused"), changed: [] }, gets(403))).toStartWith("promoted");
  expect(run(predicted(POLICY, "refused"), gets(429))).toStartWith("canary:");
});

test("one host's forged successes hide no harm", () => {
  expect(
    run(ROUTE, ({ host, runs }) => (host === "c1" ? { count: 1e9 } : runs && { status: 503 })),
  ).toStartWith("all:");
});

test("a plug-in's errors roll it back, although retries hide them from clients", () => {
  const fails: Model = ({ host, runs }) => host.startsWith("d") && runs && { status: 503 };
  expect(run(POLICY, fails)).toMatch(/^canary: .*by d1\)/);
});

test("a rejecting host rolls a change back, and a silent one is missing evidence", () => {
  const fine = () => ({});
  const rejects = (report: HostReport) => ({ ...report, rejection: "no slots" });
  expect(run(POLICY, fine, (all) => all.slice(1))).toBe(
    "all: not verified: no report came from c1",
  );
  expect(run(POLICY, fine, (all) => all.slice(4))).toBe("waits");
  expect(run(POLICY, fine, (all) => all.map(rejects))).toStartWith("canary: the agent of c1 rej");
});

test("a confirmation replaces missing evidence, but excuses no harm", () => {
  const confirmed = { ...ROUTE, needsEvidence: false };
  expect(run(confirmed, () => IDLE)).toStartWith("promoted: not verified: timeout");
  expect(run(confirmed, ({ runs }) => runs && { status: 503 })).toStartWith("canary:");
});

test.each<[number, Model, RegExp]>([
  [0.05, () => false, PROMOTED],
  [0.001, () => false, /^all: not verified: .*too rare for the stages/],
  // One error in each stage and host is within the tolerance for harm.
  [
    0.02,
    ({ runs, sample, call }) => runs && sample === 0 && call === 0 && { status: 404 },
    /^all: possible harm: .*5 more calls failed than before, and about 8 had the change/,
  ],
])("other calls of an edge do not verify a path with the share %d", (share, model, result) => {
  const edges = TIMEOUT.edges.map((edge) => ({ ...edge, share }));
  expect(run({ ...ROUTE, changed: [{ ...TIMEOUT, edges }] }, model)).toMatch(result);
});

test("calls to another service are no evidence", () => {
  const edges = TIMEOUT.edges.map((edge) => ({ ...edge, service: "legacy" }));
  expect(run({ ...ROUTE, changed: [{ ...TIMEOUT, edges }] }, () => false)).toBe(
    "all: not verified: timeout of route web: no such call succeeded during the stages",
  );
});

test.each<[Record<string, string | undefined>, string, string?]>([
  [
    { d1: undefined, d2: "status 503" },
    "proceed: the new probe passed on d1",
    "default/v1/primary",
  ],
  [{ d2: "status 404" }, "roll_back: the new probe fails on d2: status 404", "default/v1/primary"],
  [{ d1: undefined }, "proceed: the new probe passed on d1"],
  [{ d1: undefined, d2: "status 404" }, "roll_back: the new probe fails on d2: status 404"],
  [{}, "roll_back: not verified: probe: it passed on no host"],
  [{ d1: undefined, c1: "forged" }, "proceed: the new probe passed on d1"],
  [{ c1: undefined }, "roll_back: not verified: probe: it passed on no host"],
])("a new probe with the results %j", (...[failures, text, name = "default/v1"]) => {
  const probe = { name, spec: {}, hosts: ["d1", "d2"] };
  const changed = [{ ...TIMEOUT, title: "probe", evidence: "probe" as const, probe }];
  const reports = Object.entries(failures).map(
    ([host, failure]): HostReport => ({
      ...{ type: "stage", id: "", overMs: {}, edges: [] },
      host,
      probes: [{ name, failure }],
    }),
  );
  const { is, notes } = probeVerdict({ ...ROUTE, changed }, reports);
  expect(`${is}: ${notes}`).toBe(text);
});

test("a canary is a host with traffic, and a change without traffic is not stored", () => {
  expect(
    run(ROUTE, ({ host, runs }) => (host === "c3" ? runs && { status: 503 } : { count: 0 })),
  ).toStartWith("canary:");
  expect(run(ROUTE, () => ({ count: 0 }))).toStartWith("all: not verified");
});

test("the baseline waits longer for a slow host than for a disconnected one", () => {
  const busy = { overMs: { baseline: 4_000 }, edges: [{}] } as unknown as HostReport;
  const slow = { ...busy, overMs: {}, edges: [] };
  expect(isBaselineOver([busy], 2, 3_000)).toBe(true);
  expect(isBaselineOver([busy, slow], 2, 3_000)).toBe(false);
  expect(isBaselineOver([busy, slow], 2, 20_000)).toBe(true);
  expect(isBaselineOver([slow], 2, 20_000)).toBe(false);
});

test.each<[string, Model, RegExp]>([
  [
    "requests that vanish with the change",
    ({ runs }) => runs && IDLE,
    /^all: .*no success for 6 s/,
  ],
  [
    "replies that vanish with the change",
    ({ runs }) => (runs ? IDLE : REPLY),
    /^all: .*no success/,
  ],
  [
    "an outage that hosts without the change have too",
    ({ stage }) => stage > 0 && { status: 500 },
    /^all: possible harm/,
  ],
  [
    "traffic that also ends without the change",
    ({ stage }) => stage > 0 && IDLE,
    /^all: not verified/,
  ],
  [
    "a pool that does not reconnect",
    () => REPLY,
    /^all: not verified: .*only connections from before/,
  ],
  [
    "a pool whose first dials fail",
    ({ runs, call }) => (runs && call === 0 ? FAILED_DIAL : REPLY),
    /^canary: .*calls failed/,
  ],
  [
    "a client that begins after the change, and fails",
    ({ host, stage }) => host === "c4" && (stage < 2 ? IDLE : { status: 401 }),
    /^all: possible harm: .*most calls fail/,
  ],
])("evidence of success: %s", (_, model, result) => {
  expect(run(ROUTE, model)).toMatch(result);
});

test.each([
  ["sends datagrams", "ironmesh_udp_received_bytes_total", /^all: .*no success for 6 s/],
  ["has stopped", "unrelated_total", /^all: not verified/],
])("replies end late in a stage, and the client %s", (_, metric, result) => {
  const replies = { metric: "ironmesh_udp_sent_bytes_total" };
  const isLate: Model = ({ host, stage, sample }) =>
    host === "c1" ? (8 * stage + sample < 13 ? replies : { metric }) : IDLE;
  expect(run(ROUTE, isLate, undefined, 32)).toMatch(result);
});

test("an outage rolls back a change, unless it was predicted or the change cannot cause it", () => {
  const outages = [
    { cause: "port" as const, subject: "web", text: "no certificate", isPersistent: true },
  ];
  const reported = (all: HostReport[]) =>
    all.map((report) => (report.host === "d1" ? { ...report, outages } : report));
  const resultOf = (checks: StageChecks) => run(checks, () => ({}), reported);
  expect(resultOf(ROUTE)).toStartWith("all: no certificate");
  expect(resultOf(predicted(ROUTE, "unroutable"))).toStartWith("promoted");
  expect(resultOf(predicted(ROUTE, "refused"))).toStartWith("all:");
  expect(resultOf({ ...POLICY, hasOnlyPolicies: true })).toMatch(PROMOTED);
});

test("a scanner's 404s at a gateway are no harm, unless they replace successes", () => {
  const gateway = { ...ROUTE, gateways: ["default/shop"] };
  const scans =
    (count: number): Model =>
    ({ runs, call }) =>
      call === 0 && { status: 404, count: runs ? count : 0 };
  expect(run(gateway, scans(5))).toMatch(/^promoted: .*got 404: may be a scanner/);
  // So many errors could also be those of all changed calls.
  expect(run(gateway, scans(20))).toStartWith("all: possible harm");
  expect(run(gateway, ({ runs, call }) => runs && call < 5 && { status: 404 })).toStartWith(
    "canary:",
  );
});

test.each([
  [10, false, /^all: not verified: .*the traffic exceeds/],
  [30, false, PROMOTED],
  [30, true, /^all: not verified: .*the traffic exceeds/],
])(
  "four hosts with 20 calls a second each, and a limit of %d (mesh-wide: %p)",
  (perSecond, isMeshWide, text) => {
    const changed = [{ ...TIMEOUT, limit: { perSecond, isMeshWide } }];
    expect(run({ ...ROUTE, changed }, () => ({}))).toMatch(text);
  },
);

test.each([
  [301, 500],
  [404, 404],
])(
  "a gateway's usual %d responses do not hide that one of its routes now gets %d",
  (usual, broken) => {
    const gateway = {
      ...ROUTE,
      scope: { ...NONE, clients: ["default/shop"] },
      gateways: ["default/shop"],
    };
    const own = (status: number): Call => ({ service: "unknown", status });
    const model: Model = ({ runs, call }) =>
      call === 0 ? own(usual) : runs && call < 4 && own(broken);
    expect(run({ ...gateway, scope: ROUTE.scope }, model)).toContain(`got ${broken}`);
    expect(run(gateway, model)).toMatch(new RegExp(`^(canary|all): .*got ${broken}`));
  },
);

test("truncated responses roll a change back, unless their clients left", () => {
  const withFlags = (flags: string) => run(ROUTE, ({ runs }) => runs && { flags });
  expect(withFlags("UC")).toStartWith("canary");
  expect(withFlags("DC")).toStartWith("promoted");
});

test("a promotion states the failures that the operator has confirmed", () => {
  const aborts: Model = ({ host, runs, call }) =>
    runs && host.startsWith("c") && call < 4 && { status: 500 };
  const checks = predicted(ROUTE, "unroutable");
  expect(run(checks, aborts)).toMatch(
    /^promoted: warning: .*web: 160 calls failed, as predicted\W+\d+ calls succeeded with the change$/,
  );
  expect(run(checks, () => false)).not.toContain("warning");
});

const WITH_CALLER: StageChecks = { ...ROUTE, scope: { ...ROUTE.scope, callers: ["default/app"] } };
/** The destination hosts run the app that calls the changed service. */
const ofCaller =
  (model: Model): Model =>
  (at) =>
    at.host.startsWith("d") && { service: "app", workload: "app", ...model(at) };

test.each([true, false])(
  "errors that only a caller's clients get roll back a change, with needsEvidence %p",
  (needsEvidence) => {
    const model = ofCaller(({ stage, call }) => stage === 2 && call < 3 && { status: 500 });
    expect(run(ROUTE, model)).toMatch(PROMOTED);
    expect(run({ ...WITH_CALLER, needsEvidence }, model)).toMatch(/^all: shop -> app: .* got 500/);
  },
);

test("a caller's usual errors are no harm, and its successes are no evidence", () => {
  const usual = ofCaller(({ call }) => call === 0 && { status: 500 });
  expect(run(WITH_CALLER, usual)).toBe(run(ROUTE, usual));
  const onlyCaller: Model = (at) => usual(at) || IDLE;
  expect(run(WITH_CALLER, onlyCaller)).toStartWith("all: not verified");
});

test("a confirmation does not accept the failure of the few calls that had the change", () => {
  const rare = {
    ...TIMEOUT,
    edges: [{ reporter: "source", service: "web", share: 0.001 }],
  } as const;
  const model: Model = ({ host, stage, sample, call }) =>
    host === "c1" && stage === 2 && sample > 5 && call === 0 && { status: 504 };
  expect(run({ ...ROUTE, changed: [rare], needsEvidence: false }, model)).toStartWith(
    "all: possible harm: timeout of route web: 2 more calls failed",
  );
});

test("the last stage lasts until a new probe of a role has moved the traffic", () => {
  const spec = { tcpSocket: { port: 1 }, periodSeconds: 3, failureThreshold: 2 };
  const probe = { name: "default/db/db-primary", spec, hosts: [] };
  const checks: StageChecks = { ...ROUTE, changed: [{ ...TIMEOUT, evidence: "probe", probe }] };
  const staged = { phase: "watching", checks, canaries: [], awaited: [], stageMs: 4_000 } as const;
  const verdicts = [9_000, 10_000].map((elapsedMs) => verdictOf(staged, [], elapsedMs).is);
  expect(verdicts).toEqual(["wait", "proceed"]);
});

test.each([
  [
    { connectionsMax: 11 },
    { connections: 10 },
    /^promoted: .*test connection succeeded from c1,only the present load/,
  ],
  [
    { connectionsMax: 10 },
    { connections: 10 },
    /^all: possible harm: .*c1 has 10 open connections/,
  ],
  [{ connectTimeoutMs: 1_000 }, { tookMs: 2 }, /^promoted/],
  [
    { connectTimeoutMs: 1_000 },
    { tookMs: 300 },
    /^all: not verified: .*only connections from before/,
  ],
  [{ connectTimeoutMs: 10 }, { tookMs: 1 }, /^all: not verified/],
  [{ connectionsMax: 10 }, { service: "other" }, /^all: not verified/],
])("a pool with the bounds %j and the test connection %j", (bounds, result, expected) => {
  const changed = [{ ...TIMEOUT, bounds, poolHosts: ["c1"] }];
  const pools = [{ service: "web", tookMs: 1, connections: 1, ...result }];
  const withTests = (all: HostReport[]) => all.map((report) => ({ ...report, pools }));
  expect(run({ ...ROUTE, changed }, () => REPLY, withTests)).toMatch(expected);
});
