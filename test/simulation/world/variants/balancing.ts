// DestinationRules: load balancing, outlier detection and connection pools
// (docs/reference/resources/destinationrule.md).
import { expect } from "bun:test";
import { PORTS } from "#test/simulation/world/calls.ts";
import {
  ALL,
  count,
  expectAccess,
  expectAfter,
  expectBetween,
  expectSpread,
  expectSuccesses,
  readMetric,
  SLACK_MS,
  SPREAD_CALLS,
  versions,
} from "#test/simulation/world/trials/expectations.ts";
import {
  resetSessions,
  untilHealed,
  whileCutOff,
} from "#test/simulation/world/trials/operation.ts";
import type { Request, Result, Site } from "#test/simulation/world/trials/site.ts";
import type { Script } from "#test/simulation/world/trials/site-app.ts";
import { trialOnly, type Variants } from "#test/simulation/world/variant.ts";
import { app, appWorkload, GUEST, resource, routes, to, traffic } from "./documents.ts";
import { expectAttempts, once } from "./retries.ts";

/** The `baseEjectionTime` of all variants. */
export const EJECTION_MS = 4_000;
const ROUND_ROBIN = { loadBalancer: { simple: "ROUND_ROBIN" } };
const hashBy = (consistentHash: object) => traffic({ loadBalancer: { consistentHash } });
const outliers = (fields: object, more = {}) =>
  traffic({ ...more, outlierDetection: { baseEjectionTime: `${EJECTION_MS}ms`, ...fields } });
const failOnV1 =
  (status: number): Script =>
  ({ version }) =>
    version === "v1" ? { status } : {};
const route = (fields: object) => [resource("VirtualService", "web", routes(fields))];
const connections = (results: readonly Result[]): number =>
  new Set(results.map(({ seen }) => seen?.connection)).size;

/** Each key stays on one endpoint, also for another client, and the keys use both endpoints. */
async function expectAffinity(site: Site, requestOf: (key: number) => Request): Promise<Result[]> {
  const first = await site.repeat(SPREAD_CALLS, requestOf);
  const again = await site.repeat(12, (i) => ({ ...requestOf(i), as: "bob" }));
  expect(versions(first)).toEqual(["v1", "v2"]);
  for (const [i, { version }] of again.entries()) expect(version).toBe(first[i]?.version);
  return first;
}

function addV3(site: Site): Promise<unknown> {
  site.startApp("v3");
  return site.apply(appWorkload("v3", { ...app(site, "v1"), ...site.runs("v3") }));
}

/** v1 is ejected after exactly `errors` responses with this status, and returns after `forMs`. */
async function expectEjection(site: Site, status: number, errors: number, forMs: number) {
  const failed: Result[] = [];
  for (let i = 0; failed.length < errors; i++) {
    expect(i, `v1 is ejected after ${failed.length} errors`).toBeLessThan(
      SPREAD_CALLS + 4 * errors,
    );
    const result = await site.request({ app: failOnV1(status) });
    if (result.version === "v1") failed.push(result);
  }
  const ejectedMs = site.nowMs;
  await expectSpread(site, ["v2"]);
  await site.sleep(ejectedMs + forMs - 1_500 - site.nowMs);
  await expectSpread(site, ["v2"]);
  await site.sleep(ejectedMs + forMs - site.nowMs + 100);
}

