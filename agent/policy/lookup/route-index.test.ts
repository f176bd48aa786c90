// Tests the path index over HTTP routes.

import { expect, spyOn, test } from "bun:test";
import fc from "fast-check";
import { NO_HEADERS } from "#agent/policy/default-route.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import type { HttpMatch, HttpRoute } from "#agent/policy/routing.ts";
import { routeIn } from "./match-route.ts";
import { RouteIndex } from "./route-index.ts";

const request = (path: string): RequestView => ({
  method: "GET",
  path,
  authority: "a",
  scheme: "http",
  ...headerReader([]),
});
const route = (match: HttpMatch, i: number): HttpRoute => ({
  name: `${i}`,
  matches: Object.keys(match).length === 0 ? [] : [match],
  headers: NO_HEADERS,
  action: { is: "direct", status: 200, body: "" },
});

const path = fc
  .array(fc.constantFrom("/", "a", "b", "A", "?", "//", "ab"), { maxLength: 6 })
  .map((parts) => `/${parts.join("")}`);
const match = fc.oneof(
  { weight: 8, arbitrary: fc.record({ is: fc.constantFrom("exact", "prefix"), value: path }) },
  { weight: 1, arbitrary: fc.constant({ is: "regex", value: "/a.*" }) },
);
const matches = fc.oneof(
  {
    weight: 20,
    arbitrary: fc.record({ uri: match, ignoreUriCase: fc.constantFrom(undefined, true) }),
  },
  { weight: 1, arbitrary: fc.constant({}) },
);

test("the index finds the same route as a linear search", () => {
  let found = 0;
  fc.assert(
    fc.property(
      fc.array(matches, { minLength: 14, maxLength: 40 }),
      fc.array(path),
      (all, paths) => {
        const routes = all.map((one, i) => route(one as HttpMatch, i));
        const index = new RouteIndex(routes);
        for (const one of [...paths, ...paths]) {
          const wanted = routeIn(routes, request(one));
          if (wanted !== undefined) found++;
          expect(index.find(request(one))).toBe(wanted as HttpRoute);
        }
      },
    ),
    { numRuns: 300 },
  );
  expect(found).toBeGreaterThan(500);
});

test("the index still finds routes after thousands of unknown paths", () => {
  const routes = Array.from({ length: 20 }, (_, i) =>
    route({ uri: { is: "prefix", value: `/${i}/` } }, i),
  );
  const index = new RouteIndex(routes);
  for (let i = 0; i < 5_000; i++) index.find(request(`/made-up-${i}/`));
  expect(index.find(request("/7/x"))?.name).toBe("7");
});

test("the index keeps no part of a long path, whose length the client chooses", () => {
  const routes = Array.from({ length: 20 }, (_, i) =>
    route({ uri: { is: "prefix", value: `/${i}/` } }, i),
  );
  const index = new RouteIndex(routes);
  const set = spyOn(Map.prototype, "set");
  const found = [`/7/${"a".repeat(2_000)}`, "/8/a"].map((one) => index.find(request(one))?.name);
  const keys = set.mock.calls.map(([key]) => key);
  set.mockRestore();
  expect([found, keys]).toEqual([["7", "8"], ["/8"]]);
});
