// Tests the limit on traces that external callers can force.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { enterGateway, GATEWAY } from "#test/support/gateway/gateway-fixture.ts";
import { bytesOfLatin1 } from "#test/support/http/naive-http1.ts";
import { compileDocuments } from "#test/support/mesh/document-mesh.ts";
import {
  providerDocuments,
  sampling,
  TracedMesh,
  traceLines,
} from "#test/support/telemetry/traced-mesh.ts";

const SAMPLED = [
  "traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
  "x-b3-flags: 1",
];

/** Returns how many of the requests reached the app with trace headers. */
function continued(mesh: TracedMesh, way: "plaintext" | "gateway", times: number): number {
  const end = new TextEnd();
  const to = { address: "10.0.0.2", port: 8080 };
  end.attach(
    way === "gateway"
      ? enterGateway(mesh.client, end)
      : mesh.server.arrive(end, { address: "10.0.0.7", to }),
  );
  end.send(
    bytesOfLatin1(
      ["GET / HTTP/1.1", "host: server", ...SAMPLED, "", ""].join("\r\n").repeat(times),
    ),
  );
  mesh.clock.pass(10 * times);
  const heads = mesh.heads.splice(0);
  expect([heads.length, mesh.bugs]).toEqual([times, []]);
  return heads.filter((head) => traceLines(head).length > 0).length;
}

test("samples forced by callers without an identity are rate limited, and those of mesh callers are not", () => {
  const mesh = new TracedMesh(sampling(0, ", externalTracesPerSecond: 1"));
  expect(continued(mesh, "plaintext", 30)).toBe(10);
  mesh.clock.pass(2_000);
  expect(mesh.spans.splice(0)).toHaveLength(10);
  mesh.apply(providerDocuments() + sampling(0, ", externalTracesPerSecond: 1"));
  expect(continued(mesh, "plaintext", 30)).toBe(2);
  mesh.request(SAMPLED, { times: 30 });
  expect(mesh.spans).toHaveLength(2 + 60);
});

test("a workload limits the samples that plaintext callers force by default", () => {
  expect(continued(new TracedMesh(sampling(0)), "plaintext", 2_000)).toBeWithin(1_000, 1_900);
});

test("a gateway limits forced samples by default, but not while all requests are sampled", () => {
  const gateway = (documents: string): TracedMesh => {
    const mesh = new TracedMesh(documents);
    const { telemetry } = compileDocuments(providerDocuments() + documents).client.host;
    mesh.swapClient({
      ...GATEWAY,
      workloads: GATEWAY.workloads.map((one) => ({ ...one, ...(telemetry && { telemetry }) })),
    });
    mesh.swapServer({});
    mesh.client.plane.context.tracer = undefined;
    return mesh;
  };
  expect(continued(gateway(sampling(0)), "gateway", 2_000)).toBeWithin(1_000, 1_900);
  expect(continued(gateway(sampling(100, ", externalTracesPerSecond: 0")), "gateway", 5)).toBe(5);
});
