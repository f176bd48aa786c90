import { expect, test } from "bun:test";
import { ruleMatches } from "#agent/policy/authz/clauses.ts";
import { failClosedForm } from "#agent/policy/fail-closed/closed-form.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import { compileFor, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { resource } from "#test/support/gateway/login-mesh.ts";

const selector = { matchLabels: { app: "wiki" } };
const policy = (spec: object = {}) =>
  resource(
    "OIDCAuthentication",
    { selector, issuer: "https://id.test", clientId: "a", credentialName: "a", ...spec },
    "wiki",
    "default",
  );

test.each([
  [{ selector: undefined }, "must have a selector"],
  [{ issuer: "http://id.test" }, "must be an https URL"],
  [{ clientSecret: "secret" }, "clientSecret"],
  [{ to: [{ operation: { hosts: ["wiki.test:8443"] } }] }, "must have no port"],
  [{ authorizationParams: [{ name: "redirect_uri", value: "a" }] }, "is set by the agent"],
  [{ callbackPath: "/a/../b" }, "must be a path"],
  [{ logoutPath: "/oauth2/callback" }, "must differ"],
])("an OIDCAuthentication with %j is rejected", (spec, reason) => {
  expect(() => readAll(JSON.stringify(policy(spec)))).toThrow(reason);
});

test("an OIDCAuthentication with an unknown field denies all traffic to its workloads", () => {
  const { document } = failClosedForm(policy({ session: { idleTimeout: "1m" } }));
  expect(document?.spec).toEqual({ selector, action: "DENY", rules: [{}] });
});

test("an OIDCAuthentication denies opaque traffic at a port without a protocol, and warns about TCP", () => {
  const resources = readAll(`${JSON.stringify(policy())}
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: wiki, labels: { app: wiki } }
spec:
  hosts: [a]
  serviceAccount: wiki
  process: { user: wiki }
  services: [{ name: wiki, ports: [{ port: 81, name: a }, { port: 82, name: b, protocol: TCP }] }]`);
  const { snapshot, problems } = compileFor("a", { a: "10.0.0.1" }, resources);
  const http = { method: "GET", path: "/", authority: "a", scheme: "http", ...headerReader([]) };
  const isDenied = (port: number, request?: typeof http) => {
    const input = {
      caller: { identity: undefined, address: "" },
      destination: { port, address: "" },
      request,
    };
    return snapshot.workloads[0]?.authorization.deny[0]?.rules.some((rule) =>
      ruleMatches(rule, input, "deny"),
    );
  };
  expect([isDenied(81), isDenied(81, http), isDenied(82)]).toEqual([true, false, false]);
  expect(JSON.stringify(problems)).toContain("does not protect port 82");
});
