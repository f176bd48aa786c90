// Tests how a Workload's `hostSelector` resolves to hosts.
import { expect, test } from "bun:test";
import { checkResource } from "#agent/api/parse-resource.ts";
import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { failClosedForm } from "#agent/policy/fail-closed/closed-form.ts";
import { clashesIn, selectionProblems, withSelectedHosts } from "./selected-hosts.ts";

const WEB = { hostSelector: { matchLabels: { role: "web" } } };

const workload = (name: string, spec: object, creationTimestamp?: string): ResourceDocument => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name, namespace: "default", ...(creationTimestamp ? { creationTimestamp } : {}) },
  spec: { serviceAccount: "web", process: { user: "web" }, ...spec },
});

const stateOf = (...documents: readonly ResourceDocument[]) => ({
  resources: documents.map((document) => ({ document, revision: 1 })),
  hosts: Object.entries({
    w2: { role: "web", zone: "b" },
    w1: { role: "web", zone: "a" },
    db: { role: "db", zone: "a" },
  }).map(([name, labels]) => ({
    name,
    labels,
    serviceAccounts: [],
    addresses: [],
    areAddressesPinned: false,
    joinedAtMs: 0,
    memberSinceMs: 0,
  })),
});

const hostsOf = (...documents: readonly ResourceDocument[]) =>
  withSelectedHosts(stateOf(...documents)).resources.map((one) => readWorkload(one.document).hosts);

test("a selector adds the hosts that have all of its labels to those that are named", () => {
  expect(hostsOf(workload("a", WEB))).toEqual([["w1", "w2"]]);
  expect(hostsOf(workload("a", { ...WEB, hosts: ["w2", "x"] }))).toEqual([["w2", "x", "w1"]]);
  const both = { hostSelector: { matchLabels: { role: "web", zone: "a" } } };
  expect(hostsOf(workload("a", both))).toEqual([["w1"]]);
});

test("an agent supports every field of a resolved Workload", () => {
  const written = workload("a", WEB);
  const [{ document } = { document: written }] = withSelectedHosts(stateOf(written)).resources;
  expect(failClosedForm(document).unknown).toEqual([]);
  expect(failClosedForm(written).unknown).toEqual(["spec.hostSelector"]);
});

test("of Workloads with the same processes a host runs the one that names it, else the older one", () => {
  const [older, newer] = [workload("z", WEB, "2026-01-01"), workload("a", WEB, "2026-02-01")];
  const named = workload("n", { hosts: ["w2"] }, "2026-03-01");
  const other = workload("o", { ...WEB, process: { user: "cron" } });
  expect(hostsOf(newer, older, named, other)).toEqual([[], ["w1"], ["w2"], ["w1", "w2"]]);
  const state = stateOf(newer, older);
  expect(clashesIn(state)).toHaveLength(2);
  const title = "Workload default/a";
  expect(selectionProblems(state, [title], [newer])).toMatchObject([{ severity: "error" }]);
  expect(selectionProblems(state, [title], [])).toMatchObject([{ severity: "warning" }]);
});

test.each([
  [{}, "spec.hosts"],
  [{ hostSelector: {} }, "spec.hostSelector.matchLabels"],
  [{ hostSelector: { matchLabels: {} } }, "spec.hostSelector.matchLabels"],
  [{ hostSelector: { matchLabels: { role: "*" } } }, "spec.hostSelector.matchLabels.role"],
  [{ ...WEB, process: { agent: true }, publicAddress: "192.0.2.1" }, "spec.publicAddress"],
])("a Workload with %j is rejected at %s", (spec, path) => {
  const { problems } = checkResource(workload("a", spec), "test");
  expect(problems).toMatchObject([{ path, severity: "error" }]);
});
