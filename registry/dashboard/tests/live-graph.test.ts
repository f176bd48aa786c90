// Tests which edges and nodes the dashboard gets, from a real server's graph.
import { expect, test } from "bun:test";
import type { GraphView } from "#agent/api/session/edges.ts";
import { liveGraph } from "#registry/dashboard/views/live-graph.ts";
import { ReportingMesh, sample } from "#test/support/server/reporting-mesh.ts";

test("the dashboard's graph has no idle edge and no deleted service", async () => {
  const mesh = await ReportingMesh.start();
  const kept = ["web", "cart", "nightly", "syslog", "quiet"];
  await mesh.declare("vm1", ...kept, "gone");
  await mesh.join("vm1", "10.0.0.1", ...kept, "gone");
  await mesh.steady({ vm1: [sample("web", "nightly"), sample("web", "quiet")] });
  const oneWay = sample("web", "syslog", { protocol: "udp", requests: 0, sentBytes: 6_000 });
  await mesh.steady({ vm1: [sample("web", "cart"), sample("web", "gone"), oneWay] });
  const whole = (await mesh.request<GraphView>("GET", "/v1/graph")).body;
  await mesh.close();
  expect(whole.edges).toHaveLength(5);
  // The detection of outages marks an edge whose steady traffic has stopped.
  const edges = whole.edges.map((edge) =>
    edge.destination.includes("quiet") ? { ...edge, health: "degraded" as const } : edge,
  );
  const graph = liveGraph({ ...whole, edges }, new Set(kept.map((name) => `${name}.default.mesh`)));
  expect(graph.edges.map(({ destination }) => /\/(\w+)/.exec(destination)?.[1]).sort()).toEqual([
    "cart",
    "quiet",
    "syslog",
  ]);
  expect(graph.nodes.map(({ name }) => name)).toEqual(kept.toSorted());
});
