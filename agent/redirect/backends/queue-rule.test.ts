// Tests adding the queue rule over netlink.
import { expect, test } from "bun:test";
import { addQueueRule } from "./queue-rule.ts";

test("adding a queue rule to a missing table fails cleanly, any number of times", () => {
  for (let i = 0; i < 200; i++) expect(addQueueRule("ironmesh_none", "none", "")).toBe(false);
});
