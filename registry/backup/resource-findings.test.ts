// Tests the restore review of a TrustDomain, whose status changes without an operator.
import { expect, test } from "bun:test";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { Publication } from "#registry/model/units.ts";
import { acme, billingAt } from "#test/support/policy/partners.ts";
import type { Evidence } from "./evidence.ts";
import { resourceFindings } from "./resource-findings.ts";

const STORED = acme([], { roots: ["old"] });

function foundFor(status: ResourceDocument["status"]): string[] {
  const newer = [{ receipt: { host: { name: "a" } }, resources: [{ ...STORED, status }] }];
  const publication = { resources: [STORED], unitsFor: () => [] } as unknown as Publication;
  return resourceFindings({ newer } as unknown as Evidence, publication).map(({ found }) => found);
}

test("a restore reports a partner's newer roots, but not its newer endpoints", () => {
  const imports = [billingAt("10.9.0.2")];
  expect(foundFor(acme([], { roots: ["old"], imports }).status)).toEqual([]);
  expect(foundFor(acme([], { roots: ["new"] }).status)).toEqual(["has other roots on hosts"]);
});
