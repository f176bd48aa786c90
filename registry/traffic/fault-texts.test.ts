import { expect, test } from "bun:test";
import { IMPORTED } from "#test/support/policy/partners.ts";
import type { ReportedFault } from "./edge-record.ts";
import { describeFault } from "./fault-texts.ts";

test("a failed connection to a partner does not send the operator to the partner's host", () => {
  const fault = { reason: "connect_failure", host: "a", isToAgent: true } as ReportedFault;
  expect(describeFault(fault, IMPORTED).hint).toContain("meshctl cluster partner list");
  expect(describeFault(fault, "web.shop.mesh").hint).toContain("on both hosts");
});
