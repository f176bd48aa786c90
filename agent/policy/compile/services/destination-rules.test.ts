// Tests warnings about the visibility of DestinationRule subsets.
import { expect, test } from "bun:test";
import { compileDocuments } from "#test/support/mesh/document-mesh.ts";

const rule = (namespace: string, subset: string): string => `---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: shop, namespace: ${namespace} }
spec: { host: shop.example, subsets: [{ name: ${subset} }] }
`;

test("a warning about a missing subset names the namespace whose rule hides it", () => {
  const warningsWith = (...rules: readonly string[]): string[] => {
    const { problems } = compileDocuments(`
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: shop, namespace: outside }
spec:
  hosts: [shop.example]
  ports: [{ number: 80, name: http, protocol: HTTP }]
  resolution: STATIC
  endpoints: [{ address: 192.0.2.1 }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: shop }
spec: { hosts: [shop.example], http: [{ route: [{ destination: { host: shop.example, subset: v1 } }] }] }
${rules.join("")}`);
    return problems.map(({ reason }) => reason);
  };
  expect(warningsWith()).toEqual(["is v1, which no DestinationRule for shop.example declares"]);
  expect(warningsWith(rule("outside", "v1"))).toEqual([]);
  // The rule is in the callers' namespace, but processes outside any Workload have no namespace.
  expect(warningsWith(rule("default", "v1"))).toEqual([
    "is v1, which DestinationRules for shop.example declare only for clients in default: write one in outside for all clients",
  ]);
  const hidden = rule("outside", "v1").replace("spec: {", "spec: { exportTo: [.],");
  expect(warningsWith(hidden)[0]).toEndWith("only for clients in outside: widen its exportTo");
  expect(warningsWith(rule("default", "v2"), rule("outside", "v1"))).toEqual([
    "is v1, which no DestinationRule for shop.example declares for clients in default, which has a rule of its own",
  ]);
});
