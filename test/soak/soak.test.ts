// Soak test: moderate mixed traffic through two real agents, including careless and
// hostile clients. The agents' memory and descriptors must stay flat, every response must be right,
// and the descriptors must be released at the end. IRONMESH_SOAK_SECONDS sets the duration.
// `npm run test:large` runs it for half an hour.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { PATIENCE } from "#test/support/base/patience.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { SoakOutcome } from "./soak-load.ts";

const SECONDS = Number(process.env["IRONMESH_SOAK_SECONDS"] ?? 120);
const RATE = Number(process.env["IRONMESH_SOAK_RATE"] ?? 300);
/**
 * The share of the run that is ignored as warm-up, because first-time loading, compiling and
 * pooling are not leaks.
 */
const WARM_SHARE = 0.2;
/**
 * The allowed ratio between the medians of the last fifth and the first fifth after warm-up. In a
 * run of a few minutes the heap has not levelled off yet.
 */
const GROWTH_MAX = SECONDS >= 900 ? 1.1 : 1.5;
/**
 * With this rule, pooled request connections close after 3 s. The mesh connection that carried
 * them, and a connection to an app, close after a minute. The descriptors that may remain beyond
 * the initial ones are for DNS, the server and a health check.
 */
const POOLS = `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: soak, namespace: default }
spec: { host: web, trafficPolicy: { connectionPool: { http: { idleTimeout: 3s } } } }
`;
const KEPT_MAX = 4;
/** A data thread opens netlink sockets for routes and for the socket table at their first use. */
const KEPT_PER_THREAD = 2;
const POOLS_END_MS = 150_000;
const HOSTS = ["a", "b"] as const satisfies readonly Member[];

interface Sample {
  readonly rss: number;
  readonly fds: number;
}

const median = (values: readonly number[]): number =>
  values.toSorted((a, b) => a - b)[Math.floor(values.length / 2)] ?? Number.NaN;

/** The medians of a fraction of the samples. */
function window(samples: readonly Sample[], from: number, to: number): Sample {
  const part = samples.slice(Math.floor(samples.length * from), Math.ceil(samples.length * to));
  return { rss: median(part.map((one) => one.rss)), fds: median(part.map((one) => one.fds)) };
}

setDefaultTimeout((SECONDS * PATIENCE + 600) * 1_000);
const can = await canRun("the soak");
let mesh: Mesh;

beforeAll(async () => {
  if (can) mesh = await Mesh.up();
});
afterAll(() => mesh?.down());

describe.skipIf(!can)(`${SECONDS} s of traffic`, () => {
  test("leave memory and descriptors flat, with no wrong response", async () => {
    const job = {
      host: (await mesh.vipOf("web.default.mesh")).vip4,
      port: 80,
      echoHost: (await mesh.vipOf("raw.default.mesh")).vip4,
      echoPort: 9000,
      seconds: SECONDS,
      rate: RATE,
    };
    await mesh.apply(POOLS);
    for (const host of HOSTS) await mesh.logErrorsOnly(host);
    const sampleOf = (host: Member): Sample => ({
      rss: mesh.rssOf(host),
      fds: mesh.descriptorsOf(host),
    });
    const before = { a: sampleOf("a"), b: sampleOf("b") };
    const samples = { a: [] as Sample[], b: [] as Sample[] };
    const sampling = setInterval(
      () => {
        for (const host of HOSTS) samples[host].push(sampleOf(host));
      },
      Math.max(250, SECONDS),
    );
    const source = new URL("./soak-load.ts", import.meta.url).pathname;
    const command = ["node", await mesh.hosts.nodeProgram(source), JSON.stringify(job)];
    const ran = await mesh.hosts.run(
      "a",
      command,
      { uid: UID.client },
      (SECONDS * PATIENCE + 120) * 1_000,
    );
    clearInterval(sampling);
    if (ran.code !== 0) throw new Error(`the load: ${ran.stderr}`);
    const outcome = JSON.parse(ran.stdout) as SoakOutcome;
    console.log("soak:", JSON.stringify(outcome.done));
    for (const host of HOSTS) {
      const first = window(samples[host], WARM_SHARE, WARM_SHARE + 0.2);
      const last = window(samples[host], 0.8, 1);
      const mb = (bytes: number): string => (bytes / 1e6).toFixed(1);
      const course = samples[host].filter((_, nth, all) => nth % Math.ceil(all.length / 20) === 0);
      console.log(`agent ${host}: RSS ${course.map(({ rss }) => mb(rss)).join(" ")} MB`);
      console.log(
        `agent ${host}: RSS ${mb(before[host].rss)} MB idle, ${mb(first.rss)} then ${mb(last.rss)} MB; descriptors ${before[host].fds} idle, ${first.fds} then ${last.fds}`,
      );
      expect(last.rss / first.rss).toBeLessThan(GROWTH_MAX);
      expect(last.fds / first.fds).toBeLessThan(GROWTH_MAX);
      const threads = (await mesh.status(host))?.workers ?? 0;
      const kept = before[host].fds + KEPT_MAX + KEPT_PER_THREAD * threads;
      await eventually(
        `agent ${host} has its descriptors back`,
        () => mesh.descriptorsOf(host) <= kept,
        POOLS_END_MS,
      );
      expect(await mesh.metric(host, "ironmesh_internal_errors_total")).toBe(0);
    }
    expect(outcome.wrong).toEqual([]);
    expect(outcome.wrongs).toBe(0);
    const done = Object.values(outcome.done).reduce((sum, count) => sum + count, 0);
    expect(done).toBe(SECONDS * RATE);
  });
});
