// Limits of rate, concurrency, size and time (docs/reference/rate-limits.md, docs/reference/http-settings.md).
import { expect } from "bun:test";
import { PORTS } from "#test/simulation/world/calls.ts";
import type { Place } from "#test/simulation/world/place.ts";
import {
  count,
  expectBetween,
  expectStatus,
  expectSuccesses,
  readMetric,
  statuses,
} from "#test/simulation/world/trials/expectations.ts";
import type { Request, Result, Site } from "#test/simulation/world/trials/site.ts";
import {
  isGrpcStream,
  isRequest,
  trialOnly,
  type Variants,
} from "#test/simulation/world/variant.ts";
import { edge, onlyV1, resource, web } from "./documents.ts";

const limits = (...list: object[]) => ({ ...web, limits: list });
/** One token every 5 s, so that none arrives while a few requests run. */
const FEW = { requests: 12, per: "1m", burst: 3 };
const TOKEN_MS = 5_000;

async function expectAdmitted(
  site: Site,
  admitted: number,
  request: Request = {},
): Promise<Result> {
  const results = await site.repeat(admitted + 2, request);
  expect(statuses(results), JSON.stringify(request)).toEqual([
    ...Array(admitted).fill(200),
    429,
    429,
  ]);
  expect(results.filter(({ seen }) => seen)).toHaveLength(admitted);
  return results.at(-1) as Result;
}

/** The most requests that the app had at one time. */
function peakOf(results: readonly Result[]): number {
  const arrivals = results.flatMap(({ arrivals }) => arrivals);
  const openAt = (ms: number) =>
    arrivals.filter((one) => one.atMs <= ms && ms < (one.endedMs ?? 0));
  return Math.max(...arrivals.map(({ atMs }) => openAt(atMs).length));
}

const SMALL_RATE_LIMITS: Variants = {
  bucket: {
    spec: limits({ name: "few", ...FEW }),
    with: onlyV1,
    async expects(site) {
      const { headers } = await expectAdmitted(site, 3);
      expectBetween(Number(headers["retry-after"]), 1, 5);
      await site.sleep(TOKEN_MS);
      await expectAdmitted(site, 1, { as: "bob" });
      // An idle bucket holds no more than its burst.
      await site.sleep(5 * TOKEN_MS);
      expect(count(await site.burst(8), 200)).toBe(3);
      expect(await readMetric(site, ["v1"], "ironmesh_rate_limited_total")).toBe(2 + 2 + 5);
    },
  },
  keys: {
    spec: limits(
      { name: "a", ...FEW, to: [{ operation: { paths: ["/a"] } }], by: { identity: true } },
      { name: "b", ...FEW, to: [{ operation: { paths: ["/b"] } }], by: { header: "x-key" } },
      { name: "c", ...FEW, to: [{ operation: { paths: ["/c"] } }], by: { address: true } },
    ),
    with: onlyV1,
    async expects(site) {
      for (const as of ["alice", "bob"] as const) await expectAdmitted(site, 3, { path: "/a", as });
      for (const key of ["1", "2"])
        await expectAdmitted(site, 3, { path: "/b", headers: { "x-key": key } });
      await expectAdmitted(site, 3, { path: "/c" });
      await expectAdmitted(site, 0, { path: "/c", as: "bob" });
      await expectAdmitted(site, 3, { path: "/c", as: "plaintext" });
      expectSuccesses(await site.repeat(5));
    },
  },
  // Each limit applies, and a request that a policy denies takes no token.
  "two-resources": {
    spec: limits({ name: "wide", ...FEW, burst: 9 }),
    with: () => [
      ...onlyV1(),
      resource("RateLimit", "narrow", { limits: [{ name: "narrow", ...FEW }] }),
      resource("AuthorizationPolicy", "web", {
        action: "DENY",
        rules: [{ from: [{ source: { principals: ["*/sa/bob"] } }] }],
      }),
    ],
    async expects(site) {
      expect(count(await site.repeat(4, { as: "bob" }), 403)).toBe(4);
      await expectAdmitted(site, 3);
    },
  },
  // An edit acts on a limit that is in use, whether an agent or the servers count.
  edited: {
    spec: limits({ name: "few", ...FEW }),
    with: onlyV1,
    async expects(site) {
      const countAdmitted = async (limit: object): Promise<number> => {
        await site.apply(resource("RateLimit", "web", limits({ name: "few", burst: 2, ...limit })));
        await site.during(site.sleep(4_000), 100);
        return count((await site.during(site.sleep(6_000), 100))[1], 200);
      };
      await expectAdmitted(site, 3);
      for (const scope of [undefined, "MESH"])
        for (const requests of [1, 6, 2])
          expectBetween(await countAdmitted({ scope, requests }), 4 * requests, 7 * requests + 2);
    },
  },
  datagrams: {
    spec: limits({ name: "few", ...FEW }),
    async expects(site) {
      const flow = await site.udp();
      const passes = async () => (await flow.send()) !== "no reply";
      for (const expected of [true, true, true, false]) expect(await passes()).toBe(expected);
      await site.sleep(TOKEN_MS);
      expect([await passes(), await passes()]).toEqual([true, false]);
    },
  },
  "few-outbound": {
    spec: {
      selector: { matchLabels: { app: "alice" } },
      limits: [{ name: "out", outbound: { hosts: ["web"] }, ...FEW }],
    },
    async expects(site) {
      await expectAdmitted(site, 3);
      expectSuccesses(await site.repeat(5, { as: "bob" }));
    },
  },
};