const LOAD_BALANCERS: Variants = {
  hash: {
    spec: hashBy({ useSourceIp: true }),
    async expects(site) {
      expect(versions(await site.repeat(12))).toHaveLength(1);
      const [tcp, udp] = [new Set(), new Set()];
      for (let i = 0; i < 8; i++) {
        tcp.add(await site.dial());
        udp.add(await (await site.udp()).send());
      }
      expect([tcp.size, udp.size]).toEqual([1, 1]);
    },
    hashes: true,
  },
  "header-hash": {
    spec: hashBy({ httpHeaderName: "x-session" }),
    async expects(site) {
      await expectAffinity(site, (key) => ({ headers: { "x-session": `${key}` } }));
      await expectSpread(site, ["v1", "v2"]);
    },
    isSticky: true,
  },
  "cookie-hash": {
    spec: hashBy({ httpCookie: { name: "session", ttl: "1h" }, maglev: { tableSize: 1_009 } }),
    async expects(site) {
      await expectAffinity(site, (key) => ({ headers: { cookie: `a=1; session=${key}` } }));
      for (const { headers, version } of await site.repeat(6)) {
        expect(`${headers["set-cookie"]}`).toMatch(/^session=.*Max-Age=3600/i);
        const cookie = `${headers["set-cookie"]}`.replace(/;.*/, "");
        expect((await site.request({ headers: { cookie } })).version).toBe(version);
      }
    },
    isSticky: true,
  },
  warmup: {
    spec: traffic({ loadBalancer: { simple: "LEAST_REQUEST", warmup: { duration: "20s" } } }),
    async expects(site) {
      await site.sleep(20_000);
      await addV3(site);
      // It starts with a tenth of its weight.
      const share = async () =>
        (await site.repeat(90)).filter((one) => one.version === "v3").length;
      expect(await share()).toBeLessThan(26);
      await site.sleep(20_000);
      expect(await share()).toBeGreaterThan(10);
    },
  },
  ...trialOnly({
    "query-hash": {
      spec: hashBy({ httpQueryParameterName: "user" }),
      async expects(site) {
        const requestOf = (key: number) => ({ path: `/?a=${site.nowMs}&user=${key}` });
        const before = await expectAffinity(site, requestOf);
        // A new endpoint takes keys, and no other key moves.
        await addV3(site);
        for (const [i, { version }] of (await site.repeat(SPREAD_CALLS, requestOf)).entries())
          expect(version).toBeOneOf([before[i]?.version, "v3"]);
      },
    },
    weighted: {
      spec: traffic(ROUND_ROBIN),
      with: (site) => [appWorkload("v2", { ...app(site, "v2"), weight: 3 })],
      async expects(site) {
        const results = await site.repeat(40);
        expectBetween(results.filter(({ version }) => version === "v1").length, 8, 12);
      },
    },
    "least-request": {
      spec: traffic({ loadBalancer: { simple: "LEAST_REQUEST" } }),
      async expects(site) {
        const slowOnV1: Script = ({ version }) => ({ afterMs: version === "v1" ? 30_000 : 0 });
        const [, results] = await site.during(site.sleep(24_000), 200, { app: slowOnV1 });
        // At most a quarter, because both random choices must be the busy endpoint.
        expect(results.filter(({ version }) => version === "v1").length).toBeLessThan(50);
      },
    },
    // A subset's policy overrides the rule's, and a client's namespace precedes the service's.
    "two-namespaces": {
      spec: {
        ...hashBy({ useSourceIp: true }),
        subsets: [{ name: "all", trafficPolicy: ROUND_ROBIN }],
      },
      with: ({ namespace }) => [
        resource("DestinationRule", "more", {
          host: "web",
          subsets: [{ name: "new", labels: { version: "v2" } }],
        }),
        resource(
          "DestinationRule",
          namespace,
          {
            host: `web.${namespace}.mesh`,
            exportTo: ["."],
            subsets: [{ name: "new", labels: { version: "v1" } }],
          },
          { namespace: GUEST.namespace },
        ),
        resource(
          "VirtualService",
          "web",
          routes(
            { match: [{ uri: { exact: "/all" } }], route: [to("all")] },
            { route: [to("new")] },
          ),
        ),
      ],
      async expects(site) {
        await expectSpread(site, ["v2"]);
        await expectSpread(site, ["v1"], { as: "guest" });
        expect(versions(await site.repeat(4, { path: "/all" }))).toEqual(["v1", "v2"]);
      },
    },
  }),
};

