// Tests matching HTTP and TCP routes, and choosing weighted destinations.

import { describe, expect, spyOn, test } from "bun:test";
import fc from "fast-check";
import { NO_HEADERS } from "#agent/policy/default-route.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import type { HttpMatch, HttpRoute, StringMatch } from "#agent/policy/routing.ts";
import type { ServicePort, Snapshot } from "#agent/policy/snapshot.ts";
import { pickDestination, routeHttp, routeIn, routeTcp } from "./match-route.ts";
import { Tables } from "./tables.ts";

const request = (given: Partial<RequestView> & { headers?: Record<string, string> } = {}) => ({
  method: "GET",
  path: "/",
  authority: "reviews:9080",
  scheme: "http",
  ...headerReader(Object.entries(given.headers ?? {})),
  ...given,
});

const routesOf = (...matches: readonly HttpMatch[]): HttpRoute[] =>
  matches.map((match, i) => ({
    name: `${i}`,
    matches: [match],
    action: { is: "direct", status: 200, body: "" },
    headers: NO_HEADERS,
  }));
const matchesHttp = (match: HttpMatch, given: RequestView): boolean =>
  routeIn(routesOf(match), given) !== undefined;

const uri = (value: string, is: "exact" | "prefix" | "regex" = "exact"): HttpMatch => ({
  uri: { is, value },
});

describe("uri", () => {
  test("exact and regex match the whole path without its query", () => {
    expect(matchesHttp(uri("/a"), request({ path: "/a?b=/a" }))).toBe(true);
    expect(matchesHttp(uri("/a"), request({ path: "/a/b" }))).toBe(false);
    expect(matchesHttp(uri("/a|/b", "regex"), request({ path: "/b?x" }))).toBe(true);
    expect(matchesHttp(uri("/a", "regex"), request({ path: "/ab" }))).toBe(false);
    expect(matchesHttp(uri("a", "regex"), request({ path: "/a" }))).toBe(false);
  });

  test("a prefix matches text, not segments", () => {
    expect(matchesHttp(uri("/foo", "prefix"), request({ path: "/foobar" }))).toBe(true);
    expect(matchesHttp(uri("/foo", "prefix"), request({ path: "/fo" }))).toBe(false);
  });

  test("matching is case-sensitive unless ignoreUriCase is set, which does not affect regexes", () => {
    expect(matchesHttp(uri("/Foo"), request({ path: "/foo" }))).toBe(false);
    const loose = { ignoreUriCase: true };
    expect(matchesHttp({ ...uri("/Foo"), ...loose }, request({ path: "/fOO" }))).toBe(true);
    expect(matchesHttp({ ...uri("/F", "prefix"), ...loose }, request({ path: "/foo" }))).toBe(true);
    expect(matchesHttp({ ...uri("/F", "regex"), ...loose }, request({ path: "/f" }))).toBe(false);
  });

  test("a regex that RE2 rejects never matches, and a pathological one terminates", () => {
    expect(matchesHttp(uri("(?=a)", "regex"), request({ path: "a" }))).toBe(false);
    const evil = uri("/(a+)+b", "regex");
    expect(matchesHttp(evil, request({ path: `/${"a".repeat(5000)}` }))).toBe(false);
  });

  test("a request that reaches an unusable regex gets no later route", () => {
    for (const value of ["(?=a)", "a{600}b{600}"]) {
      const without = { withoutHeaders: [{ name: "x", match: { is: "regex", value } as const }] };
      expect(routeIn(routesOf(uri(value, "regex"), {}), request())).toBeUndefined();
      expect(routeIn(routesOf(without), request())).toBeUndefined();
      expect(routeIn(routesOf({}, uri(value, "regex")), request())?.name).toBe("0");
    }
  });

  test("a request that exceeds the budget of its regexes gets no later route", () => {
    const routes = routesOf(...Array(50).fill(uri("(?:.*a){20}b", "regex")), {});
    expect(routeIn(routes, request({ path: `/${"a".repeat(200)}` }))).toBeUndefined();
    expect(routeIn(routes, request({ path: "/short" }))?.name).toBe("50");
  });

  test("reading a long value counts against the budget without a regex too", () => {
    const other = { name: "x", match: { is: "exact", value: "b" } } as const;
    const routes = routesOf(...Array.from({ length: 2_000 }, () => ({ headers: [other] })), {});
    const routeOf = (length: number) =>
      routeIn(routes, request({ headers: { x: "a".repeat(length) } }))?.name;
    expect([routeOf(8_000), routeOf(60_000)]).toEqual(["2000", undefined]);
  });

  test("a query is split once, however many routes read it", () => {
    const other = { name: "x", match: { is: "exact", value: "b" } } as const;
    const routes = routesOf(...Array.from({ length: 20 }, () => ({ queryParams: [other] })));
    const split = spyOn(String.prototype, "split");
    const route = routeIn(routes, request({ path: "/?x=once&x=b" }));
    const splits = split.mock.calls.length;
    split.mockRestore();
    expect([route, splits]).toEqual([undefined, 1]);
  });

  test("the budget suffices for 800 ordinary regexes", () => {
    const matches = Array.from({ length: 800 }, (_, i) =>
      uri(`/api/v1/shops/[^/]+/r${i}`, "regex"),
    );
    const path = "/api/v1/shops/0123456789abcdef/r799";
    expect(routeIn(routesOf(...matches), request({ path }))?.name).toBe("799");
  });
});

