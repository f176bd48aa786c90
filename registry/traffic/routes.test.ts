import { expect, test } from "bun:test";
import type { BreakdownView } from "#agent/api/session/breakdown.ts";
import type { GraphView } from "#agent/api/session/edges.ts";
import { ReportingMesh, rowSample, sample } from "#test/support/server/reporting-mesh.ts";

test.each([1, 8])("after %d min of history, every window has the true rate", async (minutes) => {
  const mesh = await ReportingMesh.start();
  await mesh.declare("vm1", "cart", "orders");
  await mesh.join("vm1", "10.0.0.1", "cart", "orders");
  const edge = sample("cart", "orders"); // 10 requests a second
  for (let i = 0; i < minutes; i++) {
    if (i > 0) mesh.pass(60_000);
    await mesh.report("vm1", [edge], 60_000, [rowSample(edge, "version", "v1")]);
  }
  // 12 s and 330 s are no whole number of slots.
  for (const window of [12, 60, 330, 900, 3_600]) {
    const graph = (await mesh.request<GraphView>("GET", `/v1/graph?window=${window}`)).body;
    const { rows } = (await mesh.request<BreakdownView>("GET", `/v1/breakdown?window=${window}`))
      .body;
    const service = graph.nodes.find(({ name }) => name === "orders");
    for (const view of [graph.edges[0], service, rows[0]])
      expect(view?.figures.requestsPerSecond).toBeCloseTo(10, 0);
    expect(graph.windowSeconds).toBe(window);
    if (window >= 900)
      expect(graph.notes.historySeconds).toBeWithin(minutes * 60 - 66, minutes * 60 + 30);
    if (window === 12) expect(graph.notes.historySeconds).toBeUndefined();
  }
  await mesh.close();
});