const OUTLIERS: Variants = {
  "round-robin": {
    spec: outliers({ consecutiveGatewayErrors: 2, maxEjectionPercent: 100 }, ROUND_ROBIN),
    async expects(site) {
      // Three errors that are no gateway errors eject nothing.
      const results = [
        ...(await site.repeat(6, { app: failOnV1(500) })),
        ...(await site.repeat(4)),
      ];
      for (const [i, { version }] of results.entries())
        expect(version).not.toBe(results[i + 1]?.version);
      await expectEjection(site, 502, 2, EJECTION_MS);
      expect(versions(await site.repeat(4))).toEqual(["v1", "v2"]);
    },
    ejects: "all",
  },
  "half-outliers": {
    spec: outliers({ consecutive5xxErrors: 1, maxEjectionPercent: 50 }),
    async expects(site) {
      // The app responds to all of them, because the second endpoint stays.
      const results = await site.repeat(10, { app: { status: 500 } });
      expect([count(results, 500), versions(results.slice(1)).length]).toEqual([10, 1]);
      expect(results[1]?.version).not.toBe(results[0]?.version);
    },
    ejects: "half",
  },
  outliers: {
    spec: outliers({ maxEjectionPercent: 100 }),
    async expects(site) {
      // Neither a client's errors nor errors between successes count.
      await site.repeat(12, { app: { status: 404 } });
      for (let i = 0; i < 3; i++) {
        await site.repeat(4, { app: failOnV1(500) });
        while ((await site.request()).version !== "v1")
          expect(site.results.length).toBeLessThan(99);
      }
      await expectEjection(site, 500, 5, EJECTION_MS);
      await expectEjection(site, 500, 5, 2 * EJECTION_MS);
      await expectSpread(site, ["v1", "v2"]);
      expect(await readMetric(site, ["alice"], "ironmesh_endpoint_ejections_total")).toBe(2);
    },
    ejects: "all",
  },
  ...trialOnly({
    panic: {
      spec: outliers({ consecutive5xxErrors: 1, maxEjectionPercent: 100, minHealthPercent: 40 }),
      async expects(site) {
        await expectEjection(site, 500, 1, EJECTION_MS);
        expect(count(await site.repeat(6, { app: { status: 500 } }), 500)).toBe(6);
      },
    },
    "silent-outliers": {
      spec: outliers({ consecutive5xxErrors: 2, maxEjectionPercent: 100 }, ROUND_ROBIN),
      with: () => route({ route: [to()], timeout: "1s" }),
      async expects(site) {
        const hangsOnV1: Script = ({ version }) => ({ afterMs: version === "v1" ? 5_000 : 0 });
        expect(count(await site.repeat(10, { app: hangsOnV1 }), 504)).toBe(2);
      },
    },
  }),
};

