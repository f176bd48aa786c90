import { expect, test } from "bun:test";
import { authorizationPolicySpec } from "./security.ts";

const to = (operation: object) => ({ to: [{ operation }] });
const from = (source: object) => ({ from: [{ source }] });
const when = (key: string, value: string) => ({ when: [{ key, values: [value] }] });
const errorsOf = (rule: object) =>
  authorizationPolicySpec
    .safeParse({ action: "DENY", rules: [rule] })
    .error?.issues.map(({ message }) => message);

test.each([
  [to({ methods: ["get"] }), "upper case"],
  [to({ notMethods: ["GET,POST"] }), "one method"],
  [to({ paths: ["admin*"] }), "begins with"],
  [to({ paths: ["/a?debug=1"] }), "without its query"],
  [to({ paths: ["/a/../b"] }), "segments"],
  [to({ paths: ["/a b"] }), "%20"],
  [to({ paths: ["/api/*/admin"] }), "{*}"],
  [to({ paths: ["*admin*"] }), "no wildcard"],
  [to({ hosts: ["https://a.test"] }), "without a scheme"],
  [to({ hosts: ["*.a.test:*"] }), "one `*`"],
  [to({ ports: ["80"], notPorts: ["80", "81"] }), "notPorts excludes"],
  [from({ principals: ["shop/web"] }), "TRUST_DOMAIN"],
  [from({ principals: ["cluster.local/ns/*/sa/web"] }), "one `*`"],
  [from({ principals: ["cluster.local/shop/web"] }), "TRUST_DOMAIN"],
  [from({ namespaces: ["Shop"] }), "lower case"],
  [from({ requestPrincipals: ["ann@a.test"] }), "ISSUER/SUBJECT"],
  [when("source.principal", "web"), "TRUST_DOMAIN"],
  [when("request.headers[user-agent]", "*bot*"), "one `*`"],
  [when("connection.sni", "a.test:443"), "no port"],
  [when("request.headers[X_Envoy_Internal]", "true"), "Envoy writes"],
])("the rule %j is rejected", (rule, advice) => {
  expect(errorsOf(rule)).toEqual([expect.stringContaining(advice)]);
});

test("unusual values that can match are accepted", () => {
  const paths = ["*", "*.php", "/a/{*}/b"];
  const rule = {
    ...to({ methods: ["M-SEARCH", "P*"], hosts: ["[::1]:80", "a.test:*"], paths }),
    ...from({ principals: ["*/sa/web", "spiffe://a/ns/b/sa/c"], namespaces: ["a*b"] }),
    ...when("request.headers[accept]", "*/*"),
  };
  expect(errorsOf(rule)).toBeUndefined();
});

test("a partner's principal may have any path", () => {
  const principals = ["acme.example/billing", "spiffe://acme/billing/eu"];
  expect(errorsOf(from({ principals }))).toBeUndefined();
});
