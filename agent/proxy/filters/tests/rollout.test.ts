// Tests a Rollout in the data path of one agent without a server: the traffic split, and the
// rollback of a bad version.

import { describe, expect, test } from "bun:test";
import type { RolloutStatus } from "#agent/api/ironmesh/rollout-status.ts";
import { COUNTER } from "#agent/policy/rollout-counters.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { responding } from "#test/support/http/http-conversation.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { changeWorkload, pluginConfig } from "#test/support/plugins/plugin-hop.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";

const [OLD, NEW] = ["192.0.2.1", "192.0.2.2"] as const;
const SHOP = `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: shop }
spec:
  hosts: [shop.example]
  ports: [{ number: 80, name: http, protocol: HTTP }]
  resolution: STATIC
  endpoints: [{ address: ${OLD}, labels: { version: v1 } }, { address: ${NEW}, labels: { version: v2 } }]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: shop }
spec:
  host: shop.example
  subsets: [{ name: v1, labels: { version: v1 } }, { name: v2, labels: { version: v2 } }]
`;
const rollout = (more = "") => `---
apiVersion: ironmesh.dev/v1
kind: Rollout
metadata: { name: shop }
spec:
  from: { host: shop.example, subset: v1 }
  to: { host: shop.example, subset: v2 }
${more}`;
const at = (weight: number): RolloutStatus => ({
  phase: "running",
  step: 0,
  weight,
  sinceMs: 7,
  reason: "",
});

interface App {
  readonly status?: (nth: number) => number;
  readonly fields?: string;
  /** Delay before the response. Infinity means never. */
  readonly afterMs?: number | undefined;
}

/** One client with one connection. */
class Shop extends DocumentMesh {
  readonly requests: Record<string, number> = { [OLD]: 0, [NEW]: 0 };
  readonly #client: TextEnd;

  constructor(text: string, weight: number, apps: { [address: string]: App } = {}) {
    super(`${SHOP}${text}`, { status: at(weight) });
    for (const address of [OLD, NEW]) this.#serve(address, apps[address] ?? {});
    this.#client = this.dial("shop.example", 80);
  }

  #serve(address: string, app: App): void {
    const { status = () => 200 } = app;
    this.fabric.host(address).listen(80, (stream) => {
      const end = new TextEnd().attach(stream);
      const response = responding(() => {
        const nth = this.requests[address] ?? 0;
        this.requests[address] = nth + 1;
        return `HTTP/1.1 ${status(nth)} X\r\n${app.fields ?? ""}content-length: ${address.length}\r\n\r\n${address}`;
      });
      end.onText = () => {
        const text = response(end);
        const { afterMs = 0 } = app;
        if (text === undefined || afterMs === Number.POSITIVE_INFINITY) return;
        if (afterMs === 0) end.send(text);
        else this.clock.after(afterMs, () => end.send(text));
      };
    });
  }

  get isRolledBack(): boolean {
    const [rollout] = this.client.plane.view?.snapshot.rollouts ?? [];
    return this.client.plane.deps.slots.read(rollout?.slots[COUNTER.stopped] ?? 0) === 1;
  }

  /** Sends a request and returns the response. */
  request(fields = "", client = this.#client): string {
    client.send(`GET / HTTP/1.1\r\nhost: shop.example\r\n${fields}\r\n`);
    this.clock.until(() => /\r\n\r\n192.0.2.\d$/.test(client.text));
    return client.take();
  }

  /** Sends each request from a new client, which waits without a timeout. */
  requestConcurrently(times: number): void {
    for (let i = 0; i < times; i++) {
      this.dial("shop.example", 80).send("GET / HTTP/1.1\r\nhost: shop.example\r\n\r\n");
      this.clock.pass(10);
    }
  }

  requestMany(times: number, fields = ""): void {
    for (let i = 0; i < times; i++) this.request(fields);
    expect(this.bugs).toEqual([]);
  }
}

const ROUTE = (route: string) => `---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: shop }
spec:
  hosts: [shop.example]
  http:
    - match: [{ headers: { tester: { exact: "yes" } } }]
      route: [{ destination: { host: shop.example, subset: v2 } }]
    - route: ${route}
`;
const [TO_V1, TO_ALL, TO_BOTH] = [
  "[{ destination: { host: shop.example, subset: v1 } }]",
  "[{ destination: { host: shop.example } }]",
  "[{ weight: 40, destination: { host: shop.example, subset: v1 } }, { weight: 60, destination: { host: shop.example, subset: v2 } }]",
];

describe("a Rollout's share", () => {
  test.each([
    ["no route", ""],
    ["a route to the old version", ROUTE(TO_V1)],
    ["a route to the service", ROUTE(TO_ALL)],
    ["a route to both", ROUTE(TO_BOTH)],
  ])("applies with %s", (_what, route) => {
    for (const [weight, least, most] of [
      [0, 0, 0],
      [10, 20, 60],
      [100, 400, 400],
    ] as const) {
      const shop = new Shop(`${route}${rollout()}`, weight);
      shop.requestMany(400);
      expect(shop.requests[NEW]).toBeGreaterThanOrEqual(least);
      expect(shop.requests[NEW]).toBeLessThanOrEqual(most);
    }
  });

  test("does not affect a rule that routes directly to the new version", () => {
    const shop = new Shop(`${ROUTE(TO_V1)}${rollout()}`, 0);
    expect(shop.request("tester: yes\r\n")).toEndWith(NEW);
    expect(shop.request()).toEndWith(OLD);
  });

  test("keeps a client on its version with a cookie that the agent sets", () => {
    const shop = new Shop(rollout("  cookie: group\n"), 50);
    const versions = new Set<string>();
    for (let i = 0; i < 20; i++) {
      const first = shop.request();
      const cookie = /set-cookie: (group=[0-9a-f]{16}); Path=\/; HttpOnly/.exec(first)?.[1];
      const version = first.slice(-9);
      versions.add(version);
      for (let again = 0; again < 5; again++) {
        const response = shop.request(`cookie: a=b; ${cookie}\r\n`);
        expect(response).toEndWith(version);
        expect(response).not.toContain("set-cookie");
      }
    }
    expect(versions.size).toBe(2);
  });
});