describe("headers and other matchers", () => {
  const header = (name: string, value?: string): HttpMatch => ({
    headers: [{ name, match: value === undefined ? { is: "present" } : { is: "exact", value } }],
  });

  test("a header must be present and match, and an empty one counts as present", () => {
    expect(
      matchesHttp(header("end-user", "jason"), request({ headers: { "end-user": "jason" } })),
    ).toBe(true);
    expect(matchesHttp(header("end-user", "jason"), request())).toBe(false);
    expect(matchesHttp(header("x"), request({ headers: { x: "" } }))).toBe(true);
    expect(matchesHttp(header("x"), request())).toBe(false);
  });

  test("withoutHeaders must not match, and an absent header matches no prefix", () => {
    const without: HttpMatch = {
      withoutHeaders: [{ name: "x", match: { is: "prefix", value: "a" } }],
    };
    expect(matchesHttp(without, request())).toBe(true);
    expect(matchesHttp(without, request({ headers: { x: "abc" } }))).toBe(false);
    expect(matchesHttp(without, request({ headers: { x: "cba" } }))).toBe(true);
  });

  test("withoutHeaders treats an absent header as empty, except for a presence match", () => {
    const without = (match: StringMatch): HttpMatch => ({ withoutHeaders: [{ name: "x", match }] });
    expect(matchesHttp(without({ is: "exact", value: "" }), request())).toBe(false);
    expect(matchesHttp(without({ is: "regex", value: ".*" }), request())).toBe(false);
    expect(matchesHttp(without({ is: "regex", value: ".+" }), request())).toBe(true);
    expect(matchesHttp(without({ is: "present" }), request())).toBe(true);
  });

  test("all given matchers must match", () => {
    const all: HttpMatch = {
      ...uri("/a"),
      method: { is: "exact", value: "POST" },
      authority: { is: "prefix", value: "reviews" },
      scheme: { is: "exact", value: "http" },
    };
    expect(matchesHttp(all, request({ path: "/a", method: "POST" }))).toBe(true);
    expect(matchesHttp(all, request({ path: "/a", method: "post" }))).toBe(false);
    expect(matchesHttp(all, request({ path: "/a", method: "POST", scheme: "https" }))).toBe(false);
    expect(matchesHttp(all, request({ path: "/a", method: "POST", authority: "x" }))).toBe(false);
  });

  test("a query parameter matches by its first occurrence, undecoded, and is empty without a value", () => {
    const wants = (name: string, value: string): HttpMatch => ({
      queryParams: [{ name, match: { is: "exact", value } }],
    });
    expect(matchesHttp(wants("a", "1"), request({ path: "/?b=2&a=1&a=3" }))).toBe(true);
    expect(matchesHttp(wants("a", "3"), request({ path: "/?a=1&a=3" }))).toBe(false);
    expect(matchesHttp(wants("a", "%41"), request({ path: "/?a=%41" }))).toBe(true);
    expect(matchesHttp(wants("a", ""), request({ path: "/?a" }))).toBe(true);
    expect(matchesHttp(wants("a", "1"), request({ path: "/a=1" }))).toBe(false);
    expect(matchesHttp(wants("a", "b=c"), request({ path: "/?a=b=c" }))).toBe(true);
  });
});

