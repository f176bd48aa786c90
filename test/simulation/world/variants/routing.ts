// VirtualServices: matches, splits, edits and local responses (docs/reference/resources/virtualservice.md).
import { expect } from "bun:test";
import { AUTHORIZER_PORT, PORTS } from "#test/simulation/world/calls.ts";
import {
  count,
  expectAfter,
  expectBetween,
  expectSpread,
  expectStatus,
  expectSuccesses,
} from "#test/simulation/world/trials/expectations.ts";
import type { Request, Site } from "#test/simulation/world/trials/site.ts";
import { is, isRequest, trialOnly, type Variants } from "#test/simulation/world/variant.ts";
import { GUEST, resource, routes, to } from "./documents.ts";

const ORIGIN = "https://web.example";
/** A route that tells the app its name. */
const named = (name: string, ...match: object[]) => ({
  ...(match.length > 0 && { match }),
  route: [to()],
  headers: { request: { set: { "x-route": name } } },
});

export async function expectRoutes(site: Site, cases: readonly [string, Request][]): Promise<void> {
  for (const [name, request] of cases) {
    const { seen } = await site.request(request);
    expect(seen?.headers["x-route"] ?? "none", JSON.stringify(request)).toBe(name);
  }
}

const MATCHES: Variants = {
  "by-path": {
    spec: routes(
      named("exact", { uri: { exact: "/a" } }),
      named("prefix", { uri: { prefix: "/a" } }),
      named("regex", { uri: { regex: "/b[0-9]+" } }),
      named("any-case", { uri: { prefix: "/Case" }, ignoreUriCase: true }),
      named("query", { queryParams: { q: { exact: "1" } } }, { queryParams: { r: {} } }),
      named("both", { uri: { prefix: "/c" }, method: { exact: "POST" } }),
    ),
    async expects(site) {
      const paths = {
        ...{ "/a": "exact", "/a?x=1": "exact", "/ab": "prefix", "/b12": "regex" },
        ...{ "/cASE/1": "any-case", "/?x=0&q=1": "query", "/?r=2": "query" },
      };
      await expectRoutes(site, [
        ...Object.entries(paths).map(([path, name]): [string, Request] => [name, { path }]),
        ["both", { path: "/c", bytes: 10 }],
        ["exact", { path: "/a", protocol: "h2c" }],
      ]);
      for (const path of ["/A", "/b12x", "/x/a", "/?q=12", "/c"])
        await expectStatus(site, 404, { path });
    },
  },
  "by-client": {
    spec: routes(
      named("exact", { headers: { "x-a": { exact: "1" }, "x-b": { prefix: "yes" } } }),
      named("without", { headers: { "x-c": {} }, withoutHeaders: { "x-d": { exact: "1" } } }),
      named("authority", { authority: { prefix: "web:" } }),
      named("port", { port: PORTS.grpc }),
      named("labels", { sourceLabels: { app: "bob" } }),
      named("namespace", { sourceNamespace: GUEST.namespace }),
      named("rest"),
    ),
    expects: (site) =>
      expectRoutes(site, [
        ["exact", { headers: { "X-A": "1", "x-b": "yes!" } }],
        ["rest", { headers: { "x-a": "1" } }],
        ["rest", { headers: { "x-a": "12", "x-b": "yes" } }],
        ["rest", { headers: { "x-a": "1", "x-b": "oh yes" } }],
        ["without", { headers: { "x-c": "0", "x-d": "2" } }],
        ["rest", { headers: { "x-c": "0", "x-d": "1" } }],
        ["authority", { authority: `web:${PORTS.http}` }],
        ["port", { protocol: "grpc" }],
        ["labels", { as: "bob" }],
        ["namespace", { as: "guest" }],
      ]),
  },
  // docs/reference/precedence.md
  "two-namespaces": {
    spec: { ...routes(named("own")), exportTo: ["."] },
    with: ({ namespace }) => [
      resource("VirtualService", "public-1", routes(named("first"))),
      resource("VirtualService", "public-2", routes(named("second"))),
      resource(
        "VirtualService",
        namespace,
        {
          hosts: [`authorizer.${namespace}.mesh`],
          exportTo: ["."],
          http: [{ directResponse: { status: 418 } }],
        },
        { namespace: GUEST.namespace },
      ),
    ],
    async expects(site) {
      await expectRoutes(site, [
        ["own", {}],
        ["first", { as: "guest" }],
      ]);
      const other = { to: `authorizer.${site.namespace}.mesh`, port: AUTHORIZER_PORT };
      expect((await site.request({ ...other, as: "guest" })).status).toBe(418);
      expect((await site.request(other)).status).toBe(200);
    },
  },
  delegate: {
    spec: routes({ match: [{ uri: { prefix: "/a" } }], delegate: { name: "a" } }, named("rest")),
    with: () => [
      resource("VirtualService", "a", {
        http: [named("b", { uri: { prefix: "/a/b" } }), named("a")],
      }),
    ],
    expects: (site) =>
      expectRoutes(site, [
        ["b", { path: "/a/b" }],
        ["a", { path: "/a/c" }],
        ["rest", { path: "/b" }],
      ]),
  },
  weights: {
    spec: {
      ...routes(
        {
          match: [{ uri: { exact: "/all" } }],
          route: [0, 100].map((weight, i) => ({ ...to(`v${i + 1}`), weight })),
        },
        {
          route: [
            { ...to("v1"), weight: 1, headers: { response: { set: { "x-side": "v1" } } } },
            { ...to("v2"), weight: 4, headers: { response: { set: { "x-side": "v2" } } } },
          ],
        },
      ),
      tcp: [{ route: [0, 100].map((weight, i) => ({ ...to(`v${i + 1}`), weight })) }],
    },
    async expects(site) {
      await expectSpread(site, ["v2"], { path: "/all" });
      for (let i = 0; i < 6; i++) expect(await site.dial()).toBe("v2");
      const results = await site.repeat(120);
      // 24 on average, and these bounds are over 4.5 standard deviations away.
      expectBetween(results.filter(({ version }) => version === "v1").length, 4, 46);
      for (const { headers, version } of results) expect(headers["x-side"]).toBe(version);
    },
  },
};