const expectLimitHeader = async (site: Site) =>
  expect(`${(await site.request()).headers["x-ratelimit-limit"]}`).toStartWith("1000");

export const RATE_LIMITS: Variants = {
  "dry-run": {
    spec: limits({ name: "few", requests: 1, dryRun: true }),
    async expects(site) {
      expectSuccesses(await site.burst(8));
      expectBetween(
        await readMetric(site, ["v1", "v2"], "ironmesh_rate_limit_dry_run_total"),
        5,
        7,
      );
    },
  },
  outbound: {
    spec: {
      limits: [
        { name: "out", outbound: { hosts: ["web"] }, requests: 1_000, responseHeaders: true },
      ],
    },
    expects: expectLimitHeader,
  },
  "fail-open": {
    spec: limits({
      name: "open",
      scope: "MESH",
      by: { header: "x-session" },
      requests: 1_000,
      failureMode: "ALLOW",
      timeout: "1s",
      responseHeaders: true,
    }),
    async expects(site) {
      await site.sleep(15_000);
      await expectLimitHeader(site);
    },
  },
  ample: {
    spec: limits({ name: "each", by: { identity: true }, requests: 1_000 }),
    expects: async (site) => expectSuccesses(await site.burst(20, { protocol: "h2c" })),
  },
  quota: {
    spec: limits({ name: "all", scope: "MESH", requests: 2, burst: 5 }),
    async expects(site) {
      await site.sleep(15_000);
      const [, results] = await site.during(site.sleep(10_000), 150);
      // Both hosts together get the rate, and at most the burst more.
      expectBetween(count(results, 200), 15, 2 * 11 + 5);
      expect(count(results, 200) + count(results, 429)).toBe(results.length);
    },
    breaks: isRequest,
    waits: isRequest,
    quota: { perSecond: 2, burst: 5 },
  },
  ...trialOnly(SMALL_RATE_LIMITS),
};

export const CONCURRENCY_LIMITS: Variants = {
  ample: {
    spec: { ...web, maxRequests: 60 },
    with: onlyV1,
    async expects(site) {
      const results = await site.burst(62, { protocol: "h2c", app: { afterMs: 3_000 } });
      expect([peakOf(results), count(results, 429)]).toEqual([60, 2]);
    },
    timesOut: true,
  },
  queue: {
    spec: { ...web, maxRequests: 4, queue: { timeout: "2s" } },
    with: onlyV1,
    async expects(site) {
      const brief = await site.burst(8, { app: { afterMs: 600 } });
      expect([peakOf(brief), count(brief, 200)]).toEqual([4, 8]);
      const slow = await site.burst(6, { app: { afterMs: 5_000 } });
      expect([peakOf(slow), count(slow, 429)]).toEqual([4, 2]);
      for (const { status, ms } of slow) if (status === 429) expect(ms).toBeLessThan(2_700);
    },
    breaks: isRequest,
    timesOut: true,
  },
  ...trialOnly({
    fair: {
      spec: { ...web, maxRequests: 2, queue: { timeout: "20s", maxRequests: 8 } },
      with: onlyV1,
      async expects(site) {
        const flood = site.burst(12, { protocol: "h2c", app: { afterMs: 1_500 } });
        await site.sleep(1_000);
        // The client without an active request goes next.
        const { ms } = await expectStatus(site, 200, { as: "bob" });
        expectBetween(ms, 400, 2_000);
        expect(count(await flood, 200)).toBe(2 + 8);
      },
    },
  }),
};