describe("an agent rolls back a version on its own", () => {
  const once = (share: number) => (nth: number) => (nth % share === 0 ? 500 : 200);
  test.each<[string, App, (requests: number) => number, number]>([
    ["that always fails", { status: () => 503, afterMs: 20 }, (requests) => requests, 600],
    [
      "that fails 1 in 20",
      { status: once(20), afterMs: 20 },
      (requests) => Math.ceil(requests / 20),
      4_000,
    ],
    ["that takes three times as long", { afterMs: 60 }, (requests) => requests, 600],
  ])("%s, before 100 requests are affected", (_what, app, sufferedOf, count) => {
    for (const weight of [20, 50]) {
      const shop = new Shop(rollout(), weight, { [OLD]: { afterMs: 20 }, [NEW]: app });
      shop.requestMany(count);
      const requests = shop.requests[NEW] ?? 0;
      expect(sufferedOf(requests)).toBeLessThan(100);
      shop.requestMany(200);
      expect(shop.requests[NEW]).toBe(requests);
    }
  });

  test("that never responds, before it holds more than a few requests", () => {
    const shop = new Shop(rollout(), 50, { [NEW]: { afterMs: Number.POSITIVE_INFINITY } });
    shop.requestConcurrently(200);
    expect(shop.requests).toEqual({ [NEW]: 20, [OLD]: 180 });
  });

  test("that is frozen, while its HTTP/1.1 clients give up with a FIN", () => {
    const app = { afterMs: Number.POSITIVE_INFINITY };
    const shop = new Shop(rollout(), 50, { [NEW]: app });
    for (let i = 0; i < 200; i++) {
      const client = shop.dial("shop.example", 80);
      client.send("GET / HTTP/1.1\r\nhost: shop.example\r\n\r\n");
      shop.clock.after(2_000, () => client.stream?.close());
      shop.clock.pass(200);
    }
    expect(shop.isRolledBack).toBe(true);
  });

  test("that stops responding after a long healthy period, before it holds more than a few requests", () => {
    const app = { afterMs: 20 };
    const shop = new Shop(rollout(), 50, { [OLD]: { afterMs: 20 }, [NEW]: app });
    shop.requestMany(3_000);
    const good = shop.requests[NEW] ?? 0;
    app.afterMs = Number.POSITIVE_INFINITY;
    shop.requestConcurrently(400);
    expect((shop.requests[NEW] ?? 0) - good).toBeWithin(20, 40);
  });

  test("that fails after a long healthy period", () => {
    let isBad = false;
    const app = { afterMs: 20, status: () => (isBad ? 500 : 200) };
    const shop = new Shop(rollout(), 50, { [OLD]: { afterMs: 20 }, [NEW]: app });
    shop.requestMany(7_000);
    const good = shop.requests[NEW] ?? 0;
    expect(good).toBeGreaterThan(3_000);
    isBad = true;
    shop.requestMany(1_000);
    expect((shop.requests[NEW] ?? 0) - good).toBeLessThan(100);
  });

  const retried = ROUTE(TO_V1).replace(/$/, '      retries: { attempts: 3, retryOn: "5xx" }\n');
  test.each<[string, App, string, string]>([
    ["whose failures are hidden by retries", { status: once(2) }, retried, ""],
    ["that rejects every request", { status: () => 404 }, "", ""],
    [
      "whose gRPC calls fail",
      { fields: "content-type: application/grpc\r\ngrpc-status: 14\r\n" },
      "",
      "content-type: application/grpc\r\n",
    ],
  ])("%s", (_what, app, route, fields) => {
    const shop = new Shop(`${route}${rollout()}`, 50, { [NEW]: app });
    shop.requestMany(400, fields);
    expect(shop.requests[NEW]).toBeWithin(5, 100);
  });

  test("permanently, even if its routes change afterwards", () => {
    const shop = new Shop(rollout(), 50, { [NEW]: { status: () => 500 } });
    shop.requestMany(100);
    const requests = shop.requests[NEW] ?? 0;
    expect(requests).toBeWithin(5, 50);
    shop.apply(`${SHOP}${ROUTE(TO_BOTH)}${rollout()}`);
    shop.requestMany(100);
    expect(shop.requests[NEW]).toBe(requests);
  });

  test.each<[string, App]>([
    ["fail", { status: once(7), afterMs: 30 }],
    ["reject requests", { status: (nth) => (nth % 3 === 0 ? 404 : 200) }],
  ])("but not an equal version, if both %s", (_what, app) => {
    const shop = new Shop(rollout(), 50, { [OLD]: app, [NEW]: app });
    shop.requestMany(5_000);
    expect(shop.requests[NEW]).toBeGreaterThan(2_300);
  });
});

test("an agent rolls back a slow version of a service whose client has a plug-in", async () => {
  const shop = new Shop(rollout(), 50, { [OLD]: { afterMs: 20 }, [NEW]: { afterMs: 60 } });
  const code = { is: "lua", source: "function envoy_on_request() end" } as const;
  installPlugins(shop.client.plane, await sandboxRuntime(shop.clock));
  changeWorkload(shop.client, { plugins: [pluginConfig("script", { code })] });
  shop.requestMany(300);
  expect(shop.requests[NEW]).toBeLessThan(100);
});
