// Tests compiling the JWT rules for one workload.
import { expect, test } from "bun:test";
import type { RequestAuthenticationSpec } from "#agent/api/security/request-authentication.ts";
import { compileTokenRules } from "./request-authentication.ts";

const KEYS = { jwks: '{"keys":[]}' };
const policy = (title: string, spec: RequestAuthenticationSpec) => {
  const [namespace = "", name = ""] = title.split("/");
  return { name, namespace, labels: {}, title, spec };
};
const rulesFor = (...policies: ReturnType<typeof policy>[]) =>
  compileTokenRules(policies, { namespace: "shop", labels: { app: "orders" } }, "istio-system");

test("rules of the namespace and the root namespace are merged and sorted by issuer", () => {
  const rules = rulesFor(
    policy("shop/a", { jwtRules: [{ issuer: "b", ...KEYS }] }),
    policy("istio-system/b", { jwtRules: [{ issuer: "a", ...KEYS }] }),
    policy("other/c", { jwtRules: [{ issuer: "c", ...KEYS }] }),
    policy("shop/d", {
      selector: { matchLabels: { app: "cart" } },
      jwtRules: [{ issuer: "d", ...KEYS }],
    }),
    policy("istio-system/e", {
      selector: { matchLabels: { app: "orders" } },
      jwtRules: [{ issuer: "b", ...KEYS }],
    }),
  );
  expect(rules.map(({ issuer, policy: of }) => `${issuer} ${of}`)).toEqual([
    "a istio-system/b",
    "b shop/a",
    "b istio-system/e",
  ]);
});

test("a token is read from Authorization or access_token unless a location is named", () => {
  const [plain, named] = rulesFor(
    policy("shop/a", {
      jwtRules: [
        { issuer: "a", ...KEYS },
        { issuer: "b", ...KEYS, fromCookies: ["session"], fromHeaders: [{ name: "X-Jwt" }] },
      ],
    }),
  );
  expect(plain?.from).toEqual([
    { is: "header", name: "authorization", prefix: "bearer " },
    { is: "param", name: "access_token" },
  ]);
  expect(named?.from).toEqual([
    { is: "header", name: "x-jwt", prefix: "" },
    { is: "cookie", name: "session" },
  ]);
});

test("a rule without keys uses the issuer's discovery document", () => {
  const url = (rule: NonNullable<RequestAuthenticationSpec["jwtRules"]>[number]) =>
    rulesFor(policy("shop/a", { jwtRules: [rule] }))[0]?.keys;
  expect(url({ issuer: "https://id.example.com/" })).toEqual({
    is: "url",
    url: "https://id.example.com/.well-known/openid-configuration",
    timeoutMs: 5_000,
  });
  expect(url({ issuer: "a", jwksUri: "http://b/keys", timeout: "1s" })).toEqual({
    is: "url",
    url: "http://b/keys",
    timeoutMs: 1_000,
  });
});