const POOLS: Variants = {
  "no-reuse": {
    spec: traffic({ connectionPool: { http: { maxRequestsPerConnection: 1 } } }),
    // Between agents, requests share a session, so the setting shows only at an app without one.
    with: (site) => externalService(site, { http: { maxRequestsPerConnection: 1 } }),
    async expects(site) {
      site.startApp("x1");
      expect(connections(await site.repeat(4, { to: `x1.${site.namespace}.example` }))).toBe(4);
    },
  },
  // A leaked slot soon exhausts these limits. Idle UDP flows would too.
  pool: {
    spec: traffic({
      portLevelSettings: [PORTS.http, PORTS.grpc, PORTS.tcp].map((number) => ({
        port: { number },
        connectionPool: {
          tcp: { maxConnections: 60 },
          http: { http2MaxRequests: 60, maxRequestsPerConnection: 3 },
        },
      })),
    }),
    async expects(site) {
      const results = await site.burst(64, { protocol: "grpc", app: { afterMs: 3_000 } });
      expect(results.filter(({ attempts }) => attempts > 0)).toHaveLength(60);
      expect((await site.request({ protocol: "grpc" })).grpcStatus).toBe(0);
    },
    timesOut: true,
  },
  "connect-timeout": {
    spec: traffic({ connectionPool: { tcp: { connectTimeout: "3s" } } }),
    needs: "mesh",
    async expects(site) {
      // Without it, a request on an open connection would wait for the outage's end.
      const endpoints = [site.machineOf("v1"), site.machineOf("v2")];
      const { status, ms } = await whileCutOff(site, endpoints, async () => {
        resetSessions(site);
        await site.sleep(100);
        return site.request();
      });
      expect(status).toBe(503);
      expectBetween(ms, 2_950, 6 * 3_000 + SLACK_MS);
      await untilHealed(site);
      await site.sleep(6_000);
    },
    timesOut: true,
  },
  ...trialOnly({
    "few-connections": {
      spec: traffic({ connectionPool: { tcp: { maxConnections: 2, idleTimeout: "6s" } } }),
      async expects(site) {
        const [idle, busy] = [await site.tcp(), await site.tcp()];
        for (const connection of [idle, busy]) expect(await connection.send()).toStartWith("v");
        expect(await site.dial()).not.toStartWith("v");
        await site.sleep(4_000);
        expect([idle.end, (await busy.send())[0]]).toEqual([undefined, "v"]);
        await site.sleep(4_000);
        expect([idle.end !== undefined, (await busy.send())[0]]).toEqual([true, "v"]);
        expect(await site.dial()).toStartWith("v");
      },
    },
    "pending-requests": {
      spec: traffic(),
      with: (site) =>
        externalService(site, { tcp: { maxConnections: 1 }, http: { http1MaxPendingRequests: 2 } }),
      async expects(site) {
        site.startApp("x1");
        const request = { to: `x1.${site.namespace}.example`, app: { afterMs: 1_000 } };
        const first = site.request(request);
        await site.sleep(500);
        const results = [...(await site.burst(4, request)), await first];
        expect([count(results, 200), count(results, 503)]).toEqual([3, 2]);
      },
    },
    "retry-budget": {
      spec: traffic({ retryBudget: { percent: 1, minRetryConcurrency: 2 } }),
      with: () => route({ route: [to()], retries: { attempts: 1, retryOn: "5xx" } }),
      async expects(site) {
        const script: Script = ({ attempt }) =>
          attempt === 0 ? { status: 500 } : { afterMs: 2_000 };
        // A finished retry frees its share.
        for (let i = 0; i < 2; i++)
          expect(count(await site.burst(6, { app: script }), 200)).toBe(2);
      },
    },
    "other-identity": {
      spec: traffic({
        tls: { mode: "ISTIO_MUTUAL", subjectAltNames: ["spiffe://mesh.local/ns/a/sa/web"] },
      }),
      expects: (site) => expectAccess(site, { alice: "" }),
    },
  }),
};

/** A service on a machine without an agent, with its own pool. */
function externalService(site: Site, connectionPool: object): object[] {
  const host = `x1.${site.namespace}.example`;
  const port = { number: PORTS.http, targetPort: site.appPort(PORTS.http) };
  return [
    resource("ServiceEntry", "x1", {
      hosts: [host],
      resolution: "STATIC",
      ports: [{ ...port, name: "http", protocol: "HTTP" }],
      endpoints: [{ address: site.machineOf("x1").address }],
    }),
    resource("DestinationRule", "x1", { host, trafficPolicy: { connectionPool } }),
  ];
}

export const DESTINATION_RULES: Variants = {
  // The defaults: both endpoints, shared connections, no ejection, no timeout, and Istio's retries.
  base: {
    spec: traffic(),
    async expects(site) {
      await expectAccess(site, { alice: ALL });
      await expectAttempts(site, [
        [3, 14, { protocol: "grpc", app: { grpcStatus: 14 } }],
        [1, 13, { protocol: "grpc", app: once({ grpcStatus: 13 }) }],
        [1, 503, { app: once({ status: 503 }) }],
        [1, 503, { bytes: 10, app: once({ resets: true }) }],
      ]);
      await site.repeat(20, { app: failOnV1(500) });
      const results = await site.repeat(SPREAD_CALLS);
      expect(versions(results)).toEqual(["v1", "v2"]);
      expect(connections(results)).toBeLessThan(8);
      const [slow, deadline, abandoned] = await Promise.all([
        site.request({ app: { afterMs: 20_000 } }),
        site.request({
          protocol: "grpc",
          headers: { "grpc-timeout": "2S" },
          app: { afterMs: 9_000 },
        }),
        site.request({ as: "bob", givesUpMs: 2_000, app: { afterMs: 15_000 } }),
      ]);
      expectSuccesses([slow]);
      expect(deadline.grpcStatus).toBe(4);
      expectAfter(deadline.ms, 2_000);
      expectAfter((abandoned.seen?.endedMs ?? 0) - abandoned.startMs, 2_000);
    },
  },
  ...LOAD_BALANCERS,
  ...OUTLIERS,
  ...POOLS,
};
