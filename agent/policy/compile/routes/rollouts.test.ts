// Tests the routes that a Rollout compiles to. agent/proxy/filters/tests/rollout.test.ts tests the
// resulting traffic split.
import { expect, test } from "bun:test";
import type { RolloutStatus } from "#agent/api/ironmesh/rollout-status.ts";
import { routesTable } from "#cli/output/snapshot-tables.ts";
import { compileDocuments } from "#test/support/mesh/document-mesh.ts";

const entry = (name: string, versions: readonly string[]) => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: ${name} }
spec:
  hosts: [${name}.example]
  ports: [{ number: 80, name: http, protocol: HTTP }]
  resolution: STATIC
  endpoints: [${versions.map((one, i) => `{ address: 192.0.2.${i + 1}, labels: { version: ${one} } }`).join(", ")}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: ${name} }
spec:
  host: ${name}.example
  subsets: [{ name: v1, labels: { version: v1 } }, { name: v2, labels: { version: v2 } }]
---
`;
const rollout = (from: string, to: string, name = "shop") => `
apiVersion: ironmesh.dev/v1
kind: Rollout
metadata: { name: ${name} }
spec: { from: ${from}, to: ${to} }
---
`;
const [V1, V2] = ["{ host: shop.example, subset: v1 }", "{ host: shop.example, subset: v2 }"];
const SHOP = entry("shop", ["v1", "v2"]);

function compiled(text: string, weight = 10) {
  const status: RolloutStatus = { phase: "running", step: 0, weight, sinceMs: 1, reason: "" };
  const { client, problems } = compileDocuments(text, undefined, undefined, status);
  const routes = routesTable(client).rows.filter(([service]) => service === "shop.example:80");
  const actions = routes.map(([, , , action = ""]) => action.replaceAll("outbound|80|", ""));
  return { actions, warnings: problems.map(({ path, reason }) => `${path} ${reason}`), client };
}

test("the route table shows the effective weights and their Rollout", () => {
  const shop = `${SHOP}${rollout(V1, V2)}`;
  expect(compiled(shop).actions).toEqual([
    "90% v1|shop.example, 10% v2|shop.example by Rollout default/shop",
  ]);
  expect(compiled(shop, 0).actions).toEqual(["v1|shop.example"]);
  expect(compiled(shop, 100).actions).toEqual(["v2|shop.example"]);
});

test("a Rollout can shift between two services", () => {
  const text = `${SHOP}${entry("next", ["v1"])}${rollout("{ host: shop.example }", "{ host: next.example }")}`;
  expect(compiled(text).actions).toEqual([
    "90% |shop.example, 10% |next.example by Rollout default/shop",
  ]);
});

test("other destinations of a route keep their weights", () => {
  const route = `
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: shop }
spec:
  hosts: [shop.example]
  http:
    - route:
        - { weight: 50, destination: { host: next.example } }
        - { weight: 30, destination: ${V1} }
        - { weight: 20, destination: ${V2}, headers: { request: { set: { a: b } } } }
---`;
  const { actions, client } = compiled(`${SHOP}${entry("next", ["v1"])}${route}${rollout(V1, V2)}`);
  expect(actions).toEqual([
    "50% |next.example, 45% v1|shop.example, 5% v2|shop.example by Rollout default/shop",
  ]);
  expect(JSON.stringify(client.services)).toContain('"set":[["a","b"]]');
});

test("a version without endpoints or without a declared subset gets no traffic", () => {
  const absent = compiled(`${entry("shop", ["v1"])}${rollout(V1, V2)}`);
  expect(absent.actions).toEqual(["v1|shop.example"]);
  expect(absent.warnings).toEqual(["spec.to has no endpoint yet, so it gets no request"]);
  expect(compiled(`${entry("shop", ["v2"])}${rollout(V1, V2)}`, 0).actions).toEqual([
    "v2|shop.example",
  ]);
  const strange = compiled(`${SHOP}${rollout(V1, "{ host: shop.example, subset: v9 }")}`);
  expect(strange.actions).toEqual(["|shop.example"]);
  expect(strange.warnings).toEqual([
    "spec.to.subset is not declared by any DestinationRule: no request is shifted",
  ]);
});

test("a Rollout applies to gateway routes", () => {
  const text = `${SHOP}${rollout(V1, V2)}
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge, labels: { istio: ingressgateway } }
spec: { hosts: [client-vm], serviceAccount: edge, process: { agent: true } }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: edge }
spec:
  selector: { istio: ingressgateway }
  servers: [{ port: { number: 8080, name: http, protocol: HTTP }, hosts: ["*"] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: edge }
spec: { hosts: ["*"], gateways: [edge], http: [{ route: [{ destination: { host: shop.example } }] }] }
---`;
  const { client } = compiled(text);
  expect(JSON.stringify(client.gateways)).toContain('"rollout":{"at":0,"to"');
});

test("of two Rollouts for one service the older wins", () => {
  const { actions, warnings } = compiled(`${SHOP}${rollout(V1, V2, "a")}${rollout(V2, V1, "b")}`);
  expect(actions).toEqual(["90% v1|shop.example, 10% v2|shop.example by Rollout default/a"]);
  expect(warnings).toEqual([
    "spec.from.host already has a Rollout: this one has no effect until Rollout default/a is deleted",
  ]);
});

test("a Rollout for unknown services gives warnings", () => {
  expect(compiled(rollout("{ host: a }", "{ host: b }")).warnings).toEqual([
    "spec.from.host means a.default.mesh, and there is no such service",
    "spec.to.host means b.default.mesh, and there is no such service",
  ]);
});
