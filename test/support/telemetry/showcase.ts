// Meshes for the browser tests and the documentation's pictures: a shop of 5 services, companies of 200 and 300, a slow canary and a locked database.
// The server is real; the traffic is made up and reported over real sessions.

import type { DecisionRecord } from "#agent/api/messages/decision.ts";
import type { EdgeSample } from "#agent/api/messages/edge-report.ts";
import type { FailedCall } from "#agent/api/messages/failed-call.ts";
import { hostTag } from "#agent/api/session/decisions.ts";
import { EDGE_REPORT_INTERVAL_MS, INGRESS_CLIENTS, UNKNOWN } from "#agent/api/session/edges.ts";
import { edgeKeyOf, type RecordingQuery } from "#agent/api/session/recordings.ts";
import {
  bucketOf,
  ReportingMesh,
  rowSample,
  sample,
  TRUST_DOMAIN,
} from "#test/support/server/reporting-mesh.ts";

const MINUTE_MS = 60_000;
const TEAMS = "web accounts search catalog cart orders payments shipping billing mail media data";
const PARTS = `api auth cache config cron db edge events export feed files import index jobs ledger locks
  notify queue quota report rules store sync tokens worker`;

interface Call {
  /** NAMESPACE/NAME. The namespace is also the name of the host. */
  readonly from: string;
  readonly to: string;
  readonly perSecond: number;
  readonly trouble?: "failing" | "refused" | "plaintext" | "idle";
}

export interface Showcase {
  readonly mesh: ReportingMesh;
  close(): Promise<void>;
}

/** The outage of the `failing` edges began this many minutes ago, after a change. */
const OUTAGE_MINUTES = 2;

/** The shop, with 11 hours of history and an earlier outage 6 hours ago. */
export function shop(): Promise<Showcase> {
  const calls: Call[] = [
    { from: "default/web", to: "default/cart", perSecond: 42 },
    { from: "default/web", to: "default/catalog", perSecond: 120 },
    { from: "default/web", to: "default/payments", perSecond: 2, trouble: "refused" },
    { from: "default/cart", to: "default/catalog", perSecond: 18, trouble: "plaintext" },
    { from: "default/web", to: "default/orders", perSecond: 1, trouble: "idle" },
    { from: "default/cart", to: "default/orders", perSecond: 12 },
    { from: "default/orders", to: "default/payments", perSecond: 9, trouble: "failing" },
  ];
  return start(calls, 11 * 60);
}

/**
 * web -> cart -> reviews. Ten minutes ago, a change sent 10 % of reviews' requests to a slow version.
 */
export async function slowCanary(): Promise<Showcase> {
  const mesh = await ReportingMesh.start();
  await mesh.apply(
    ["default/web", "default/cart", "default/reviews"].map((name, i) => workloadOf(name, i)),
  );
  await mesh.join("shop-1", "10.0.0.1", "web", "cart", "reviews");
  const report = (slowShare: number, overMs: number): Promise<void> => {
    const edge = (from: string, to: string, fastShare: number, slowShare: number): EdgeSample => {
      const [fast, slow] = [fastShare * overMs, slowShare * overMs];
      return sample(from, to, {
        requests: fast + slow,
        latencies: [
          [bucketOf(7), 0.93 * fast],
          [bucketOf(14), 0.07 * fast],
          [bucketOf(900), slow],
        ],
      });
    };
    const [v1, v2] = [
      edge("cart", "reviews", 1 - slowShare, 0),
      edge("cart", "reviews", 0, slowShare),
    ];
    const rows = [v1, v2].flatMap((one, i) => [
      rowSample(one, "version", `v${i + 1}`),
      rowSample(one, "endpoint", `10.0.0.1:${8_002 + i}`),
      rowSample(one, "route", "default"),
    ]);
    return mesh.report(
      "shop-1",
      [edge("web", "cart", 1 - slowShare, slowShare), v1, v2],
      overMs,
      rows,
    );
  };
  const metadata = { name: "reviews-v2", labels: { app: "reviews", version: "v2" } };
  for (let ago = 30; ago > 0; ago--) {
    if (ago === 10) await mesh.apply([{ ...workloadOf("default/reviews", 3), metadata }]);
    mesh.pass(MINUTE_MS);
    await report(ago > 10 ? 0 : 0.1, MINUTE_MS);
  }
  return keepReporting(mesh, () => report(0.1, EDGE_REPORT_INTERVAL_MS));
}

