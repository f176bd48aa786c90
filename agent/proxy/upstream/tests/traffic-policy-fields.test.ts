// Tests the trafficPolicy fields for limits, outlier detection and retries, each with and without
// the field. destination-rule.test.ts tests the other fields.
import { expect, test } from "bun:test";
import { ExternalApp, FAIL, OK } from "#test/support/mesh/external-app.ts";

/** Returns how many of `count` concurrent requests get 503 while the server responds to none. */
function refusedOf(app: ExternalApp, count: number): number {
  app.serve(0, undefined);
  const clients = Array.from({ length: count }, () => app.request());
  app.mesh.clock.pass(100);
  return clients.filter(({ text }) => text.startsWith("HTTP/1.1 503 ")).length;
}

/** Returns how many connections a server gets for four requests, 1.5 s apart. */
function connectionsOf(app: ExternalApp): number {
  app.serve(0, OK);
  for (let i = 0; i < 4; i++) app.statusAfter(1_500);
  return app.connections[0]?.length ?? 0;
}

/**
 * Returns the length in seconds of a server's second ejection. It was ejected, served well for 5 s,
 * and failed again.
 */
function secondEjection(app: ExternalApp): number {
  app.serve(1, OK);
  const secondsUntilUsed = (response: string): number => {
    const before = app.serve(0, response).requestsTo(0);
    let requests = 0;
    for (; app.requestsTo(0) === before; requests++) app.statusAfter(100);
    return Math.round(requests / 10);
  };
  secondsUntilUsed(FAIL);
  secondsUntilUsed(OK);
  for (let i = 0; i < 50; i++) app.statusAfter(100);
  secondsUntilUsed(FAIL);
  return secondsUntilUsed(OK);
}

/**
 * Returns how many of `count` requests, one every `everyMs`, reach a failing server. The other
 * server is healthy.
 */
function failuresOf(app: ExternalApp, count: number, everyMs: number): number {
  app.serve(0, FAIL).serve(1, OK);
  for (let i = 0; i < count; i++) app.statusAfter(everyMs);
  return app.requestsTo(0);
}

/** Returns whether one server got all requests for these paths. */
function isSticky(app: ExternalApp, paths: readonly string[]): boolean {
  app.serve(0, OK).serve(1, OK);
  for (const path of paths) app.statusAfter(20, path);
  return app.requestsTo(0) * app.requestsTo(1) === 0;
}
const SAME_USER = Array.from({ length: 12 }, (_, i) => `/${i}?user=ann`);

const RETRIES = `---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: out }
spec:
  hosts: [out.example]
  http: [{ retries: { attempts: 1, retryOn: 5xx, backoff: 1s }, route: [{ destination: { host: out.example } }] }]
`;
/**
 * Returns how many attempts an always failing server gets for twenty concurrent retriable requests.
 */
function triesOf(app: ExternalApp): number {
  app.serve(0, FAIL);
  for (let i = 0; i < 20; i++) app.request();
  app.mesh.clock.pass(5_000);
  return app.requestsTo(0);
}

/**
 * Returns the attempts for one failing request that follows ten successful ones within a second.
 */
function triesAfterOthers(app: ExternalApp): number {
  app.serve(0, OK);
  for (let i = 0; i < 10; i++) app.statusAfter(100);
  app.serve(0, FAIL).statusAfter(5_000);
  return app.requestsTo(0) - 10;
}

const eject = (more: string): string =>
  `{ outlierDetection: { consecutive5xxErrors: 1, maxEjectionPercent: 100${more} } }`;
const pool = (http: string): string => `{ connectionPool: { http: { ${http} } } }`;

