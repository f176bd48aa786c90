import { expect, test } from "bun:test";
import { addQueueRule } from "./queue-rule.ts";

test("a rule may be written as often as the plan changes", () => {
  for (let i = 0; i < 200; i++) expect(addQueueRule("ironmesh_none", "none", "")).toBe(false);
});