const EDITS: Variants = {
  edits: {
    spec: routes(
      { match: [{ uri: { prefix: "/old" } }], route: [to()], rewrite: { uri: "/new" } },
      { match: [{ uri: { exact: "/host" } }], route: [to()], rewrite: { authority: "a.example" } },
      {
        route: [to()],
        headers: {
          request: { set: { "x-set": "new" }, add: { "x-add": "2" }, remove: ["x-gone"] },
          response: { set: { "x-set": "new" }, add: { "x-add": "2" }, remove: ["x-gone"] },
        },
      },
    ),
    async expects(site) {
      expect((await site.request({ path: "/old/a?b=1" })).seen?.path).toBe("/new/a?b=1");
      expect((await site.request({ path: "/host" })).seen?.headers.host).toBe("a.example");
      const headers = { "x-set": "old", "x-add": "1", "x-gone": "1" };
      for (const request of [{}, { protocol: "grpc" }] as const) {
        const result = await site.request({ ...request, headers, app: { headers } });
        for (const fields of [result.seen?.headers, result.headers]) {
          expect(fields).toMatchObject({
            "x-set": "new",
            "x-add": expect.stringMatching(/^1, ?2$/),
          });
          expect(fields).not.toHaveProperty("x-gone");
        }
      }
    },
  },
  // Without an edit, only the fields of one hop change.
  unedited: {
    spec: routes({ route: [to()] }),
    async expects(site) {
      const headers = { connection: "x-hop", "x-hop": "1", "x-end": "a, b", cookie: "a=1; b=2" };
      const { seen, ...response } = await site.request({
        path: "/a%20b?c=%2F",
        headers,
        app: { headers },
      });
      expect(seen?.path).toBe("/a%20b?c=%2F");
      for (const fields of [seen?.headers, response.headers]) {
        expect(fields).toMatchObject({ "x-end": "a, b", cookie: "a=1; b=2" });
        expect(fields).not.toHaveProperty("x-hop");
      }
      const sized = { headers: { "content-length": "50" } };
      expect((await site.request({ protocol: "grpc", ...sized, app: sized })).grpcStatus).toBe(0);
      // These responses have a length but no body, and their connection stays usable.
      const app = { headers: { "content-length": "10" } };
      for (const protocol of [{}, { protocol: "h2c" }] as const) {
        const head = await site.request({ ...protocol, method: "HEAD", app });
        const cached = await site.request({ ...protocol, app: { ...app, status: 304 } });
        const empty = await site.request({ ...protocol, app: { status: 204 } });
        expect([head, cached, empty].map(({ status, body }) => status + body)).toEqual([
          "200",
          "304",
          "204",
        ]);
        expect(head.headers["content-length"]).toBe("10");
      }
    },
  },
  "local-responses": {
    spec: routes(
      { match: [{ uri: { exact: "/moved" } }], redirect: { uri: "/here", authority: "a.example" } },
      { match: [{ uri: { exact: "/tls" } }], redirect: { scheme: "https", redirectCode: 308 } },
      {
        match: [{ uri: { exact: "/grpc" } }],
        route: [to()],
        fault: { abort: { grpcStatus: "NOT_FOUND", percentage: { value: 100 } } },
      },
      {
        match: [{ uri: { exact: "/never" } }],
        route: [to()],
        fault: { abort: { httpStatus: 500, percentage: { value: 0 } } },
      },
      { directResponse: { status: 418, body: { string: "tea" } } },
    ),
    async expects(site) {
      const moved = await expectStatus(site, 301, { path: "/moved?a=1" });
      expect(moved.headers.location).toBe("http://a.example/here?a=1");
      const secure = await expectStatus(site, 308, { path: "/tls" });
      expect(secure.headers.location).toMatch(/^https:\/\/web\..*\/tls$/);
      expect((await site.request({ path: "/grpc", protocol: "grpc" })).grpcStatus).toBe(5);
      expectSuccesses(await site.repeat(5, { path: "/never" }));
      expect((await expectStatus(site, 418, {})).body).toBe("tea");
    },
  },
  cors: {
    spec: routes({
      route: [to()],
      corsPolicy: { allowOrigins: [{ exact: ORIGIN }], allowMethods: ["PUT"], maxAge: "1m" },
    }),
    async expects(site) {
      const preflight = (origin: string) =>
        site.request({
          method: "OPTIONS",
          headers: { origin, "access-control-request-method": "PUT" },
        });
      expect(await preflight(ORIGIN)).toMatchObject({
        attempts: 0,
        headers: { "access-control-allow-methods": "PUT", "access-control-max-age": "60" },
      });
      const other = await preflight("https://other.example");
      expect([other.attempts, other.headers["access-control-allow-origin"]]).toEqual([
        1,
        undefined,
      ]);
    },
  },
};

