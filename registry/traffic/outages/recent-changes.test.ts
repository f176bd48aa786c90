// Tests which changes of a TrustDomain may explain an outage.
import { expect, test } from "bun:test";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { MeshIndex } from "#registry/model/mesh-index.ts";
import type { Edge } from "#registry/traffic/edge-graph.ts";
import { acme, billingAt, IMPORTED } from "#test/support/policy/partners.ts";
import { RecentChanges } from "./recent-changes.ts";

const node = { id: `service/${IMPORTED}`, name: IMPORTED, namespace: "istio-system" };
const EDGE = { source: node, destination: node, clients: new Set(), servers: new Set() } as Edge;

function changeTo(after: ResourceDocument): string | undefined {
  const changes = new RecentChanges();
  for (const document of [acme([]), after]) {
    const state = { resources: [{ document, revision: 1 }], hosts: [] };
    const facts = new MeshIndex(state, { services: [], endpoints: new Map() }, "lab");
    Array.from(changes.record(facts, [], 1_000));
  }
  return changes.find(EDGE, 0, 2_000);
}

test("an edit of a TrustDomain is a recent change, but its partner's new endpoints are not", () => {
  expect(changeTo(acme(["web.shop"]))).toBe("TrustDomain istio-system/acme was changed");
  expect(changeTo(acme([], { imports: [billingAt("10.9.0.2")] }))).toBeUndefined();
});
