import { expect, test } from "bun:test";
import { typeOf } from "#agent/api/kinds.ts";
import { newFieldsIn } from "#agent/api/new-fields.ts";
import { PREVIOUS_VERSION, VERSION } from "#agent/base/release.ts";
import { CREATION, finalization, requirementChanges, serverRollback } from "./requirements.ts";
import { keyOf } from "./store.ts";
import { applyRows, buildTables, changedRows } from "./tables.ts";

const route = (spec: object) => ({
  ...typeOf("VirtualService"),
  metadata: { name: "web", namespace: "shop" },
  spec,
});
const NEW = route({ http: [{ timeout: "1s" }] });
const OLD = route({ http: [{}] });
const USE = "VirtualService shop/web uses spec.http[0].timeout";

/** The obstacles to a rollback after each commit, if `timeout` were a new field. */
function obstaclesAfter(...commits: object[]) {
  let tables = buildTables([]);
  return commits.map((commit) => {
    const changes = requirementChanges(
      { put: [], remove: [], ...commit } as never,
      tables.requirements,
      (document) => newFieldsIn(document, ["VirtualService.http.timeout"]),
    );
    tables = applyRows(tables, changedRows(changes));
    return serverRollback(tables.requirements)?.obstacles;
  });
}

test("a resource prevents a rollback exactly while it uses a new field", () => {
  const commits = [{ put: [OLD] }, { put: [NEW] }, {}, { put: [NEW] }, { put: [OLD] }];
  expect(obstaclesAfter(...commits)).toEqual([[], [USE], [USE], [USE], []]);
  expect(obstaclesAfter({ put: [NEW] }, { remove: [keyOf(NEW)] })).toEqual([[USE], []]);
});

test("a staged change with a new field prevents a rollback until it has ended", () => {
  const staged = (put: object[]) => ({ putStaged: [{ id: "1", put }] });
  expect(obstaclesAfter(staged([NEW]), staged([]))).toEqual([[USE], []]);
});

test("a wave of an adoption prevents a rollback until it has ended, and a single step never does", () => {
  const step = (phase: string, wave?: object) => ({ putHosts: [{ step: { phase, wave } }] });
  const commits = [step("watching"), step("preparing", { id: "1" }), step("promoted", { id: "1" })];
  expect(obstaclesAfter(...commits)).toEqual([[], ["a wave of `meshctl adopt` is running"], []]);
});

test("a finalized upgrade is the only obstacle that is named, and a new mesh has no rollback", () => {
  const use = { key: "x", release: VERSION, reason: USE };
  expect(serverRollback([use, finalization("ann", Date.UTC(2027, 0, 8))])).toEqual({
    release: PREVIOUS_VERSION,
    isFinalized: true,
    obstacles: [`ann finalized the upgrade to ${VERSION} on 2027-01-08`],
  });
  expect(serverRollback([CREATION])).toBeUndefined();
});

test("the rows of an earlier upgrade do not prevent the rollback of this one", () => {
  const earlier = [CREATION, finalization("ann", 0)].map((row) => ({
    ...row,
    release: PREVIOUS_VERSION,
  }));
  expect(serverRollback(earlier)).toEqual({
    release: PREVIOUS_VERSION,
    isFinalized: false,
    obstacles: [],
  });
});

test("a store that needs a later release is refused with both versions and the reason", () => {
  const row = { key: "x", release: "99.1.0", reason: USE };
  const rows = [
    ["requirements", "x", row],
    ["future", "y", {}],
  ] as never[];
  expect(() => buildTables(rows)).toThrow(
    `the store needs release 99.1.0 or later, and this meshctl is ${VERSION}: ${USE}`,
  );
  expect(() => buildTables(rows.slice(1))).toThrow(
    `the table future, which this meshctl ${VERSION}`,
  );
});