/**
 * gateway -> web -> orders -> postgres, and web -> catalog -> redis. Further services hang below
 * catalog. After 15 s of real time, a table lock fills the pool of orders.
 */
export async function lockedDatabase(services: number): Promise<Showcase> {
  const mesh = await ReportingMesh.start();
  const teams = TEAMS.split(" ");
  const others = Array.from(
    { length: services - 5 },
    (_, i) => `${teams[i % 12]}${Math.floor(i / 12)}`,
  );
  const names = ["web", "orders", "postgres", "catalog", "redis", ...others];
  const gateway = {
    ...workloadOf("default/gateway", 0),
    spec: { hosts: ["shop-1"], serviceAccount: "gateway", process: { agent: true } },
  };
  const protocolOf = (name: string) => (["postgres", "redis"].includes(name) ? "TCP" : "HTTP");
  await mesh.apply([
    gateway,
    ...names.map((name, i) => workloadOf(`default/${name}`, i, protocolOf(name))),
  ]);
  await mesh.join("shop-1", "10.0.0.1", "gateway", ...names);
  const report = (isLocked: boolean, overMs: number): Promise<void> => {
    const count = (perSecond: number): number => (perSecond * overMs) / 1_000;
    const http = (from: string, to: string, perSecond: number, failing = 0): EdgeSample => {
      const [requests, failed] = [count(perSecond), isLocked ? count(failing) : 0];
      return sample(from, to, {
        requests,
        failedResponses: failed === 0 ? [] : [{ status: 503, flags: "-", count: failed }],
        latencies: [
          [bucketOf(35), requests - failed],
          [bucketOf(2_000), failed],
        ],
      });
    };
    const tcp = (from: string, to: string, perSecond: number, ms: number): EdgeSample =>
      sample(from, to, {
        protocol: "tcp",
        requests: 0,
        responses: count(perSecond),
        latencies: [[bucketOf(ms), count(perSecond)]],
        sentBytes: count(300 * perSecond),
        receivedBytes: count(90 * perSecond),
      });
    const ingress: EdgeSample = {
      ...http("", "", 160, 40),
      reporter: "destination",
      source: INGRESS_CLIENTS,
      destination: { workload: "gateway", namespace: "default", identity: UNKNOWN },
      service: UNKNOWN,
      security: UNKNOWN,
    };
    const edges = [
      ingress,
      http("gateway", "web", 160, 40),
      http("web", "orders", 40, 40),
      http("web", "catalog", 120),
      { ...tcp("orders", "postgres", isLocked ? 0 : 85, 24), waitSeconds: isLocked ? count(8) : 0 },
      tcp("catalog", "redis", 340, 1),
      ...others.map((to, i) => http(others[Math.floor(i / 3) - 1] ?? "catalog", to, 2 + (i % 30))),
    ];
    return mesh.report("shop-1", edges, overMs);
  };
  for (let ago = 15; ago > 0; ago--) {
    mesh.pass(MINUTE_MS);
    await report(false, MINUTE_MS);
  }
  let reports = 0;
  return keepReporting(mesh, () => report(++reports > 3, EDGE_REPORT_INTERVAL_MS));
}

/** 12 namespaces of 25 services. `payments-ledger` fails. */
export function company(): Promise<Showcase> {
  const [teams, parts] = [TEAMS.split(" "), PARTS.split(/\s+/)];
  const calls = teams.flatMap((team, t) => {
    const at = (i: number): string => `${team}/${team}-${parts[i]}`;
    const inside = parts.slice(1).map((part, i): Call => {
      const call = {
        from: at(Math.floor(i / 4)),
        to: at(i + 1),
        perSecond: 2 + ((i * 7 + t) % 30),
      };
      return team === "payments" && part === "ledger" ? { ...call, trouble: "failing" } : call;
    });
    const others = [teams[2 * t + 1], teams[2 * t + 2], t % 3 === 2 ? teams[t + 1] : undefined];
    const crossTeam = others.flatMap((other, i) =>
      other === undefined
        ? []
        : { from: at(i + 1), to: `${other}/${other}-api`, perSecond: 60 - t },
    );
    return [...inside, ...crossTeam];
  });
  return start(calls, 15);
}

