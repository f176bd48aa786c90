import { expect, test } from "bun:test";
import { compileDocuments } from "#test/support/mesh/document-mesh.ts";
import { policiesTable } from "./snapshot-tables.ts";

const OWN = "ironmesh.dev/v1";

test.each([
  [OWN, "ListenerPolicy", "idleTimeout: 5s", "listener settings: gateway, inbound"],
  [
    OWN,
    "OIDCAuthentication",
    "selector: {matchLabels: {app: server}}, issuer: 'https://id.example', clientId: a, credentialName: a",
    "login at https://id.example",
  ],
  [
    "extensions.istio.io/v1alpha1",
    "TrafficExtension",
    "phase: AUTHZ, match: [{mode: SERVER, ports: [{number: 80}]}], lua: {inlineCode: 'function envoy_on_request() end'}",
    "plug-in in the phase authz: inbound 80",
  ],
])("the table of policies lists a %s %s", (apiVersion, kind, spec, rule) => {
  const { server } = compileDocuments(
    `{apiVersion: ${apiVersion}, kind: ${kind}, metadata: {name: a}, spec: {${spec}}}`,
  );
  expect(policiesTable(server).rows.join("\n")).toContain(`default/a,${rule}`);
});
