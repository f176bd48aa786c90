// Tests authorization by JWT claims and request principals.
import { describe, expect, test } from "bun:test";
import type { AuthorizationPolicySpec } from "#agent/api/security/security.ts";
import {
  compiled,
  engineDecision,
  explainQuery,
  OPAQUE,
  PAGE,
  request,
} from "#test/support/policy/policy-calls.ts";
import type { Claims } from "./end-user.ts";
import { isPrincipalOf } from "./end-user.ts";

const ALICE: Claims = {
  iss: "https://login.example.com/realms/shop",
  sub: "alice",
  aud: ["orders", "cart"],
  azp: "web",
  scope: ["read", "write"],
  groups: ["support", 7],
  admin: true,
  address: { city: "Bonn" },
};

describe("requestPrincipals", () => {
  const is = (pattern: string, claims: Claims = ALICE) => isPrincipalOf(pattern, { claims });

  test("the last slash separates issuer and subject", () => {
    expect(is("https://login.example.com/realms/shop/alice")).toBe(true);
    expect(is("https://login.example.com/realms/shop/bob")).toBe(false);
    expect(is("https://login.example.com/realms/alice")).toBe(false);
    expect(is("alice")).toBe(false);
  });

  test("a pattern ends or begins with a star", () => {
    for (const one of ["*", "*/alice", "*shop/alice", "*ice"])
      expect([one, is(one)]).toEqual([one, true]);
    for (const one of ["https://login.example.com/realms/shop/*", `${ALICE["iss"]}/al*`])
      expect([one, is(one)]).toEqual([one, true]);
    // If no slash follows, the issuer's own slash is the last one: `https://*` requires the issuer
    // `https:/`.
    for (const one of ["*/bob", "*cart/alice", "*bob", "https://*", "https://login.example.com/*"])
      expect([one, is(one)]).toEqual([one, false]);
  });

  test("both claims must be there, also for `*`", () => {
    expect(is("*", { iss: "a" })).toBe(false);
    expect(is("*", { sub: "a" })).toBe(false);
    expect(is("*", { iss: "a", sub: "" })).toBe(false);
    expect(is("*", { iss: "a", sub: 7 })).toBe(false);
  });
});

describe("JWT conditions in a policy", () => {
  const allows = (spec: AuthorizationPolicySpec, claims?: Claims, view = request()): boolean =>
    engineDecision(
      compiled({ "default/a": spec }),
      explainQuery(PAGE, { ...view, user: claims && { claims } }),
    ).allowed;
  const when = (key: string, ...values: string[]): AuthorizationPolicySpec => ({
    rules: [{ when: [{ key: `request.auth.${key}`, values }] }],
  });

  test("claims match as a string, or as one string of a list", () => {
    expect(allows(when("claims[sub]", "al*"), ALICE)).toBe(true);
    expect(allows(when("claims[groups]", "support"), ALICE)).toBe(true);
    expect(allows(when("claims[scope]", "write"), ALICE)).toBe(true);
    expect(allows(when("claims[address][city]", "Bonn"), ALICE)).toBe(true);
    expect(allows(when("audiences", "cart"), ALICE)).toBe(true);
    expect(allows(when("presenter", "web"), ALICE)).toBe(true);
    expect(allows(when("principal", "*/alice"), ALICE)).toBe(true);
  });

  test("a number or a boolean matches no wildcard, and objects and inherited properties match nothing", () => {
    expect(allows(when("claims[admin]", "*"), ALICE)).toBe(false);
    expect(allows(when("claims[groups]", "7"), ALICE)).toBe(true);
    expect(allows(when("claims[address]", "*"), ALICE)).toBe(false);
    expect(allows(when("claims[constructor][name]", "*"), ALICE)).toBe(false);
    expect(allows(when("claims[sub][length]", "*"), ALICE)).toBe(false);
  });

  test("a request without a token matches no ALLOW rule for users, and `notRequestPrincipals: *` denies it", () => {
    const users = { from: [{ source: { requestPrincipals: ["*"] } }] };
    expect(allows({ rules: [users] })).toBe(false);
    expect(allows({ rules: [users] }, ALICE)).toBe(true);
    const anonymous = { from: [{ source: { notRequestPrincipals: ["*"] } }] };
    expect(allows({ action: "DENY", rules: [anonymous] })).toBe(false);
    expect(allows({ action: "DENY", rules: [anonymous] }, ALICE)).toBe(true);
    expect(allows(when("claims[sub]", "*"))).toBe(false);
  });

  test("an ALLOW rule about users never admits an opaque connection, a DENY rule refuses it", () => {
    const rules = [{ from: [{ source: { requestPrincipals: ["*"] } }] }];
    const isAllowed = (spec: AuthorizationPolicySpec) =>
      engineDecision(compiled({ "default/a": spec }), explainQuery(PAGE, OPAQUE)).allowed;
    expect(isAllowed({ rules })).toBe(false);
    expect(isAllowed(when("claims[sub]", "*"))).toBe(false);
    expect(isAllowed({ action: "DENY", rules })).toBe(false);
  });
});