/** 200 services that share a namespace and no prefix, so that nothing groups them. `cart7` fails. */
export function flatCompany(): Promise<Showcase> {
  const teams = TEAMS.split(" ");
  const at = (i: number): string => `default/${teams[i % 12]}${Math.floor(i / 12)}`;
  const calls = Array.from({ length: 199 }, (_, i) => i + 1).flatMap((i): Call[] => {
    const call = { from: at(Math.floor((i - 1) / 3)), to: at(i), perSecond: 2 + ((i * 7) % 30) };
    return [
      call.to === "default/cart7" ? { ...call, trouble: "failing" } : call,
      ...(i % 5 === 0 && i > 20 ? [{ ...call, from: at(Math.floor(i / 3) - 4) }] : []),
    ];
  });
  return start(calls, 15);
}

async function start(calls: readonly Call[], minutes: number): Promise<Showcase> {
  const mesh = await ReportingMesh.start();
  const names = [...new Set(calls.flatMap(({ from, to }) => [from, to]))];
  await mesh.apply([...names.map((name, i) => workloadOf(name, i)), ...policiesOf(calls)]);
  const hosts = Map.groupBy(names, hostOf);
  for (const [i, [host, own]] of [...hosts].entries()) {
    await mesh.join(host, `10.0.0.${i + 1}`, ...own);
    const agent = mesh.agent(host);
    agent.serve("recall", (query) => {
      const nowMs = Date.now() + minutes * MINUTE_MS;
      const found = recalled(query, calls, names, host, nowMs);
      return { result: { lines: found.map((call) => JSON.stringify(call)) } };
    });
  }
  const addressOf = (name: string): string =>
    `10.0.0.${[...hosts.keys()].indexOf(hostOf(name)) + 1}`;
  const report = async (minutesAgo: number, overMs: number): Promise<void> => {
    const active = calls.filter(({ trouble }) => trouble !== "idle" || minutesAgo > 20);
    for (const [host, own] of Map.groupBy(active, ({ from }) => hostOf(from))) {
      const edges = own.map((call) => sampleOf(call, minutesAgo, overMs));
      const rows = edges.map((edge, i) =>
        rowSample(
          edge,
          "endpoint",
          `${addressOf(own[i]?.to ?? "")}:${8_000 + names.indexOf(own[i]?.to ?? "")}`,
        ),
      );
      await mesh.report(host, edges, overMs, rows);
    }
  };
  for (let ago = minutes; ago > 0; ago--) {
    if (ago === 12) await mesh.apply([poolLimitOf(calls[0]?.to ?? "")]);
    if (ago === OUTAGE_MINUTES)
      await mesh.apply(
        calls.filter(({ trouble }) => trouble === "failing").map(({ to }) => poolLimitOf(to)),
      );
    mesh.pass(MINUTE_MS);
    await report(ago, MINUTE_MS);
  }
  return keepReporting(mesh, () => report(0, EDGE_REPORT_INTERVAL_MS));
}

function keepReporting(mesh: ReportingMesh, report: () => Promise<void>): Showcase {
  let reporting = Promise.resolve();
  const timer = setInterval(() => {
    reporting = reporting.then(report);
  }, EDGE_REPORT_INTERVAL_MS);
  const close = async (): Promise<void> => {
    clearInterval(timer);
    await reporting;
    await mesh.close();
  };
  return { mesh, close };
}

const hostOf = (name: string): string => `${name.split("/")[0]}-1`.replace("default", "shop");

function workloadOf(title: string, i: number, protocol = "HTTP") {
  const [namespace, name] = title.split("/");
  const services = [{ name, ports: [{ port: 80, targetPort: 8_000 + i, protocol }] }];
  return {
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name, namespace, labels: { app: name, version: "v1" } },
    spec: { hosts: [hostOf(title)], serviceAccount: name, process: { uid: 30_000 + i }, services },
  };
}

function poolLimitOf(title: string) {
  const [namespace, host] = title.split("/");
  return {
    apiVersion: "networking.istio.io/v1",
    kind: "DestinationRule",
    metadata: { name: `${host}-pool`, namespace },
    spec: { host, trafficPolicy: { connectionPool: { tcp: { connectTimeout: "50ms" } } } },
  };
}

