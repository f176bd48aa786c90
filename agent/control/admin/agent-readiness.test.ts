// Tests the conditions of the agent's readiness.
import { expect, test } from "bun:test";
import { snapshot, workload } from "#test/support/mesh/mesh-fixture.ts";
import { notReadyReason, type ReadinessFacts } from "./agent-readiness.ts";

const [app, edge] = [workload("app"), workload("edge", { selector: { is: "agent" } })];
const SNAPSHOT = snapshot("a", { workloads: [app, edge] });
const valid = ({ identity }: { identity: string }) => ({ identity, notAfterMs: 1_001 });
const expired = ({ identity }: { identity: string }) => ({ identity, notAfterMs: 1_000 });
const { host } = SNAPSHOT;
const reasonWith = (changes: Partial<ReadinessFacts>): string | undefined =>
  notReadyReason({
    isStopping: false,
    isServing: true,
    snapshot: SNAPSHOT,
    certificates: [host, app, edge].map(valid),
    gatewayReason: undefined,
    wallMs: 1_000,
    ...changes,
  });

test("an agent is ready only while it serves and is not stopping", () => {
  expect(reasonWith({})).toBeUndefined();
  expect(reasonWith({ isStopping: true })).toContain("shutting down");
  expect(reasonWith({ isServing: false })).toContain("no snapshot");
});

test("an agent is not ready without a valid certificate for its host, or if no gateway can serve", () => {
  expect(reasonWith({ certificates: [expired(host), valid(edge)] })).toContain(host.identity);
  expect(reasonWith({ certificates: [valid(edge)] })).toContain(host.identity);
  expect(reasonWith({ gatewayReason: "no listener" })).toBe("no listener");
});

test("one namespace's workload without a valid certificate leaves the host ready", () => {
  expect(reasonWith({ certificates: [valid(host), expired(app)] })).toBeUndefined();
});
