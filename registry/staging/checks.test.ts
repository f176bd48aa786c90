// Tests the names by which a staged change finds its traffic.
import { expect, test } from "bun:test";
import { TASK_LABEL, taskName } from "#agent/contracts/hosts/task-mark.ts";
import { type ChecksInput, checksOf } from "./checks.ts";

test("the traffic of a task is that of its TaskWorkload", () => {
  const name = taskName("search", "47baaad6aed8".repeat(4));
  const task = {
    namespace: "shop",
    name,
    labels: { [TASK_LABEL]: "search" },
    hosts: new Set(["a"]),
  };
  const facts = {
    workloads: [task],
    workloadNamed: (wanted: string) => (wanted === `shop/${name}` ? task : undefined),
    workloadsOf: () => [],
    servicesOf: (workload: unknown) => (workload === task ? ["search.shop.mesh"] : []),
  };
  const version = { facts, differenceTo: () => [] };
  const edges = [{ reporter: "destination", workload: `shop/${name}`, share: 1 }];
  const checked = [{ evidence: "calls", edges }];
  const input = {
    edits: [],
    effects: [],
    before: version,
    after: version,
    checked,
    traffic: { records: [] },
  };
  expect(checksOf(input as unknown as ChecksInput)).toMatchObject({
    scope: { destinations: ["shop/search"], backed: ["search.shop.mesh"] },
    hosts: ["a"],
    changed: [{ edges: [{ workload: "shop/search" }] }],
  });
});
