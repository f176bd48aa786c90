import { expect, test } from "bun:test";
import type { ChangePage, ChangesPage } from "#agent/api/operator/page-views.ts";
import { openViews } from "#test/support/server/dashboard-mesh.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

test("the phases of a staged change or of an adoption step are one change", async () => {
  const versions = [
    ["stage a1: apply Sidecar default/x"],
    ["stage b2: delete Sidecar default/y"],
    ["stage a1: sent to vm1"],
    ["stage a1: sent to all hosts"],
    ["stage b2: rolled_back: calls failed"],
    ["stage a1: promoted: 9 calls succeeded", "apply Sidecar default/x"],
    ["adopt web on vm1: preparing"],
    ["adopt web on vm1: rolled_back: no probe passed"],
    ["adopt web on vm1: preparing"],
    ["adopt web on vm1: applied"],
    ["stage c3: apply Sidecar default/z"],
  ];
  const mesh = await ReportingMesh.start();
  await mesh.registry.close();
  await mesh.changeStore(versions.length, (i) => versions[i] ?? []);
  await mesh.restart();
  const get = await openViews(mesh.registry, mesh.operatorToken);
  const { changes } = (await get<ChangesPage>("changes?text=test")).body;
  expect(changes.map(({ lines }) => lines)).toEqual([
    ["apply Sidecar default/z (staged)"],
    ["adopt web on vm1: applied"],
    ["adopt web on vm1: rolled_back: no probe passed"],
    ["apply Sidecar default/x", "stage a1: promoted: 9 calls succeeded"],
    ["delete Sidecar default/y (rolled back)", "stage b2: rolled_back: calls failed"],
  ]);
  const { records } = (await get<ChangePage>(`change?version=${changes[4]?.version}`)).body;
  expect(records.map(({ action }) => action)).toEqual(
    [versions[1], versions[4]].flat() as string[],
  );
  const all = (await get<ChangesPage>("changes?text=test&all=1")).body;
  expect(all.changes).toHaveLength(versions.length);
  await mesh.close();
});
