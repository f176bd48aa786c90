// Tests which hosts receive the secrets of an OIDCAuthentication.
import { expect, test } from "bun:test";
import { readAll } from "#test/support/gateway/gateway-mesh.ts";
import { servedOidcPolicies } from "./oidc-secrets.ts";

const workload = (host: string, namespace: string, app: string, process = "user: app"): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${host}, namespace: ${namespace}, labels: { app: ${app} } }
spec: { hosts: [${host}], serviceAccount: app, process: { ${process} }, services: [{ name: ${app}, ports: [{ port: 80 }] }] }
---`;

const MESH = `${workload("wiki", "istio-system", "wiki")}${workload("ungranted", "istio-system", "wiki")}
${workload("tenant", "shop", "wiki")}${workload("edge", "istio-system", "edge", "agent: true")}
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: public, namespace: istio-system }
spec: { gatewayClassName: ironmesh, listeners: [{ name: http, port: 80, protocol: HTTP }] }
---`;

const hosts = ["wiki", "ungranted", "tenant", "edge"].map((name) => ({
  name,
  addresses: [],
  joinedAtMs: 0,
  memberSinceMs: 0,
  areAddressesPinned: false,
  serviceAccounts: name === "ungranted" ? [] : ["istio-system/app", "shop/app"],
}));

test.each([
  ["selector: { matchLabels: { app: wiki } }", "wiki"],
  ["targetRefs: [{ kind: Service, name: wiki }]", "wiki"],
  ["targetRefs: [{ kind: Gateway, group: gateway.networking.k8s.io, name: public }]", "edge"],
])("an OIDCAuthentication with %s gives its secret only to the host %s", (target, host) => {
  const resources = readAll(`${MESH}
apiVersion: ironmesh.dev/v1
kind: OIDCAuthentication
metadata: { name: wiki, namespace: istio-system }
spec: { ${target}, issuer: "https://id.test", clientId: wiki, credentialName: login }`).map(
    (document) => ({ document, revision: 1 }),
  );
  expect(servedOidcPolicies({ resources, hosts })).toEqual([
    { host, policy: "istio-system/wiki", credential: "login" },
  ]);
});