export const ROUTES: Variants = {
  v1: {
    spec: routes({ route: [to("v1")] }),
    async expects(site) {
      await expectSpread(site, ["v1"]);
      await expectSpread(site, ["v1"], { as: "guest", protocol: "grpc" });
    },
    usesSubsets: true,
    needsV1: ({ flow }) => flow.transport.startsWith("http"),
  },
  "by-header": {
    spec: routes(
      {
        match: [{ headers: { "x-call": { regex: ".*[0-4]" } }, sourceLabels: { app: "alice" } }],
        route: [to("v1")],
      },
      { route: [to()] },
    ),
    async expects(site) {
      const spread = async (as: "alice" | "bob", id: string) => {
        const results = await site.repeat(24, { as, suffix: id });
        return new Set(results.map(({ version }) => version)).size;
      };
      expect([await spread("alice", "4"), await spread("alice", "45")]).toEqual([1, 2]);
      expect(await spread("bob", "4")).toBe(2);
    },
    usesSubsets: true,
    needsV1: (call) => is("alice")(call) && isRequest(call) && call.id % 10 < 5,
  },
  tcp: {
    spec: { hosts: ["web"], tcp: [{ match: [{ port: PORTS.tcp }], route: [to("v1")] }] },
    async expects(site) {
      for (let i = 0; i < 10; i++) expect(await site.dial()).toBe("v1");
    },
    usesSubsets: true,
    needsV1: ({ flow }) => flow.client.protocol === "tcp" && flow.last === undefined,
  },
  // No prediction can know that the app rejects this header.
  "bad-header": {
    spec: routes({ route: [to()], headers: { request: { add: { "x-fail": "1" } } } }),
    expects: async (site) => expect((await site.request()).seen?.headers["x-fail"]).toBe("1"),
    breaks: isRequest,
  },
  mirror: {
    spec: routes({
      route: [to()],
      mirror: { host: "authorizer", port: { number: AUTHORIZER_PORT } },
      mirrorPercentage: { value: 30 },
    }),
    async expects(site) {
      // The mirror fails this path.
      const results = await site.repeat(60, { path: "/broken", bytes: 50 });
      await site.sleep(1_000);
      expect(count(results, 200)).toBe(60);
      expectBetween(results.flatMap(({ copies }) => copies).length, 2, 36);
      for (const { copies, body } of results)
        for (const copy of copies) expect(copy.body).toBe(body);
    },
  },
  rewrite: {
    spec: routes({
      route: [to()],
      headers: { request: { set: { "x-route": "1" } }, response: { remove: ["date"] } },
      rewrite: { uriRegexRewrite: { match: "Echo$", rewrite: "EchoAgain" } },
      corsPolicy: { allowOrigins: [{ exact: ORIGIN }] },
    }),
    async expects(site) {
      expect(await site.request({ path: "/Echo", headers: { origin: ORIGIN } })).toMatchObject({
        seen: { path: "/EchoAgain", headers: { "x-route": "1" } },
        headers: { "access-control-allow-origin": ORIGIN },
      });
    },
  },
  delay: {
    spec: routes({
      route: [to()],
      fault: { delay: { fixedDelay: "300ms", percentage: { value: 30 } } },
    }),
    async expects(site) {
      await site.repeat(10);
      const delayed = (await site.repeat(60)).filter(({ ms }) => ms >= 295);
      expectBetween(delayed.length, 2, 36);
      for (const { ms } of delayed) expectAfter(ms, 300);
    },
  },
  abort: {
    spec: routes({
      route: [to()],
      fault: { abort: { httpStatus: 503, percentage: { value: 100 } } },
    }),
    async expects(site) {
      await expectStatus(site, 503, {});
      expect((await site.request({ protocol: "grpc" })).grpcStatus).toBe(14);
    },
    breaks: isRequest,
  },
  ...trialOnly({ ...MATCHES, ...EDITS }),
};
