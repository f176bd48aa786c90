// Gives the metrics of an in-memory host an expression tag, as a data thread does.
import { Evaluator } from "#agent/observe/expressions/evaluator.ts";
import { ExpressionTags } from "#agent/observe/expressions/expression-tags.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";

/** The tag is named `tag`, and applies to all metrics. */
export function tagWith({ plane }: MeshFixture["server"], expression: string): void {
  const tags = new ExpressionTags(plane.deps.metrics, new Evaluator());
  const metrics = [{ overrides: [{ tags: [["tag", { expression }] as const] }] }];
  const host = { ...plane.view?.snapshot.host, telemetry: { metrics } } as Snapshot["host"];
  tags.update({ host, workloads: [] });
  plane.deps.accessLog.tags = tags;
}
