// Tests the choice of canaries and the verdict, from the agent's counting code to the decision.
import { expect, test } from "bun:test";
import { LATENCY_BOUNDS } from "#agent/api/session/edges.ts";
import type { ChangeScope } from "#agent/api/staging/stage-report.ts";
import { STAGES } from "#agent/api/staging/staged-change.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { StageTraffic } from "#agent/control/pending/stage-traffic.ts";
import type { GrownSeries } from "#agent/observe/metrics/series-growth.ts";
import type { StageChecks } from "#registry/store/store.ts";
import { chooseHosts } from "./canaries.ts";
import type { HostReport } from "./reports.ts";
import { isBaselineOver, verdictOf } from "./verdict.ts";

const NONE: ChangeScope = { services: [], clients: [], destinations: [], backed: [] };
const ROUTE: StageChecks = {
  scope: { ...NONE, services: ["web"] },
  isTightening: false,
  hasPlugins: false,
  hasReplayedPolicy: false,
  hasOnlyPolicies: false,
  hosts: [],
  gateways: [],
  unverifiable: [],
  subjects: [
    {
      title: "route",
      scope: { ...NONE, services: ["web"] },
      needsNewConnections: true,
      handshakePorts: [],
    },
  ],
  isConfirmed: false,
  effects: [],
  comparesDestinations: true,
};
const POLICY: StageChecks = {
  ...ROUTE,
  scope: { ...NONE, destinations: ["default/v1"], backed: ["web"] },
  isTightening: true,
  hasReplayedPolicy: true,
};
/** Four clients and four destinations. */
const HOSTS = ["c1", "c2", "c3", "c4", "d1", "d2", "d3", "d4"];

