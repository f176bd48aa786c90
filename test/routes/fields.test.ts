// Mutation test of the route tables: removing any VirtualService field must change the result of at
// least one row.
import { expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import { virtualServiceSpec } from "#agent/api/networking/virtual-service.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { fieldsOf, without } from "#test/support/base/schema-fields.ts";
import { readRows, type TableRow } from "#test/support/base/table-sections.ts";
import { wrongIn } from "#test/support/policy/route-expectation.ts";
import { RouteHost, rulesOf } from "#test/support/policy/route-host.ts";

/** Fields that only name a route in logs and metrics, or that Istio ignores too. */
const WITHOUT_EFFECT = [
  // Needs apps in several localities. See agent/proxy/upstream/tests/localities.test.ts.
  "http.retries.retryRemoteLocalities",

  "http.name",
  "http.match.name",
  "http.match.statPrefix",
  "tcp.match.sourceSubnet",
];

const FIELDS = fieldsOf(virtualServiceSpec).filter(
  (path) => !WITHOUT_EFFECT.includes(path.join(".")),
);

interface Section {
  readonly rows: readonly TableRow[];
  readonly resources: readonly ResourceDocument[];
}
const sections = readdirSync(import.meta.dirname)
  .filter((name) => name.endsWith(".md") && name !== "README.md")
  .flatMap((name): Section[] => {
    const rows = readRows(readFileSync(`${import.meta.dirname}/${name}`, "utf8"));
    return [...Map.groupBy(rows, ({ section }) => section).values()].map((of) => ({
      rows: of,
      resources: rulesOf(of[0]?.yaml ?? ""),
    }));
  });

const isTrue = ({ rows, resources }: Section): boolean => {
  const host = new RouteHost(resources);
  return rows.every((one) => {
    const { "apps receive": apps = "", "client receives": client = "" } = one.row;
    return wrongIn({ apps, client }, host.send(one)) === undefined;
  });
};

test("each VirtualService field changes a request or a response", () => {
  const idle = FIELDS.filter((path) => {
    const changed = sections.flatMap(({ rows, resources }) => {
      const others = resources.map((one) =>
        one.kind === "VirtualService" ? { ...one, spec: without(one.spec, path) } : one,
      );
      return Bun.deepEquals(others, resources) ? [] : [{ rows, resources: others }];
    });
    return changed.every(isTrue);
  });
  expect(FIELDS.length).toBeGreaterThan(90);
  expect(idle.map((path) => path.join("."))).toEqual([]);
});