/** Each destination service allows its clients, except those marked `refused`. */
function policiesOf(calls: readonly Call[]) {
  const admitted = calls.filter(({ trouble }) => trouble !== "refused");
  return [...Map.groupBy(admitted, ({ to }) => to)].map(([title, own]) => {
    const [namespace, app] = title.split("/");
    const principals = own.map(({ from }) => `${TRUST_DOMAIN}/ns/${from.replace("/", "/sa/")}`);
    return {
      apiVersion: "security.istio.io/v1",
      kind: "AuthorizationPolicy",
      metadata: { name: `to-${app}`, namespace },
      spec: { selector: { matchLabels: { app } }, rules: [{ from: [{ source: { principals } }] }] },
    };
  });
}

/** The last path is long and has no line break opportunity. */
const PATHS = ["/charges", "/refunds/8841", `/receipts/${"5f0c1d9e".repeat(12)}`];

/**
 * A host's flight recorder reply: three requests for each edge with a problem. `names` lists all
 * workloads, in the order of their ports.
 */
function recalled(
  { kind, edge }: RecordingQuery,
  calls: readonly Call[],
  names: readonly string[],
  host: string,
  nowMs: number,
): (FailedCall | DecisionRecord)[] {
  return calls.flatMap((call, c) => {
    const { source, destination, service } = sampleOf(call, 0, 0);
    const isRefused = call.trouble === "refused";
    const isRequested =
      kind === "refusals"
        ? isRefused && hostOf(call.to) === host
        : edge === edgeKeyOf("source", source, source.identity, service);
    if (!isRequested) return [];
    const [address, port] = ["10.0.0.1", 8_000 + names.indexOf(call.to)];
    return PATHS.map((path, i): FailedCall | DecisionRecord => {
      const decision: DecisionRecord = {
        id: `${hostTag(host)}-0000${i}-${c}`,
        cause: "authorization",
        epoch: 1,
        version: 1,
        by: `${destination.namespace}/to-${destination.workload}`,
        firstAtMs: nowMs - MINUTE_MS,
        lastAtMs: nowMs - 1_000 * i,
        times: 1_200 >> (4 * i),
        from: { identity: source.identity, address },
        to: { workload: call.to, service, address, port },
        request: { method: "POST", path, host: destination.workload, headers: [], notRecorded: [] },
      };
      if (kind === "refusals") return decision;
      return {
        id: `${c}-${i}`,
        agoMs: 1_000 * i,
        protocol: "http",
        method: "POST",
        path,
        durationMs: 3 + 40 * i,
        endpoint: `${address}:${port}`,
        requestId: `7d1f6c0${i}-52be-4c1a-9a37-0e6b8f4d2c91`,
        traceId: i === 0 ? "0af7651916cd43dd8448eb211c80319c" : undefined,
        ...(isRefused
          ? { status: 403, flags: "-", decision }
          : { status: 503, flags: "UF", attempts: 3 }),
      };
    });
  });
}

function sampleOf(call: Call, minutesAgo: number, overMs: number): EdgeSample {
  const [source, destination] = [call.from, call.to].map((title) => {
    const [namespace = "", workload = ""] = title.split("/");
    const identity = `spiffe://${TRUST_DOMAIN}/ns/${namespace}/sa/${workload}`;
    return { workload, namespace, identity };
  }) as [EdgeSample["source"], EdgeSample["source"]];
  const load =
    0.65 + 0.35 * Math.cos(minutesAgo / 200) + 0.02 * Math.sin(Math.floor(minutesAgo / 5) ** 2);
  const requests = Math.round((call.perSecond * load * overMs) / 1_000);
  const isOutage = Math.abs(minutesAgo - 360) < 12;
  const isFailing = isOutage || (call.trouble === "failing" && minutesAgo <= OUTAGE_MINUTES);
  const failed = isFailing ? Math.round(requests * 0.2) : 0;
  const refused = call.trouble === "refused" && minutesAgo < 90 ? requests - failed : 0;
  const slow = Math.round(requests * (isFailing ? 0.12 : 0.06 + 0.05 * load));
  return sample("", "", {
    source,
    destination,
    requests,
    failed,
    service: `${destination.workload}.${destination.namespace}.mesh`,
    security: call.trouble === "plaintext" ? "none" : "mutual_tls",
    failedResponses: [
      { status: 503, flags: "UF", count: failed },
      { status: 403, flags: "-", count: refused },
    ].filter(({ count }) => count > 0),
    latencies: [
      [bucketOf(7), requests - slow],
      [bucketOf(isFailing ? 75 : 35), slow],
    ],
  });
}
