// Tests which hosts receive which certificates and keys of Gateways.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { credentialsByHost, gatewayHostsOf } from "./gateway-secrets.ts";

const GATEWAY_WORKLOAD = (name: string, labels: string): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name}, namespace: infra, labels: { ${labels} } }
spec: { hosts: [${name}], serviceAccount: edge, process: { agent: true } }
---`;
const GATEWAY = (credential: string, more = ""): string => `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: public }
spec:
  gatewayClassName: outside
  listeners: [{ name: https, port: 443, protocol: HTTPS, hostname: shop.example.com, tls: { certificateRefs: [${credential}] } }]${more}
---`;
const GRANT = `
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: { name: certs, namespace: certs }
spec: { from: [{ group: gateway.networking.k8s.io, kind: Gateway, namespace: default }], to: [{ group: "", kind: Secret }] }
---`;
const FOREIGN = `
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: { name: outside }
spec: { controllerName: example.org/controller }
---`;

function stateOf(yaml: string) {
  const { resources, problems } = readResources(yaml, "the test");
  expect(problems.filter(({ severity }) => severity === "error")).toEqual([]);
  const hosts = ["one", "two", "three"].map((name) => ({
    name,
    addresses: [],
    joinedAtMs: 0,
    memberSinceMs: 0,
    areAddressesPinned: false,
    serviceAccounts: name === "three" ? [] : ["infra/edge"],
  }));
  return { resources: resources.map((document) => ({ document, revision: 1 })), hosts };
}
/** Hosts that get the certificate `shop`. */
const given = (yaml: string): string[] =>
  [...credentialsByHost(stateOf(yaml))].flatMap(([host, names]) => (names.has("shop") ? host : []));

test("a Gateway of the Gateway API gives its certificates to the hosts that serve it, and to no others", () => {
  const gateways =
    GATEWAY_WORKLOAD("one", "app: a") +
    GATEWAY_WORKLOAD("two", "app: b") +
    GATEWAY_WORKLOAD("three", "app: a");
  expect(given(gateways + GATEWAY("{ name: shop }"))).toEqual(["one", "two"]);
  const some = GATEWAY("{ name: shop }", "\n  infrastructure: { labels: { app: a } }");
  expect(given(gateways + some)).toEqual(["one"]);
  expect(given(gateways + GATEWAY("{ name: shop }") + FOREIGN)).toEqual([]);
  const otherNamespace = GATEWAY("{ name: shop, namespace: certs }");
  expect(given(gateways + otherNamespace)).toEqual([]);
  expect(given(gateways + otherNamespace + GRANT)).toEqual(["one", "two"]);
});

test("hosts that request client certificates get the CAs that a Gateway names", () => {
  const validation = "{ caCertificateRefs: [{ kind: ConfigMap, name: shop }] }";
  const clientValidation = `\n  tls: { frontend: { default: { validation: ${validation} } } }`;
  const gateways = GATEWAY_WORKLOAD("one", "app: a") + GATEWAY_WORKLOAD("three", "app: a");
  expect(given(gateways + GATEWAY("{ name: other }"))).toEqual([]);
  expect(given(gateways + GATEWAY("{ name: other }", clientValidation))).toEqual(["one"]);
});

test("hosts that serve a Gateway get its client certificate for backends, and the backends' CAs", () => {
  const gateways = GATEWAY_WORKLOAD("one", "app: a") + GATEWAY_WORKLOAD("three", "app: a");
  const client = "\n  tls: { backend: { clientCertificateRef: { name: shop } } }";
  expect(given(gateways + GATEWAY("{ name: other }", client))).toEqual(["one"]);
  const policy = `
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: { name: app }
spec:
  targetRefs: [{ group: "", kind: Service, name: app }]
  validation: { hostname: app.example.com, caCertificateRefs: [{ group: "", kind: ConfigMap, name: shop }] }
---`;
  expect(given(gateways + GATEWAY("{ name: other }") + policy)).toEqual(["one"]);
  expect(given(gateways + policy)).toEqual([]);
});

test("a private key goes only to hosts that present its certificate", () => {
  const gateway = GATEWAY_WORKLOAD("one", "app: a");
  const partOf = (yaml: string) =>
    credentialsByHost(stateOf(gateway + yaml))
      .get("one")
      ?.get("shop");
  const frontend = `\n  tls: { frontend: { default: { validation: { caCertificateRefs: [{ kind: ConfigMap, name: shop }] } } } }`;
  expect(partOf(GATEWAY("{ name: other }", frontend))).toBe("authorities");
  expect(partOf(GATEWAY("{ name: shop }", frontend))).toBe("all");
  const calling = (mode: string): string => `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: partner }
spec: { host: partner.example, trafficPolicy: { tls: { mode: ${mode}, credentialName: shop } } }
---`;
  expect(partOf(calling("SIMPLE"))).toBe("authorities");
  expect(partOf(calling("MUTUAL"))).toBe("all");
});

test("the certificate of a ListenerSet's listener goes where its Gateway is served", () => {
  const gateways = GATEWAY_WORKLOAD("one", "app: a") + GATEWAY_WORKLOAD("three", "app: a");
  const set = `
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: { name: team }
spec:
  parentRef: { name: public }
  listeners: [{ name: https, port: 443, protocol: HTTPS, tls: { certificateRefs: [{ name: shop }] } }]
---`;
  const taking = "\n  allowedListeners: { namespaces: { from: Same } }";
  expect(given(gateways + GATEWAY("{ name: other }", taking) + set)).toEqual(["one"]);
  expect(given(gateways + GATEWAY("{ name: other }") + set)).toEqual([]);
});

test("a DestinationRule's credential goes to the clients that it selects, or else to gateways", () => {
  const app = GATEWAY_WORKLOAD("two", "app: b").replace(
    "process: { agent: true }",
    "process: { user: b }",
  );
  const rule = (more: string, credential = "credentialName: shop"): string => `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: partner, namespace: infra }
spec: { host: partner.example, trafficPolicy: { tls: { mode: SIMPLE${credential && `, ${credential}`} } }${more} }
---`;
  const hosts = GATEWAY_WORKLOAD("one", "app: a") + app + GATEWAY_WORKLOAD("three", "app: a");
  expect(given(hosts + rule(""))).toEqual(["one"]);
  expect(given(hosts + rule("", ""))).toEqual([]);
  expect(given(hosts + rule(", workloadSelector: { matchLabels: { app: b } }"))).toEqual(["two"]);
  const elsewhere = rule(", exportTo: [.]").replace("namespace: infra", "namespace: shop");
  expect(given(hosts + elsewhere)).toEqual([]);
});

test("a certificate is ordered for the hosts of listeners that name it", () => {
  const { resources } = stateOf(GATEWAY("{ name: shop }"));
  expect(gatewayHostsOf("shop", resources)).toEqual(["shop.example.com"]);
  expect(gatewayHostsOf("other", resources)).toEqual([]);
});
