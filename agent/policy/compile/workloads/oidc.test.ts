import { expect, test } from "bun:test";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { isAllowed } from "#agent/policy/authz/authorize.ts";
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

const HTTP = { method: "GET", path: "/", authority: "a", scheme: "http", ...headerReader([]) };

function compiled(to: object, workload: string, kind: string, spec: string) {
  const resources = readAll(`${JSON.stringify(policy({ to: [{ operation: to }] }))}
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: wiki, labels: { app: wiki } }
spec: { hosts: [a], serviceAccount: wiki, ${workload} }
---
{ apiVersion: networking.istio.io/v1, kind: ${kind}, metadata: { name: a }, spec: { ${spec} } }`);
  const { snapshot, problems } = compileFor("a", { a: "10.0.0.1" }, resources);
  const isDenied = (port: number, more: Partial<AuthzInput> = {}) =>
    !isAllowed(snapshot.workloads[0]?.authorization ?? { deny: [], allow: [] }, {
      caller: { identity: undefined, address: "" },
      destination: { port, address: "" },
      request: undefined,
      ...more,
    });
  return {
    isDenied,
    warned: [...(JSON.stringify(problems).match(/(?<=all but HTTP at port )\d+/g) ?? [])],
  };
}

test("an OIDCAuthentication denies all but HTTP at the app's ports that it covers", () => {
  const ports = [undefined, "TCP", "TLS", "UDP", "HTTP", "TCP"].map((protocol, i) => ({
    port: 81 + i,
    name: `p${i}`,
    protocol,
  }));
  const { isDenied, warned } = compiled(
    { hosts: ["wiki.test"], notPorts: ["86"] },
    `process: { user: wiki }, services: [{ name: wiki, ports: ${JSON.stringify(ports)} }]`,
    "Sidecar",
    'workloadSelector: { labels: { app: wiki } }, ingress: [{ port: { number: 85, name: a, protocol: TCP }, defaultEndpoint: "127.0.0.1:85" }]',
  );
  expect(ports.map(({ port }) => port).filter((port) => !isDenied(port))).toEqual([86]);
  expect(isDenied(81, { request: HTTP })).toBe(false);
  expect(warned).toEqual(["81", "82", "83", "84", "85"]);
});

test("an OIDCAuthentication denies dynamic ports, unless it names other ports", () => {
  const workload = "process: { user: wiki }, dynamicPorts: 20000-29999";
  const isDenied = (to: object) =>
    compiled(to, workload, "Sidecar", 'egress: [{ hosts: ["*/*"] }]').isDenied(20_001);
  expect([isDenied({ paths: ["/a"] }), isDenied({ ports: ["80"] })]).toEqual([true, false]);
});

test.each([
  [{ paths: ["/a"] }, [true, true, true], ["22", "443"]],
  [{ hosts: ["wiki.test"] }, [false, true, false], ["443"]],
])("an OIDCAuthentication for %j denies a gateway's opaque traffic by SNI", (to, denied, ports) => {
  const { isDenied, warned } = compiled(
    to,
    "process: { agent: true }",
    "Gateway",
    'selector: { app: wiki }, servers: [{ hosts: ["*"], port: { number: 22, name: a, protocol: TCP } }, { hosts: ["*.test"], port: { number: 443, name: b, protocol: TLS }, tls: { mode: PASSTHROUGH } }]',
  );
  const byName = ["wiki.test", "git.test"].map((serverName) => isDenied(443, { serverName }));
  expect([[isDenied(22), ...byName], warned]).toEqual([denied, ports]);
});
