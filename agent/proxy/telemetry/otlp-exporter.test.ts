// Tests exporting spans over OTLP: retries, queue limits and shutdown.
import { expect, test } from "bun:test";
import { OtlpWriter } from "#agent/protocol/otlp/otlp-writer.ts";
import { OK } from "#test/support/http/one-hop.ts";
import { providerDocuments, sampling, TracedMesh } from "#test/support/telemetry/traced-mesh.ts";
import { QUEUE_BYTES_MAX } from "./otlp-queue.ts";

const ONLY_CLIENT = sampling(100, ", match: { mode: CLIENT }");
const response = (status: number, fields = "", body = ""): string =>
  `HTTP/1.1 ${status} X\r\n${fields}content-length: ${body.length}\r\n\r\n${body}`;
const sent = ({ client }: TracedMesh): number => client.count("ironmesh_otlp_sent_total");
const dropped = ({ client }: TracedMesh, reason: string): number =>
  client.count("ironmesh_otlp_dropped_total", { reason, signal: "traces", provider: "otel" });

test("a batch is retried with backoff, also across snapshots, until it arrives", () => {
  const mesh = new TracedMesh(ONLY_CLIENT);
  mesh.receiverResponse = response(503);
  for (let i = 0; i < 20; i++) {
    mesh.apply(providerDocuments() + ONLY_CLIENT);
    mesh.request();
  }
  expect(mesh.exportedAtMs.length).toBeWithin(4, 8);
  expect(mesh.client.warnings).toMatchObject([{ text: "OTLP export failed: HTTP status 503" }]);
  mesh.receiverResponse = OK;
  mesh.clock.pass(35_000);
  expect(sent(mesh)).toBe(20);
  expect(new Set(mesh.spans.map(({ spanId }) => spanId)).size).toBe(20);
  expect(mesh.client.count("istio_requests_total")).toBe(20);
});

test("Retry-After is obeyed", () => {
  const mesh = new TracedMesh(ONLY_CLIENT);
  mesh.receiverResponse = response(429, "retry-after: 20\r\n");
  mesh.request([], { waitMs: 25_000 });
  const [first = 0, second = 0] = mesh.exportedAtMs;
  expect(second - first).toBeWithin(20_000, 22_000);
});

test("a refused batch and a partial success are counted, and not sent again", () => {
  const mesh = new TracedMesh(ONLY_CLIENT);
  mesh.receiverResponse = response(400);
  mesh.request([], { times: 2, waitMs: 5_000 });
  mesh.receiverResponse = response(200, "", '{"partialSuccess":{"rejectedSpans":"1"}}');
  mesh.request([], { times: 3, waitMs: 5_000 });
  expect([dropped(mesh, "refused"), dropped(mesh, "rejected"), sent(mesh)]).toEqual([2, 1, 2]);
  expect(mesh.exportedAtMs).toHaveLength(2);
});

test("with a silent collector requests continue, memory is bounded, and each span is counted", () => {
  const mesh = new TracedMesh(ONLY_CLIENT);
  mesh.receiverResponse = undefined;
  mesh.request();
  const client = mesh.client.plane.view?.client(0);
  const collector = client?.telemetry?.tracing?.client?.collector;
  if (client === undefined || collector === undefined) throw new Error("the client is traced");
  const queue = mesh.exporters[0]?.queue({ client, collector, signal: "traces", resource: {} });
  const span = new OtlpWriter();
  span.text(5, "x".repeat(QUEUE_BYTES_MAX / 64 - 100));
  for (let i = 0; i < 100; i++) queue?.add(span.written);
  expect(dropped(mesh, "queue_full")).toBe(36);
  mesh.request();
  expect(mesh.heads).toHaveLength(2);
  mesh.apply("");
  mesh.clock.pass(700_000);
  expect([dropped(mesh, "expired"), sent(mesh)]).toEqual([66, 0]);
  expect(mesh.exporters[0]?.finish()).toBe(true);
});

test("a thread that ends sends its spans at once, and waits a second at most", () => {
  for (const [reply, counts] of [
    [OK, [1, 0]],
    [undefined, [0, 1]],
  ] as const) {
    const mesh = new TracedMesh(ONLY_CLIENT);
    mesh.receiverResponse = reply;
    mesh.request([], { waitMs: 100 });
    expect(mesh.exporters[0]?.finish()).toBe(false);
    mesh.clock.pass(reply === undefined ? 1_100 : 100);
    expect([mesh.exporters[0]?.finish(), mesh.exporters[0]?.openCalls]).toEqual([true, 0]);
    expect([sent(mesh), dropped(mesh, "shutdown")]).toEqual([...counts]);
  }
});

test("exports to a traced workload create no spans, so an idle mesh stops exporting", () => {
  const mesh = new TracedMesh(sampling(100), providerDocuments("", "server.default.mesh"));
  mesh.request([], { waitMs: 20_000 });
  expect(sent(mesh)).toBe(1);
  const exports = mesh.heads.filter((head) => head.includes("POST /v1/traces"));
  expect(exports).toHaveLength(2);
  expect(exports.join()).toContain("URI=spiffe://mesh/ns/default/sa/client");
});

test("a collector with a DNS name gets the spans even if a Sidecar hides it", () => {
  const sidecar = `---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: { name: all, namespace: istio-system }
spec: { egress: [{ hosts: ["default/server.default.mesh"] }] }
`;
  const provider = providerDocuments()
    .replace("STATIC", "DNS")
    .replace(/ *endpoints:.*\n/, "");
  const mesh = new TracedMesh(ONLY_CLIENT + sidecar, provider);
  mesh.request();
  expect(mesh.client.usedNames).toEqual(["otel.example"]);
  mesh.client.plane.onNamesResolved([
    { name: "otel.example", positions: ["192.0.2.9"], first: "192.0.2.9" },
  ]);
  mesh.clock.pass(5_000);
  expect([sent(mesh), mesh.problems]).toEqual([1, []]);
});
