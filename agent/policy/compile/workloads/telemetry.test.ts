// Tests compiling tracing settings from Telemetry resources and the MeshConfig.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { failClosedForm } from "#agent/policy/fail-closed/closed-form.ts";
import { Capabilities } from "#agent/policy/fail-closed/document-reader.ts";
import { compileDocuments } from "#test/support/mesh/document-mesh.ts";
import { WITHOUT_TELEMETRY_FIELDS } from "#test/support/policy/older-capabilities.ts";
import {
  providerDocuments,
  sampling,
  telemetryDocument,
} from "#test/support/telemetry/traced-mesh.ts";

const FOR_CLIENT = "selector: { matchLabels: { app: client } }";
const tag = (name: string): string => `customTags: { ${name}: { literal: { value: x } } }`;
const WITH_DEFAULT = `${providerDocuments()}  defaultProviders: { tracing: [otel] }\n`;

function tracingOf(documents: string, provider = providerDocuments()) {
  const { client, server, problems } = compileDocuments(provider + documents);
  return {
    host: client.host.telemetry?.tracing,
    client: client.workloads[0]?.telemetry?.tracing,
    server: server.workloads[0]?.telemetry?.tracing,
    warnings: problems.map(({ document, reason }) => `${document} ${reason}`),
  };
}

test("a workload's Telemetry overrides its namespace's, and that one the mesh's, field by field", () => {
  const { host, client, server, warnings } = tracingOf(
    sampling(5, `, ${tag("mesh")}`) +
      telemetryDocument("default/all", `tracing: [{ ${tag("namespace")} }]`) +
      telemetryDocument(
        "default/one",
        `${FOR_CLIENT}, tracing: [{ match: { mode: CLIENT }, randomSamplingPercentage: 0 }]`,
      ) +
      telemetryDocument("other/all", "tracing: [{ disableSpanReporting: true }]") +
      telemetryDocument("istio-system/one", `${FOR_CLIENT}, tracing: [{ ${tag("root")} }]`),
  );
  expect(host?.client).toMatchObject({ percent: 5, tags: [{ name: "mesh" }] });
  expect(server?.server).toMatchObject({ percent: 5, tags: [{ name: "namespace" }] });
  expect(client?.client).toMatchObject({ percent: 0, tags: [{ name: "namespace" }] });
  expect(client?.server?.percent).toBe(5);
  expect(warnings).toEqual([]);
});

test("a provider alone traces nothing; as the default it traces 1 %, unless a Telemetry turns it off", () => {
  expect(tracingOf("").client).toBeUndefined();
  const { client, server } = tracingOf(
    telemetryDocument("default/all", "tracing: [{ disableSpanReporting: true }]") +
      telemetryDocument("default/one", `${FOR_CLIENT}, tracing: [{ disableSpanReporting: false }]`),
    WITH_DEFAULT,
  );
  expect([client?.client?.percent, server]).toEqual([1, undefined]);
});

test("a second Telemetry of one level, an unknown provider and a missing service are reported", () => {
  const second = telemetryDocument("istio-system/z", "tracing: [{ providers: [{ name: x }] }]");
  const { client, warnings } = tracingOf(sampling(7) + second);
  expect(client?.client?.percent).toBe(7);
  expect(warnings).toEqual([
    expect.stringMatching(
      /^Telemetry istio-system\/z "x" is not in the MeshConfig's `extensionProviders`/,
    ),
    expect.stringMatching(/^Telemetry istio-system\/z is ignored .* istio-system\/mesh is older/),
  ]);
  expect(tracingOf(sampling(7), providerDocuments("", "gone.example"))).toMatchObject({
    client: undefined,
    warnings: [expect.stringContaining("gone.example, which is not a service")],
  });
});

test("a pre-Telemetry agent gets no tracing and no deny policy in its place", () => {
  const old = new Capabilities(
    WITHOUT_TELEMETRY_FIELDS.filter((word) => !word.includes("telemetry")),
  );
  const [, config, telemetry] = readResources(WITH_DEFAULT + sampling(1), "file").resources.map(
    (one) => failClosedForm(one, old).document,
  );
  expect([config?.kind, config?.spec]).toEqual(["MeshConfig", { extensionProviders: [] }]);
  expect(telemetry).toBeUndefined();
});

test.each(["defaultProviders: { tracing: [otel] }", "accessLogFile: /dev/stdout"])(
  "a pre-Telemetry agent keeps known security settings, and denies nothing for `%s`",
  (fields) => {
    const old = new Capabilities(
      WITHOUT_TELEMETRY_FIELDS.filter((word) => !word.includes("telemetry")),
    );
    const pathNormalization = { normalization: "MERGE_SLASHES" };
    const text = `${providerDocuments()}  ${fields}\n  pathNormalization: ${JSON.stringify(pathNormalization)}\n`;
    const [, config] = readResources(text, "file").resources;
    const closed = (more: object) =>
      config &&
      failClosedForm({ ...config, spec: { ...(config.spec as object), ...more } }, old).document;
    expect(closed({})?.spec).toEqual({ extensionProviders: [], pathNormalization });
    for (const guard of [{ newGuard: true }, { pathNormalization: { normalization: "NEW" } }])
      expect(closed(guard)?.kind).toBe("AuthorizationPolicy");
  },
);

test("tags that would leak credentials or forge an identity are refused", () => {
  const tags = "a: { header: { name: Cookie } }, ironmesh.peer_identity: { literal: { value: x } }";
  const { problems } = readResources(sampling(1, `, customTags: { ${tags} }`), "file");
  expect(problems.map(({ reason }) => reason)).toEqual([
    expect.stringContaining("holds credentials"),
    expect.stringContaining("is reserved"),
  ]);
});

test("a Telemetry with a target applies only to the workloads of its namespace behind that target", () => {
  const aimed = (name: string, target: string) =>
    telemetryDocument(name, `targetRef: ${target}, tracing: [{ ${tag("aimed")} }]`);
  const { client, server } = tracingOf(
    sampling(5) + aimed("default/a", "{ kind: Service, name: server }"),
  );
  expect([client?.server?.tags, server?.server?.tags]).toMatchObject([[], [{ name: "aimed" }]]);
  const atGateway = (namespace: string) => {
    const target = "{ kind: Gateway, group: gateway.networking.k8s.io, name: public }";
    const { client: host, problems } =
      compileDocuments(`${providerDocuments()}${sampling(5)}${aimed(`${namespace}/a`, target)}
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge, namespace: default }
spec: { hosts: [client-vm], serviceAccount: client, process: { agent: true } }
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: public, namespace: ${namespace} }
spec:
  gatewayClassName: ironmesh
  addresses: [{ type: Hostname, value: edge.default }]
  listeners: [{ name: web, port: 80, protocol: HTTP }]
`);
    const tagged = host.workloads.filter(
      ({ telemetry }) => telemetry?.tracing?.client?.tags.length,
    );
    return [...tagged.map(({ name }) => name), ...problems.map(({ reason }) => reason)];
  };
  expect(atGateway("default")).toEqual(["edge"]);
  expect(atGateway("other")).toEqual([expect.stringContaining("is ignored for default/edge")]);
});