export const BODY_LIMITS: Variants = {
  ample: {
    spec: { ...edge, maxSize: "100Mi" },
    needs: "gateway",
    async expects(site) {
      await expectStatus(site, 200, { as: "gateway", bytes: 50_000 });
      const headers = { "content-length": `${100 * 2 ** 20 + 1}` };
      await expectStatus(site, 413, { as: "gateway", method: "POST", headers });
    },
  },
  small: {
    spec: { ...web, maxSize: 100_000 },
    async expects(site) {
      await expectStatus(site, 200, { bytes: 100_000 });
      await expectStatus(site, 413, { bytes: 100_001 });
      await expectStatus(site, 413, { bytes: 100_001, pauseMs: 100 });
    },
    breaks: (call) => isGrpcStream(call) || (isRequest(call) && call.bytes > 100_000),
    denies: ({ flow, method, bytes }) =>
      flow.client.protocol === "http" &&
      flow.transport !== "stream" &&
      method === "POST" &&
      bytes > 100_000,
  },
  ...trialOnly({
    "two-resources": {
      spec: {
        ...web,
        maxSize: 100,
        rules: [{ to: [{ operation: { paths: ["/up"] } }], maxSize: 900 }],
      },
      with: () => [resource("BodyLimit", "all", { maxSize: 500 })],
      async expects(site) {
        await expectStatus(site, 413, { bytes: 101 });
        await expectStatus(site, 200, { path: "/up", bytes: 500 });
        await expectStatus(site, 413, { path: "/up", bytes: 501 });
        expect((await site.request({ protocol: "grpc", bytes: 200 })).grpcStatus).toBe(8);
      },
    },
  }),
};

export const LISTENER_POLICIES: Variants = {
  headers: {
    spec: { ...edge, maxRequestHeadersSize: "32Ki" },
    needs: "gateway",
    async expects(site) {
      const large = (bytes: number) =>
        ({ as: "gateway", headers: { a: "a".repeat(bytes) } }) as const;
      await expectStatus(site, 200, large(10_000));
      await expectStatus(site, 431, large(34_000));
    },
  },
  "short-connections": {
    spec: {
      listeners: ["GATEWAY", "INBOUND", "OUTBOUND"],
      maxRequestsPerConnection: 4,
      maxConnectionDuration: "3s",
    },
    async expects(site) {
      const closes = (results: Result[]) =>
        results.map(({ headers }) => headers.connection === "close");
      const request = { as: "plaintext" } as const;
      expect(closes(await site.repeat(5, request))).toEqual([false, false, false, true, false]);
      await site.sleep(3_100);
      expect(closes(await site.repeat(2, request))).toEqual([true, false]);
    },
  },
  ...trialOnly({
    timeouts: {
      spec: { ...web, idleTimeout: "3s", streamIdleTimeout: "6s", requestBodyTimeout: "2s" },
      with: (site: Place) => [
        resource("ListenerPolicy", "tcp", {
          ports: [site.appPort(PORTS.tcp)],
          tcpIdleTimeout: "3s",
        }),
      ],
      async expects(site) {
        const as = "plaintext";
        const connection = await site.tcp();
        await connection.send();
        const ports = [];
        for (const pauseMs of [0, 2_000, 4_500]) {
          expect(connection.end).toBeUndefined();
          await site.sleep(pauseMs);
          ports.push((await site.request({ as })).localPort);
        }
        expect([ports[0] === ports[1], ports[1] === ports[2]]).toEqual([true, false]);
        expect(connection.end).toBeDefined();
        const upload = await expectStatus(site, 408, { as, bytes: 100, pauseMs: 5_000 });
        expectBetween(upload.ms, 1_950, 3_500);
        const silent = await site.request({ as, app: { afterMs: 20_000 } });
        expect(silent.status).toBeOneOf([408, 504]);
        expectBetween(silent.ms, 5_950, 7_500);
      },
    },
  }),
};