const route = (name: string, ...matches: HttpMatch[]): HttpRoute => ({
  name,
  matches,
  action: { is: "direct", status: 200, body: name },
  headers: NO_HEADERS,
});
const port = (...httpRoutes: HttpRoute[]): ServicePort => ({
  port: 80,
  name: "http",
  protocol: "http",
  httpRoutes,
  tcpRoutes: [],
  cluster: 7,
});
const workload = (namespace: string, labels: Record<string, string>) => ({
  name: "w",
  namespace,
  identity: "",
  serviceAccount: "",
  labels,
  selector: { is: "uid" as const, uid: 1 },
  outboundPort: 14481,
  ports: [],
  authorization: { deny: [], allow: [] },
});
const tables = new Tables({
  workloads: [
    workload("default", { app: "a", version: "v1" }),
    workload("shop", { app: "b" }),
    workload("constructor", { constructor: "c" }),
  ],
  services: [],
  endpoints: [],
  clusters: [],
  host: { name: "", identity: "", addresses: [] },
} as unknown as Snapshot);

describe("routes of a port", () => {
  test("the first matching route wins, and no match gives no route", () => {
    const routes = port(route("one", uri("/a")), route("two", uri("/b"), uri("/c")));
    expect(routeHttp(tables, 0, routes, request({ path: "/c" }))?.name).toBe("two");
    expect(routeHttp(tables, 0, routes, request({ path: "/a" }))?.name).toBe("one");
    expect(routeHttp(tables, 0, routes, request({ path: "/d" }))).toBeUndefined();
  });

  test("source labels and namespace select by caller, and a process outside any workload matches neither", () => {
    const routes = port(
      route("labels", { sourceLabels: { app: "a" } }),
      route("namespace", { sourceNamespace: "shop" }),
      route("rest"),
    );
    expect(routeHttp(tables, 0, routes, request())?.name).toBe("labels");
    expect(routeHttp(tables, 1, routes, request())?.name).toBe("namespace");
    expect(routeHttp(tables, undefined, routes, request())?.name).toBe("rest");
  });

  test("a caller that no rule applies to gets the default route", () => {
    const routes = port(route("labels", { sourceLabels: { app: "a" }, ...uri("/x") }));
    expect(routeHttp(tables, 1, routes, request())?.name).toBe("default");
    expect(routeHttp(tables, 0, routes, request())).toBeUndefined();
  });

  test("a namespace with its own routes uses them", () => {
    const routes: ServicePort = {
      ...port(route("common")),
      inNamespace: { shop: { httpRoutes: [route("own")], tcpRoutes: [], cluster: 9 } },
    };
    expect(routeHttp(tables, 1, routes, request())?.name).toBe("own");
    expect(routeHttp(tables, 0, routes, request())?.name).toBe("common");
    expect(routeHttp(tables, 2, routes, request())?.name).toBe("common");
    expect([tables.clusterFor(1, routes), tables.clusterFor(0, routes)]).toEqual([9, 7]);
  });

  test("TCP routes are chosen by the address that was dialled", () => {
    const routes: ServicePort = {
      ...port(),
      tcpRoutes: [
        {
          name: "near",
          matches: [{ destinationCidrs: ["10.0.0.0/8", "fd00::/8"] }],
          destinations: [],
        },
        { name: "rest", matches: [], destinations: [] },
      ],
    };
    expect(routeTcp(tables, 0, routes, "10.1.2.3")?.name).toBe("near");
    expect(routeTcp(tables, 0, routes, "fd00::1")?.name).toBe("near");
    expect(routeTcp(tables, 0, routes, "11.0.0.1")?.name).toBe("rest");
  });
});

describe("weights", () => {
  const of = (...weights: number[]) =>
    weights.map((weight, cluster) => ({ cluster, weight, headers: NO_HEADERS }));

  test("shares are exact over the unit interval", () => {
    const counts = [0, 0, 0];
    for (let i = 0; i < 1000; i++) {
      const picked = pickDestination(of(90, 0, 10), i / 1000)?.cluster ?? 0;
      counts[picked] = (counts[picked] ?? 0) + 1;
    }
    expect(counts).toEqual([900, 0, 100]);
  });

  test("a single destination is picked regardless of its weight, and an empty list gives none", () => {
    expect(pickDestination(of(0), 0.5)?.cluster).toBe(0);
    expect(pickDestination([], 0.5)).toBeUndefined();
  });

  test("a destination with weight 0 is not picked if another has a weight", () => {
    const always = fc.property(
      fc.array(fc.nat(2 ** 20), { minLength: 1, maxLength: 8 }),
      fc.double({ min: 0, max: 1, maxExcluded: true, noNaN: true }),
      (weights, unit) => {
        const picked = pickDestination(of(...weights), unit);
        if (weights.length > 1 && weights.some((w) => w > 0))
          expect(picked?.weight).toBeGreaterThan(0);
        else expect(picked).toBeDefined();
      },
    );
    fc.assert(always);
  });
});
