// Tests evaluation of compiled AuthorizationPolicies for requests and connections.

import { describe, expect, test } from "bun:test";
import type { Authorization, AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import { isOpen } from "#agent/policy/authorization-rules.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import { matchingSteps } from "#agent/policy/match/matching-steps.ts";
import type { Caller, RequestView } from "#agent/policy/request-view.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import { authorizeConnection, authorizeRequest } from "./authorize.ts";
import { matchesPattern } from "./patterns.ts";

const PAGE: Caller = { identity: "spiffe://lab/ns/default/sa/productpage", address: "10.0.0.1" };
const CURL: Caller = { identity: "spiffe://lab/ns/shop/sa/curl", address: "10.0.0.2" };
const ANONYMOUS: Caller = { identity: undefined, address: "192.0.2.9" };
const AT = { port: 9080, address: "10.0.0.5" };
const GET: RequestView = {
  method: "GET",
  path: "/reviews/1?x=/admin",
  authority: "Reviews:9080",
  scheme: "http",
  ...headerReader([["x-team", "blue"]]),
};

const rule = (given: Partial<AuthorizationRule> = {}): AuthorizationRule => ({
  from: [],
  to: [],
  when: [],
  ...given,
});
const allow = (...rules: AuthorizationRule[]): Authorization => ({
  deny: [],
  allow: [{ policy: "default/allow", rules }],
});
const deny = (...rules: AuthorizationRule[]): Authorization => ({
  deny: [{ policy: "default/deny", rules }],
  allow: [],
});
const allows = (policy: Authorization, caller: Caller, request = GET): boolean =>
  authorizeRequest(policy, caller, AT, request).allowed;

describe("order", () => {
  test("without any policy all callers are allowed", () => {
    const none: Authorization = { deny: [], allow: [] };
    expect(isOpen(none)).toBe(true);
    expect(allows(none, ANONYMOUS)).toBe(true);
    expect(authorizeConnection(none, ANONYMOUS, AT)).toEqual({ allowed: true });
  });

  test("ALLOW without rules allows no caller, and with one empty rule allows all", () => {
    expect(allows(allow(), PAGE)).toBe(false);
    expect(allows(allow(rule()), ANONYMOUS)).toBe(true);
  });

  test("DENY without rules denies no caller, and with one empty rule denies all", () => {
    expect(allows(deny(), ANONYMOUS)).toBe(true);
    expect(allows(deny(rule()), PAGE)).toBe(false);
  });

  test("DENY takes precedence over ALLOW, and is named in the denial", () => {
    const both = { ...allow(rule()), deny: deny(rule()).deny };
    expect(authorizeRequest(both, PAGE, AT, GET)).toEqual({
      allowed: false,
      policy: "default/deny",
      reason: "denied by default/deny",
    });
  });

  test("a denial names all ALLOW policies that did not match, and an admission names the one that did", () => {
    const two: Authorization = {
      deny: [],
      allow: [
        { policy: "default/a", rules: [] },
        { policy: "istio-system/b", rules: [rule({ from: [{ namespaces: ["default"] }] })] },
      ],
    };
    expect(authorizeRequest(two, CURL, AT, GET)).toEqual({
      allowed: false,
      policy: "default/a, istio-system/b",
      reason: "not allowed by default/a, istio-system/b",
    });
    expect(authorizeRequest(two, PAGE, AT, GET)).toEqual({
      allowed: true,
      policy: "istio-system/b",
    });
  });
});

test("a policy for some ports does not affect other ports", () => {
  const elsewhere = { ...AT, port: 1 };
  const of = (ports: number[]) => ({ policy: "default/some", ports, rules: [] });
  const closed: Authorization = { deny: [], allow: [of([AT.port])] };
  expect(authorizeRequest(closed, PAGE, AT, GET).allowed).toBe(false);
  expect(authorizeRequest(closed, PAGE, elsewhere, GET)).toEqual({ allowed: true });
  const denied: Authorization = { deny: [{ ...of([1]), rules: [rule()] }], allow: [] };
  expect(authorizeRequest(denied, PAGE, AT, GET).allowed).toBe(true);
  expect(authorizeRequest(denied, PAGE, elsewhere, GET).allowed).toBe(false);
  expect(authorizeRequest({ deny: [], allow: [of([1]), ...closed.allow] }, PAGE, AT, GET)).toEqual({
    allowed: false,
    policy: "default/some",
    reason: "not allowed by default/some",
  });
});

describe("source", () => {
  const from = (source: AuthorizationRule["from"][number]) => allow(rule({ from: [source] }));

  test("principals are identities without spiffe://; a caller without one matches none, not even *", () => {
    expect(allows(from({ principals: ["lab/ns/default/sa/productpage"] }), PAGE)).toBe(true);
    expect(allows(from({ principals: ["lab/ns/default/*"] }), CURL)).toBe(false);
    expect(allows(from({ principals: ["*"] }), CURL)).toBe(true);
    expect(allows(from({ principals: ["*"] }), ANONYMOUS)).toBe(false);
    expect(allows(from({ principals: ["*/sa/curl"] }), CURL)).toBe(true);
  });

  test("notPrincipals matches a caller without an identity", () => {
    expect(allows(from({ notPrincipals: ["*"] }), ANONYMOUS)).toBe(true);
    expect(allows(from({ notPrincipals: ["*"] }), PAGE)).toBe(false);
  });

  test("namespaces come from the identity", () => {
    expect(allows(from({ namespaces: ["default", "x*"] }), PAGE)).toBe(true);
    expect(allows(from({ namespaces: ["default"] }), CURL)).toBe(false);
    expect(allows(from({ notNamespaces: ["shop"] }), CURL)).toBe(false);
    expect(allows(from({ namespaces: ["*"] }), ANONYMOUS)).toBe(false);
  });

  test("a * in a namespace matches any text, at any position", () => {
    const all = ["def*lt", "*ef*", "d*a*t", "*default", "**", "default*"];
    expect(all.map((one) => allows(deny(rule({ from: [{ namespaces: [one] }] })), PAGE))).toEqual(
      all.map(() => false),
    );
    const none = ["def*x", "*efx*", "x*", "", "a*t", "defaul", "d*ta"];
    expect(none.map((one) => allows(from({ notNamespaces: [one] }), PAGE))).toEqual(
      none.map(() => true),
    );
    const when = [{ key: { is: "source.namespace" }, values: ["d*lt"] }] as const;
    expect(allows(deny(rule({ when })), PAGE)).toBe(false);
  });

  test("ipBlocks match the connection's source address", () => {
    expect(allows(from({ ipBlocks: ["10.0.0.0/31"] }), PAGE)).toBe(true);
    expect(allows(from({ ipBlocks: ["10.0.0.0/31"] }), CURL)).toBe(false);
    expect(allows(from({ notIpBlocks: ["192.0.2.9"] }), ANONYMOUS)).toBe(false);
    expect(allows(from({ ipBlocks: ["::/0"] }), PAGE)).toBe(false);
  });

  test("all fields of one source must match, and any one of several sources", () => {
    const strict = { principals: ["*"], ipBlocks: ["192.0.2.0/24"] };
    expect(allows(from(strict), PAGE)).toBe(false);
    expect(allows(allow(rule({ from: [strict, { namespaces: ["default"] }] })), PAGE)).toBe(true);
  });
});

describe("operation", () => {
  const to = (operation: AuthorizationRule["to"][number]) => allow(rule({ to: [operation] }));

  test("methods, ports and paths match, and a path excludes the query", () => {
    expect(allows(to({ methods: ["GET"], ports: [9080], paths: ["/reviews/*"] }), PAGE)).toBe(true);
    expect(allows(to({ methods: ["get"] }), PAGE)).toBe(false);
    expect(allows(to({ ports: [80] }), PAGE)).toBe(false);
    expect(allows(to({ notPorts: [9080] }), PAGE)).toBe(false);
    expect(allows(to({ paths: ["*/admin"] }), PAGE)).toBe(false);
    expect(allows(to({ notPaths: ["/reviews/1"] }), PAGE)).toBe(false);
    expect(allows(to({ notMethods: ["DELETE"] }), PAGE)).toBe(true);
  });

  test("hosts are compared without regard to case, their port included", () => {
    expect(allows(to({ hosts: ["reviews:9080"] }), PAGE)).toBe(true);
    expect(allows(to({ hosts: ["REVIEWS:*"] }), PAGE)).toBe(true);
    expect(allows(to({ hosts: ["reviews"] }), PAGE)).toBe(false);
    expect(allows(to({ notHosts: ["reviews*"] }), PAGE)).toBe(false);
  });
});

describe("when", () => {
  const when = (...conditions: AuthorizationRule["when"]) => allow(rule({ when: conditions }));
  const team = { is: "header", name: "x-team" } as const;

  test("every condition must match", () => {
    expect(allows(when({ key: team, values: ["blue", "red"] }), PAGE)).toBe(true);
    expect(allows(when({ key: team, values: ["red"] }), PAGE)).toBe(false);
    expect(
      allows(
        when(
          { key: team, values: ["blue"] },
          { key: { is: "source.namespace" }, values: ["shop"] },
        ),
        PAGE,
      ),
    ).toBe(false);
  });

  test("an absent header fails values and satisfies notValues", () => {
    const absent = { is: "header", name: "x-absent" } as const;
    expect(allows(when({ key: absent, values: ["*"] }), PAGE)).toBe(false);
    expect(allows(when({ key: absent, notValues: ["*"] }), PAGE)).toBe(true);
  });

  test("* requires only that a header is present, even if empty", () => {
    const debug = { is: "header", name: "x-debug" } as const;
    const empty = { ...GET, header: () => "" };
    expect(allows(deny(rule({ when: [{ key: debug, values: ["*"] }] })), PAGE, empty)).toBe(false);
    expect(allows(when({ key: debug, notValues: ["*"] }), PAGE, empty)).toBe(false);
    expect(allows(when({ key: debug, values: ["a*", "*a"] }), PAGE, empty)).toBe(false);
  });

  test("source.ip takes CIDR blocks, and other keys take patterns", () => {
    expect(allows(when({ key: { is: "source.ip" }, values: ["10.0.0.0/24"] }), PAGE)).toBe(true);
    expect(allows(when({ key: { is: "source.ip" }, notValues: ["10.0.0.0/24"] }), PAGE)).toBe(
      false,
    );
    expect(allows(when({ key: { is: "source.principal" }, values: ["*/productpage"] }), PAGE)).toBe(
      true,
    );
    expect(allows(when({ key: { is: "destination.port" }, values: ["9080"] }), PAGE)).toBe(true);
    expect(allows(when({ key: { is: "destination.port" }, notValues: ["90*"] }), PAGE)).toBe(false);
  });
});

describe("opaque TCP", () => {
  const connects = (policy: Authorization, caller: Caller): boolean =>
    authorizeConnection(policy, caller, AT).allowed;
  const readers = rule({ from: [{ namespaces: ["default"] }], to: [{ methods: ["GET"] }] });

  test("an ALLOW rule with any HTTP part never matches, even if another operation would", () => {
    expect(connects(allow(readers), PAGE)).toBe(false);
    expect(connects(allow(rule({ to: [{ ports: [9080] }, { paths: ["/"] }] })), PAGE)).toBe(false);
    expect(connects(allow(rule({ to: [{ ports: [9080] }] })), PAGE)).toBe(true);
    const when = [{ key: { is: "header", name: "x" }, notValues: ["y"] }] as const;
    expect(connects(allow(rule({ when })), PAGE)).toBe(false);
  });

  test("CUSTOM denies opaque TCP that it matches, even if its provider fails open", () => {
    const provider = { name: "gate", failsOpen: true } as ExtAuthzProvider;
    const policies = [{ policy: "default/custom", rules: [readers] }];
    const custom = { deny: [], allow: [], extAuthz: [{ provider, policies }] };
    expect(authorizeConnection(custom, PAGE, AT)).toEqual({
      allowed: false,
      policy: "default/custom",
      reason: "ext_authz provider gate checks only HTTP, and this traffic is not HTTP",
    });
    expect(connects(custom, CURL)).toBe(true);
    expect(allows(custom, PAGE)).toBe(true);
  });

  test("a DENY rule is matched without its HTTP parts", () => {
    expect(connects(deny(readers), PAGE)).toBe(false);
    expect(connects(deny(readers), CURL)).toBe(true);
    expect(connects(deny(rule({ to: [{ methods: ["GET"], ports: [1] }] })), PAGE)).toBe(true);
  });
});

test("patterns: exact, prefix*, *suffix, and * for anything that is not empty", () => {
  expect(["a", "a*", "*a", "*"].map((pattern) => matchesPattern(pattern, "a"))).toEqual([
    true,
    true,
    true,
    true,
  ]);
  expect(matchesPattern("*", "")).toBe(false);
  expect(matchesPattern("a*c", "abc")).toBe(false);
  // Istio checks the first character first.
  expect(matchesPattern("*b*", "ab*")).toBe(true);
  expect(matchesPattern("*b*", "*bc")).toBe(false);
});

test("a condition on :authority reads the request's host in lower case", () => {
  const when = [{ key: { is: "header", name: ":authority" }, values: ["reviews:9080"] }] as const;
  expect(allows(deny(rule({ when })), PAGE)).toBe(false);
});

test("remoteIpBlocks match an opaque connection's own address, also behind trusted proxies", () => {
  const policy = allow(rule({ from: [{ remoteIpBlocks: [PAGE.address] }] }));
  const at = { ...AT, trustedProxies: 1 };
  expect([PAGE, CURL].map((caller) => authorizeConnection(policy, caller, at).allowed)).toEqual([
    true,
    false,
  ]);
});

test("a list of address blocks is parsed only for the first request", () => {
  const ipBlocks = [PAGE.address];
  const policy = allow(rule({ from: [{ ipBlocks }] }));
  expect(allows(policy, PAGE)).toBe(true);
  ipBlocks.pop();
  expect(allows(policy, PAGE)).toBe(true);
});

test("rules and sources count as work even without patterns, so that a large policy must yield", () => {
  const before = matchingSteps.total;
  allows(allow(...Array(100).fill(rule({ from: [{ principals: [] }] }))), PAGE);
  expect(matchingSteps.total - before).toBe(200);
});

test("an exemption for GET does not exempt HEAD from a DENY", () => {
  const policy = deny(rule({ to: [{ notMethods: ["GET"] }] }));
  expect(allows(policy, PAGE, { ...GET, method: "HEAD" })).toBe(false);
});

test.each(["/OPEN", "/open/"])("an ALLOW of /open does not admit %s", (path) => {
  expect(allows(allow(rule({ to: [{ paths: ["/open"] }] })), PAGE, { ...GET, path })).toBe(false);
});

test("a denial names the policy that denies the path as it was sent", () => {
  const policy = { ...allow(), deny: deny(rule({ to: [{ paths: ["/admin"] }] })).deny };
  expect(authorizeRequest(policy, PAGE, AT, { ...GET, path: "/admin;a" })).toMatchObject({
    allowed: false,
    policy: "default/allow",
  });
});