interface Call {
  readonly status?: number;
  readonly flags?: string;
  readonly ms?: number;
  readonly to?: string;
  readonly count?: number;
  readonly service?: string;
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
  { status = 200, flags = "-", ms = 5, to = "v1", count = 1, service = "web", metric }: Call,
): GrownSeries[] {
  const labels = {
    reporter: host.startsWith("c") ? "source" : "destination",
    source_principal: "shop",
    source_workload_namespace: "default",
    source_workload: "shop",
    destination_service: service,
    destination_workload_namespace: "default",
    destination_workload: to,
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
function run(checks: StageChecks, model: Model, edit = (all: HostReport[]) => all): string {
  const agents = HOSTS.map((host) => ({ host, traffic: new StageTraffic(checks.scope) }));
  let chosen = chooseHosts(checks, [], []);
  for (let tick = 0; tick < 24; tick++) {
    const [stage, sample] = [Math.floor(tick / 8), tick % 8];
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
    const elapsedMs = sample === 7 ? 20_000 : 500 * (sample + 1);
    const verdict = verdictOf(
      { ...chosen, checks, phase, stageMs: 4_000 },
      edit(reports),
      elapsedMs,
    );
    if (verdict.is === "roll_back") return `${name}: ${verdict.notes}`;
    if (verdict.is === "proceed" && tick === 23) return `promoted: ${verdict.notes}`;
  }
  return "waits";
}

const predicted = (
  checks: StageChecks,
  kind: "refused" | "unroutable" | "moved" | "unknown",
  share = 1,
): StageChecks => ({
  ...checks,
  effects: [{ kind, caller: "shop", service: "web", share, to: { service: "web" } }],
});

test.each<[Call, string]>([
  [{ status: 404 }, "got 404"],
  [{ status: 0 }, "were reset"],
  [{ ms: 250 }, "were slow"],
  [{ to: "v2" }, "went to v2"],
])("a route with the effect %j is rolled back while one client has it", (harm, text) => {
  const result = run(ROUTE, ({ runs, call }) => runs && call < 5 && harm);
  expect(result).toMatch(new RegExp(`^canary: .* ${text}.*by c1\\)`));
});

test("a change is not verified if a host with traffic has lost its baseline", () => {
  const rebooted = (report: HostReport): HostReport =>
    report.host === "c1" ? { ...report, overMs: { canary: 4_000, all: 4_000 }, edges: [] } : report;
  expect(
    run(
      ROUTE,
      () => false,
      (all) => all.map(rebooted),
    ),
  ).toBe("promoted: not verified: c1 lost its baseline in a restart");
});

test("no call counts as slow without a baseline", () => {
  const traffic = new StageTraffic(ROUTE.scope);
  traffic.add("all", seriesOf("c1", { ms: 250 }), 0);
  expect(traffic.edges[0]?.counts.all?.outcomes).toEqual({ "to v1": [1, 1] });
});

test("harm that needs all hosts is found in the last stage", () => {
  expect(run(ROUTE, ({ stage, call }) => stage === 2 && call === 0 && { status: 503 })).toStartWith(
    "all:",
  );
});

test("a move is compared with its predicted share", () => {
  const moves: Model = ({ runs, call }) => runs && call < 6 && { to: "v2" };
  expect(run(predicted(ROUTE, "moved", 0.6), moves)).toStartWith("promoted: verified");
  expect(run(predicted(ROUTE, "moved", 0.1), moves)).toStartWith("canary:");
});

test.each<[string, Model, string]>([
  [
    "an outage that hosts without the change have too",
    ({ stage }) => stage > 0 && { status: 500 },
    "not verified",
  ],
  [
    "one burst of errors",
    ({ runs, sample }) => runs && sample === 0 && { status: 503 },
    "verified",
  ],
  [
    "a short stall of the machine",
    ({ stage, sample }) => stage === 2 && sample < 3 && { ms: 1_000 },
    "verified",
  ],
  [
    "an error that replaces another",
    ({ runs, call }) => call < 4 && { status: runs ? 504 : 500 },
    "not verified",
  ],
])("%s rolls back no change", (_, model, assessment) => {
  expect(run(ROUTE, model)).toStartWith(`promoted: ${assessment}`);
});

test.each([
  [8, /^all: .*20 % of 80 calls got 504/],
  [3, /^promoted: not verified: .*8 % of 80 calls got 504.*may be chance/],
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

test("random background errors roll back no change", () => {
  const random = new SeededRandom(47);
  for (let percent = 1; percent <= 30; percent++)
    expect(run(ROUTE, () => 100 * random.unit() < percent && { status: 500 })).toStartWith(
      "promoted",
    );
});

test("denials roll back a policy unless they were predicted, and a prediction excuses no other error", () => {
  const gets =
    (status: number): Model =>
    ({ host, stage, runs, call }) =>
      (host.startsWith("c") ? call < 5 * stage : runs) && { status };
  expect(run(POLICY, gets(403))).toStartWith("canary:");
  expect(run(predicted(POLICY, "refused"), gets(403))).toStartWith("promoted");
  expect(run(predicted(POLICY, "refused"), gets(429))).toStartWith("canary:");
});

test.each<[string, Model]>([
  ["a lying destination", ({ host, runs }) => host === "d1" && runs && { status: 503, count: 1e6 }],
  [
    "a lying client",
    ({ host, stage }) => host === "c1" && stage > 0 && { status: 503, count: 1e6 },
  ],
  [
    "a client that provokes denials",
    ({ host, runs }) => runs && /c1|d/.test(host) && { status: 403 },
  ],
  [
    "extra denials at all gateways",
    ({ runs, call }) => call === 0 && { status: 403, count: runs ? 20 : 0 },
  ],
])("%s cannot roll back a tightening, and the operator is warned", (_, model) => {
  expect(run({ ...POLICY, hasPlugins: true }, model)).toMatch(
    /^promoted: warning: .*no tightening/,
  );
});

test("unpredicted denials of one client host roll back a policy only if a destination reports them too", () => {
  const unknown = predicted(POLICY, "unknown");
  const reportedBy =
    (...hosts: string[]): Model =>
    ({ host, stage }) =>
      stage === 2 && hosts.includes(host) && { status: 403 };
  expect(run(unknown, reportedBy("c1", "d1"))).toStartWith("all:");
  expect(run(unknown, reportedBy("c1"))).toStartWith("promoted: warning");
  expect(run(unknown, reportedBy("d1"))).toStartWith("promoted: warning");
  expect(run({ ...unknown, isConfirmed: true }, reportedBy("c1", "d1"))).toStartWith(
    "promoted: warning",
  );
});

test("one host's forged successes hide no harm", () => {
  expect(
    run(ROUTE, ({ host, runs }) => (host === "c1" ? { count: 1e9 } : runs && { status: 503 })),
  ).toStartWith("all:");
});

test("a plug-in's errors on two canaries roll it back, although retries hide them from clients", () => {
  const fails: Model = ({ host, runs }) => host.startsWith("d") && runs && { status: 503 };
  expect(run({ ...POLICY, hasPlugins: true }, fails)).toMatch(/^canary: .*by d1, d2\)/);
});

test("one silent or rejecting host does not stop a tightening, but several do", () => {
  const rejecting = (count: number) => (all: HostReport[]) =>
    all.map((one, i) => (i < count ? { ...one, rejection: "no slots" } : one));
  const fine = () => ({});
  expect(run(POLICY, fine, (all) => all.slice(1))).toMatch(
    /^promoted: not verified: no report came from c1/,
  );
  expect(run(POLICY, fine, (all) => all.slice(4))).toBe("waits");
  expect(run(POLICY, fine, rejecting(1))).toStartWith("promoted: warning");
  expect(run(POLICY, fine, rejecting(2))).toStartWith("canary: the agent of c1 rejected");
});

test("a canary is a host with traffic, and a change without traffic is reported as not verified", () => {
  expect(
    run(ROUTE, ({ host, runs }) => (host === "c3" ? runs && { status: 503 } : { count: 0 })),
  ).toStartWith("canary:");
  expect(run(ROUTE, () => ({ count: 0 }))).toContain("not verified");
});

test("the baseline waits longer for a slow host than for a disconnected one", () => {
  const busy = { overMs: { baseline: 4_000 }, edges: [{}] } as unknown as HostReport;
  const slow = { ...busy, overMs: {}, edges: [] };
  expect(isBaselineOver([busy], 2, 3_000)).toBe(true);
  expect(isBaselineOver([busy, slow], 2, 3_000)).toBe(false);
  expect(isBaselineOver([busy, slow], 2, 20_000)).toBe(true);
  expect(isBaselineOver([slow], 2, 20_000)).toBe(false);
});

const IDLE = { count: 0 };
const REPLY = { metric: "istio_tcp_sent_bytes_total" };
const OPENED = { metric: "istio_tcp_connections_opened_total" };
const FAILED_DIAL = { metric: "istio_tcp_connections_closed_total", status: 0 };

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
    "traffic that also ends without the change",
    ({ stage }) => stage > 0 && IDLE,
    /^promoted: not verified/,
  ],
  [
    "an occasional client",
    ({ host, stage, sample }) => host === "c1" && stage + sample > 2 && IDLE,
    /^promoted: verified/,
  ],
  [
    "a pool that does not reconnect",
    () => REPLY,
    /^promoted: not verified: .*only connections from before/,
  ],
  [
    "a pool that reconnects",
    ({ call, sample }) => (call === 0 && sample === 4 ? OPENED : REPLY),
    /^promoted: verified/,
  ],
  [
    "a pool whose first dials fail",
    ({ runs, call }) => (runs && call === 0 ? FAILED_DIAL : REPLY),
    /^canary: .*calls failed/,
  ],
  [
    "an outage from before the change",
    ({ call }) => call > 4 && { status: 503 },
    /^promoted: not verified: 50 % of the calls to web fail/,
  ],
  [
    "a client that begins after the change, and fails",
    ({ host, stage }) => host === "c4" && (stage < 2 ? IDLE : { status: 401 }),
    /^promoted: not verified: .*most calls fail/,
  ],
  [
    "a few calls to a new workload",
    ({ runs, call }) => runs && call === 0 && { to: "legacy" },
    /^promoted: not verified: .*also go to legacy/,
  ],
])("evidence of success: %s", (_, model, result) => {
  expect(run(ROUTE, model)).toMatch(result);
});

