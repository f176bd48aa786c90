// VirtualServices: timeouts and retries (docs/reference/traffic.md#how-often-an-app-receives-a-request).
import { expect } from "bun:test";
import {
  expectAfter,
  expectBetween,
  SLACK_MS,
} from "#test/simulation/world/trials/expectations.ts";
import type { Request, Site } from "#test/simulation/world/trials/site.ts";
import type { Reply, Script } from "#test/simulation/world/trials/site-app.ts";
import { isLong, trialOnly, type Variants } from "#test/simulation/world/variant.ts";
import { routes, to } from "./documents.ts";

/** The first attempt gets `reply`, and the others succeed. */
export const once =
  (reply: Reply): Script =>
  ({ attempt }) =>
    attempt === 0 ? reply : {};

/** Each case has the attempts that reach the app, and the client's status. */
export async function expectAttempts(
  site: Site,
  cases: readonly [attempts: number, status: number, Request][],
): Promise<void> {
  for (const [i, [attempts, status, request]] of cases.entries()) {
    const result = await site.request(request);
    const actual = [result.attempts, result.grpcStatus ?? result.status];
    expect(actual, `case ${i}: ${JSON.stringify(request)}`).toEqual([attempts, status]);
  }
}

const forGets = (retries: object) =>
  routes({ match: [{ method: { exact: "GET" } }], route: [to()], retries }, { route: [to()] });
/** Each condition has its own path. */
const CONDITIONS = [
  "gateway-error",
  "retriable-4xx",
  "418",
  "reset",
  "internal",
  "connect-failure",
];

export const RETRIES: Variants = {
  "no-retries": {
    spec: routes({ route: [to()], retries: { attempts: 0 } }),
    async expects(site) {
      await expectAttempts(site, [[1, 14, { protocol: "grpc", app: once({ grpcStatus: 14 }) }]]);
      // A request that no app has received needs no retry policy.
      await site.stopApp("v1");
      for (const result of await site.repeat(8, { bytes: 100 }))
        expect(result).toMatchObject({ status: 200, version: "v2" });
      site.startApp("v1");
    },
  },
  "per-try-timeout": {
    spec: forGets({ attempts: 2, perTryTimeout: "5s", retryOn: "reset" }),
    async expects(site) {
      const [first, all, none] = await Promise.all([
        site.request({ app: once({ afterMs: 30_000 }) }),
        site.request({ app: { afterMs: 30_000 } }),
        site.request({ app: { afterMs: 4_000 } }),
      ]);
      expect([first, all, none].map(({ status, attempts }) => [status, attempts])).toEqual([
        [200, 2],
        [504, 3],
        [200, 1],
      ]);
      expectAfter(first.ms, 5_000);
      expectAfter(all.ms, 15_000);
    },
    timesOut: true,
    breaks: isLong,
    waits: isLong,
  },
  retries: {
    spec: forGets({ attempts: 3, retryOn: "5xx" }),
    async expects(site) {
      await expectAttempts(site, [
        [4, 500, { app: { status: 500 } }],
        [1, 404, { app: once({ status: 404 }) }],
        [1, 503, { bytes: 10, app: once({ status: 503 }) }],
      ]);
      for (const { status, arrivals } of await site.repeat(8, { app: once({ status: 503 }) }))
        expect([status, ...arrivals.map(({ version }) => version).sort()]).toEqual([
          200,
          "v1",
          "v2",
        ]);
    },
  },
  timeout: {
    spec: routes({ route: [to()], timeout: "5s" }),
    async expects(site) {
      const [late, grpc, timely] = await Promise.all([
        site.request({ app: { afterMs: 20_000 } }),
        site.request({ protocol: "grpc", app: { afterMs: 20_000 } }),
        site.request({ app: { afterMs: 4_000 } }),
      ]);
      expect([late.status, late.attempts, timely.status]).toEqual([504, 1, 200]);
      expect(grpc.grpcStatus).toBeOneOf([4, 14]);
      await site.sleep(SLACK_MS);
      for (const { ms, seen, startMs } of [late, grpc]) {
        expectAfter(ms, 5_000);
        // The app learns of it too.
        expectAfter((seen?.endedMs ?? 0) - startMs, 5_000);
      }
    },
    timesOut: true,
    breaks: isLong,
  },
  ...trialOnly({
    "retry-conditions": {
      spec: routes(
        ...CONDITIONS.map((retryOn) => ({
          match: [{ uri: { exact: `/${retryOn}` } }],
          route: [to()],
          retries: { attempts: 1, retryOn },
        })),
      ),
      expects: (site) =>
        expectAttempts(site, [
          ...[502, 503, 504].map((status): [number, number, Request] => [
            2,
            200,
            { path: "/gateway-error", bytes: 30_000, app: once({ status }) },
          ]),
          [1, 500, { path: "/gateway-error", app: once({ status: 500 }) }],
          [2, 200, { path: "/retriable-4xx", app: once({ status: 409 }) }],
          [1, 400, { path: "/retriable-4xx", app: once({ status: 400 }) }],
          [2, 418, { path: "/418", app: { status: 418 } }],
          [1, 503, { path: "/418", app: once({ status: 503 }) }],
          [1, 500, { path: "/reset", app: once({ status: 500 }) }],
          [1, 503, { path: "/connect-failure", bytes: 10, app: once({ resets: true }) }],
          [2, 0, { path: "/internal", protocol: "grpc", app: once({ grpcStatus: 13 }) }],
          [1, 14, { path: "/internal", protocol: "grpc", app: once({ grpcStatus: 14 }) }],
        ]),
    },
    "timeout-with-retries": {
      spec: routes(
        {
          match: [{ uri: { exact: "/backoff" } }],
          route: [to()],
          retries: { attempts: 6, retryOn: "5xx", backoff: "1s" },
        },
        { route: [to()], timeout: "5s", retries: { attempts: 9, retryOn: "5xx" } },
      ),
      async expects(site) {
        const result = await site.request({ app: { status: 500, afterMs: 2_000 } });
        expect([result.status, result.attempts]).toEqual([504, 3]);
        expectAfter(result.ms, 5_000);
        // Each pause is random, below 1, 3, 7 and then 10 s.
        const paused = await site.request({ path: "/backoff", app: { status: 500 } });
        expect(paused.attempts).toBe(7);
        expectBetween(paused.ms, 1_500, 45_000);
      },
    },
  }),
};
