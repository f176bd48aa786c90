// `meshctl host redirect apply --confirm-within`: the dead-man's switch of one host. test/vm/adopt.test.ts has its systemd units and a real reboot.

import { afterAll, beforeAll, expect } from "bun:test";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { untilAddressesProven } from "#test/e2e/support/platforms.ts";
import { PATIENCE } from "#test/support/base/patience.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("confirm-within");
const test = testIf(can);
/** A loaded machine needs longer to start the watchdog and to apply the rules. */
const WITHIN = `${4 + PATIENCE * 2}s`;

let mesh: Mesh;
beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  await untilAddressesProven(mesh); // a new version would restore the removed rules
});
afterAll(() => mesh?.down());

async function rules(): Promise<string> {
  const both = ["sh", "-c", "nft -s list ruleset; iptables-save"];
  return (await mesh.hosts.run("a", both, { uid: 0 })).stdout;
}
const hasRules = async (): Promise<boolean> => /mesh endpoints/.test(await rules());
const takesAll = async (): Promise<boolean> => /all: every connection/.test(await rules());

test("an unconfirmed apply is undone, and neither a restart nor a new config version reapplies it", async () => {
  await mesh.redirect("a", "remove");
  const applied = await mesh.redirect("a", "apply", "--confirm-within", WITHIN);
  expect(applied.stdout + applied.stderr).toContain("this host removes all rules of the mesh");
  expect(await hasRules()).toBe(true);
  await mesh.kill("a");
  await eventually("the redirect rules are removed", async () => !(await hasRules()), 15_000);
  expect(await mesh.redirect("a", "confirm")).toMatchObject({
    code: 1,
    stderr: expect.stringContaining("already undone"),
  });

  mesh.startAgent("a");
  await eventually(
    "the agent connects to the config server",
    async () => (await mesh.status("a"))?.server.isConnected,
  );
  await mesh.meshctl("host", "grant", "add", "a", "default/other");
  const { version } = JSON.parse(await mesh.meshctl("status", "-o", "json")) as MeshStatus;
  await eventually(
    "the agent applies the config version",
    async () => ((await mesh.status("a"))?.version ?? 0) >= version,
  );
  expect((await mesh.redirect("a", "apply", "--boot")).stdout).toContain("was undone");
  expect((await mesh.status("a"))?.redirect.problem).toContain("was undone");
  expect(await hasRules()).toBe(false);
});

test("a confirmed apply stays, and a second apply is rejected while the first is pending", async () => {
  expect((await mesh.redirect("a", "apply", "--confirm-within=60s")).code).toBe(0);
  expect((await mesh.redirect("a", "apply", "--confirm-within=60s")).stderr).toMatch(/\d+ s left/);
  expect((await mesh.redirect("a", "confirm")).stdout).toContain("the change stays");
  expect((await mesh.redirect("a", "undo")).code).toBe(1);
  await mesh.untilServing("a");
  expect((await mesh.curl("http://web/")).code).toBe("200");
});

test("an undo restores the previous rules instead of removing all rules", async () => {
  await mesh.kill("a");
  const applied = await mesh.redirect("a", "apply", "--mode", "all", "--confirm-within", "60s");
  expect(applied.stdout + applied.stderr).toContain("restores the former rules");
  expect(await takesAll()).toBe(true);
  expect((await mesh.redirect("a", "undo")).code).toBe(0);
  expect((await mesh.redirect("a", "status")).code).toBe(0);
  // The operator may have written the option into the agent's file, which the next boot reads.
  expect((await mesh.redirect("a", "apply", "--boot", "--mode", "all")).code).toBe(0);
  expect([await hasRules(), await takesAll()]).toEqual([true, false]);
});