test("one host's outage rolls back a tightening only if no other host enforces it", () => {
  const outages = [
    { cause: "port" as const, subject: "web", text: "no certificate", isPersistent: true },
  ];
  const reported = (all: HostReport[]) =>
    all.map((report) => (report.host === "d1" ? { ...report, outages } : report));
  const resultOf = (checks: StageChecks) => run(checks, () => ({}), reported);
  expect(resultOf(ROUTE)).toStartWith("all: no certificate");
  expect(resultOf(predicted(ROUTE, "unroutable"))).toStartWith("promoted");
  expect(resultOf(predicted(ROUTE, "refused"))).toStartWith("all:");
  expect(resultOf({ ...POLICY, hasOnlyPolicies: true })).toStartWith("promoted: verified");
  expect(resultOf(POLICY)).toStartWith("promoted: warning");
  expect(resultOf({ ...POLICY, soleEnforcer: "d1" })).toStartWith("canary: no certificate");
});

test("a scanner's 404s at a gateway roll back nothing, unless they replace successes", () => {
  const gateway = { ...ROUTE, gateways: ["default/shop"] };
  expect(
    run(gateway, ({ runs, call }) => call === 0 && { status: 404, count: runs ? 20 : 0 }),
  ).toStartWith("promoted: verified");
  expect(run(gateway, ({ runs, call }) => runs && call < 5 && { status: 404 })).toStartWith(
    "canary:",
  );
});

test.each([
  [10, false, "not verified: the traffic exceeds"],
  [30, false, "verified"],
  [30, true, "not verified: the traffic exceeds"],
])(
  "four hosts with 20 calls a second each, and a limit of %d (mesh-wide: %p)",
  (perSecond, isMeshWide, text) => {
    const subjects = ROUTE.subjects.map((subject) => ({
      ...subject,
      limits: [{ perSecond, isMeshWide }],
    }));
    expect(run({ ...ROUTE, subjects }, () => ({}))).toStartWith(`promoted: ${text}`);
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
    const own = (status: number): Call => ({ service: "unknown", to: "unknown", status });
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
  const checks = predicted(ROUTE, "unroutable", 0.4);
  expect(run(checks, aborts)).toMatch(
    /^promoted: warning: .*web: 160 calls failed, as predicted\W+\d+ other calls succeeded$/,
  );
  expect(run(checks, () => false)).not.toContain("warning");
});