type Case = readonly [
  field: string,
  having: string,
  lacking: string,
  outcome: (policy: string) => unknown,
  withIt: unknown,
  without: unknown,
];
const CASES: readonly Case[] = [
  [
    "connectionPool.tcp.connectTimeout",
    "{ connectionPool: { tcp: { connectTimeout: 1s } } }",
    "{}",
    (policy) => new ExternalApp(policy).vanish(0).statusAfter(5_000),
    "503",
    undefined,
  ],
  [
    "connectionPool.http.http1MaxPendingRequests",
    "{ connectionPool: { tcp: { maxConnections: 1 }, http: { http1MaxPendingRequests: 1 } } }",
    "{ connectionPool: { tcp: { maxConnections: 1 } } }",
    (policy) => refusedOf(new ExternalApp(policy), 3),
    1,
    0,
  ],
  [
    "connectionPool.http.http2MaxRequests",
    pool("http2MaxRequests: 2"),
    "{}",
    (policy) => refusedOf(new ExternalApp(policy), 3),
    1,
    0,
  ],
  [
    "connectionPool.http.maxRetries",
    pool("maxRetries: 1"),
    "{}",
    (policy) => triesOf(new ExternalApp(policy, 1, RETRIES)),
    21,
    24,
  ],
  [
    "retryBudget.percent",
    "{ retryBudget: { percent: 50 } }",
    "{}",
    (policy) => triesOf(new ExternalApp(policy, 1, RETRIES)),
    30,
    24,
  ],
  [
    "portLevelSettings.retryBudget",
    "{ portLevelSettings: [{ port: { number: 80 }, retryBudget: { percent: 50 } }] }",
    // A port with settings of its own has the default budget.
    "{ retryBudget: { percent: 50 }, portLevelSettings: [{ port: { number: 80 }, loadBalancer: { simple: RANDOM } }] }",
    (policy) => triesOf(new ExternalApp(policy, 1, RETRIES)),
    30,
    24,
  ],
  [
    "retryBudget.minRetryConcurrency",
    "{ retryBudget: { percent: 0, minRetryConcurrency: 7 } }",
    "{ retryBudget: { percent: 0 } }",
    (policy) => triesOf(new ExternalApp(policy, 1, RETRIES)),
    27,
    23,
  ],
  [
    "retryBudget.budgetInterval",
    "{ retryBudget: { percent: 50, minRetryConcurrency: 0, budgetInterval: 10s } }",
    "{ retryBudget: { percent: 50, minRetryConcurrency: 0 } }",
    (policy) => triesAfterOthers(new ExternalApp(policy, 1, RETRIES)),
    2,
    1,
  ],
  [
    "connectionPool.http.idleTimeout",
    pool("idleTimeout: 1s"),
    "{}",
    (policy) => connectionsOf(new ExternalApp(policy)),
    4,
    1,
  ],
  [
    "outlierDetection.baseEjectionTime",
    eject(", baseEjectionTime: 2s"),
    eject(""),
    (policy) => failuresOf(new ExternalApp(policy, 2), 20, 1_000) > 1,
    true,
    false,
  ],
  [
    "outlierDetection.interval",
    eject(", baseEjectionTime: 2s, interval: 4s"),
    eject(", baseEjectionTime: 2s"),
    (policy) => secondEjection(new ExternalApp(policy, 2)),
    2,
    4,
  ],
  [
    "outlierDetection.minHealthPercent",
    eject(", minHealthPercent: 60"),
    eject(""),
    (policy) => failuresOf(new ExternalApp(policy, 2), 20, 20) > 2,
    true,
    false,
  ],
  [
    "loadBalancer.consistentHash.httpQueryParameterName",
    "{ loadBalancer: { consistentHash: { httpQueryParameterName: user } } }",
    "{}",
    (policy) => isSticky(new ExternalApp(policy, 2), SAME_USER),
    true,
    false,
  ],
  [
    "loadBalancer.consistentHash.useSourceIp",
    "{ loadBalancer: { consistentHash: { useSourceIp: true } } }",
    "{}",
    (policy) => isSticky(new ExternalApp(policy, 2), SAME_USER),
    true,
    false,
  ],
];

for (const [field, having, lacking, outcome, withIt, without] of CASES)
  test(`${field} changes what a client gets`, () => {
    expect([outcome(having), outcome(lacking)]).toEqual([withIt, without]);
  });
