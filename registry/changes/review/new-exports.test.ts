// Tests the warnings about the ports that ambient pods lose on a host with an export.
import { expect, test } from "bun:test";
import { titleOf } from "#agent/api/resource.ts";
import { app } from "#test/support/server/resource-repository.ts";
import { warnAboutNewExports } from "./new-exports.ts";

const workload = (name: string, fields: object = {}) => ({
  ...app(name),
  spec: { ...app(name).spec, hosts: ["vm1", "vm2"], ...fields },
});
type Workload = ReturnType<typeof workload>;
const services = app("web").spec.services.map((service) => ({ ...service, export: true }));
const exporting = workload("web", { services });

function warningsOf(applied: Workload, ...stored: Workload[]): string[] {
  const before = stored.map((document) => ({ document }));
  const others = before.filter(({ document }) => titleOf(document) !== titleOf(applied));
  const after = [...others, { document: applied }];
  return warnAboutNewExports([titleOf(applied)], before, after).map(({ reason }) => reason);
}

test("only a host's first export gets a warning", () => {
  const warning = [expect.stringContaining("such as SSH")];
  expect(warningsOf(workload("web"))).toEqual([]);
  expect(warningsOf(exporting, workload("web"))).toEqual(warning);
  expect(warningsOf(exporting, exporting)).toEqual([]);
  expect(warningsOf(workload("web", { services, hosts: ["vm3"] }), exporting)).toEqual(warning);
});

test.each([
  ["a gateway", workload("edge", { process: { agent: true } }), /edge: run it on other hosts/],
  ["an unexported Workload", workload("db"), /db: if pods need them, export them/],
])("%s beside an export gets one warning, in either order", (_, other, advice) => {
  expect(warningsOf(other, exporting)).toEqual([expect.stringMatching(advice)]);
  expect(warningsOf(exporting, other).slice(1)).toEqual([expect.stringMatching(advice)]);
  expect(warningsOf(other, exporting, other)).toEqual([]);
});

test("a Workload that pods lose nothing of gets no warning", () => {
  for (const fields of [{ hosts: ["vm3"] }, { services: [] }, { serviceAccount: "web" }])
    expect(warningsOf(workload("db", fields), exporting)).toEqual([]);
});
