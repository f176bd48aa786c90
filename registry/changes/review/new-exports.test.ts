// Tests the warning about a workload's first export.
import { expect, test } from "bun:test";
import { app } from "#test/support/server/resource-repository.ts";
import { warnAboutNewExports } from "./new-exports.ts";

test("only the change that adds an export gets a warning", () => {
  const plain = app("web");
  const services = plain.spec.services.map((service) => ({ ...service, export: true }));
  const exporting = { ...plain, spec: { ...plain.spec, services } };
  const count = (before: typeof plain, after: typeof plain) =>
    warnAboutNewExports(["Workload default/web"], [{ document: before }], [{ document: after }])
      .length;
  expect([count(plain, plain), count(plain, exporting), count(exporting, exporting)]).toEqual([
    0, 1, 0,
  ]);
});
