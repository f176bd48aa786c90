// Tests the names that telemetry and plug-ins give to a partner's workloads.
import { expect, test } from "bun:test";
import { attributeAt } from "#agent/api/telemetry/call-attributes.ts";
import type { LoggedCall } from "#agent/contracts/logs/logged-call.ts";
import { MetricRules } from "#agent/observe/metrics/metric-rules.ts";
import { istioAuthnMetadata } from "#agent/proxy/filters/plugins/metadata.ts";
import type { Target } from "#agent/proxy/upstream/http-upstream.ts";
import { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";
import { PARTNER_WEB } from "#test/support/policy/partners.ts";
import { type Inbound, inboundTraffic } from "./arrival.ts";
import { endpointParty } from "./destination.ts";

function trafficFrom(identity: string) {
  const { view } = new MeshFixture().server.plane;
  const workload = view?.snapshot.workloads[0];
  const at = { workload: 0, port: workload?.ports[0], service: 0 };
  return inboundTraffic({ view, at, workload } as Inbound, { identity, address: "10.9.0.1" });
}

test.each([
  [PARTNER_WEB, "acme.partner"],
  ["spiffe://acme.example/billing", "acme.example.partner"],
])("the client %s has its whole principal, and the namespace %s", (principal, namespace) => {
  const traffic = trafficFrom(principal);
  expect(traffic.source).toMatchObject({ principal, namespace, workload: "unknown" });
  const attribute = attributeAt(["source", "namespace"]);
  const call = {
    traffic,
    record: { downstream_peer_identity: principal },
  } as unknown as LoggedCall;
  expect(attribute?.ok && attribute.value.read(call)).toBe(namespace);
  expect(istioAuthnMetadata(undefined, principal, "mesh")?.["source.namespace"]).toBe(namespace);
});

test("a scrape names only the mesh's own clients after their accounts", () => {
  const relabel = new MetricRules().relabelFor(undefined);
  const names = [PARTNER_WEB, "spiffe://mesh/ns/default/sa/web"].map((identity) => {
    const { workload, namespace } = trafficFrom(identity).source;
    const labels = {
      reporter: "destination",
      source_workload: workload,
      source_workload_namespace: namespace,
      source_principal: identity,
    };
    return relabel({ name: "istio_requests_total", labels } as never)?.["source_workload"];
  });
  expect(names).toEqual(["unknown", "web"]);
});

test("a partner's endpoint has its whole principal, and no namespace of the mesh", () => {
  const mesh = { identity: PARTNER_WEB, partner: "acme" };
  const endpoint = { workload: "", namespace: "istio-system", labels: { version: "v2" }, mesh };
  expect(endpointParty({ endpoint } as unknown as Target)).toMatchObject({
    principal: PARTNER_WEB,
    namespace: "acme.partner",
    workload: "unknown",
    version: "v2",
  });
});
