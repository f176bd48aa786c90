// Upgrades a real mesh from the previous release to this one and back, under traffic. No call may
// fail, and no connection may be lost. The steps run in order, and pass through every pair of
// releases: server and agent, client's and app's agent, CLI and both.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { MixedMesh, VERSION_OF } from "#test/e2e/support/mixed-mesh.ts";
import { isSkipped, NEEDS_EXECUTABLE, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import { buildExecutable } from "#test/support/releases/git-builds.ts";
import { NEEDS_HISTORY, PREVIOUS } from "#test/support/releases/previous.ts";

const reason = NEEDS_PRIVILEGES ?? NEEDS_EXECUTABLE ?? NEEDS_HISTORY;
const { previous, current } = VERSION_OF;
let fleet: MixedMesh;
// The build waits for npm's registry, so it must not count against a hook's deadline.
if (reason === undefined) buildExecutable(PREVIOUS.commit);

describe.skipIf(isSkipped("upgrade from the previous release", reason))(
  `a mesh of ${previous}`,
  () => {
    beforeAll(async () => {
      fleet = await MixedMesh.up();
      await fleet.startTraffic();
      await fleet.expectTraffic();
    });
    afterAll(() => fleet?.mesh.down());

    test("works with a new server, through the old CLI, and says that the server can return", async () => {
      await fleet.switchServer("current");
      await fleet.expectCommands();
      fleet.useCli("current");
      expect(await fleet.mesh.meshctl("status")).toContain(`can be rolled back to ${previous}`);
      await fleet.expectTraffic();
    });

    test("promotes a staged change on the old agents' reports", async () => {
      await fleet.expectStagedChange();
      await fleet.expectTraffic();
    });

    test("works with a new agent at the client, and cannot be finalized yet", async () => {
      await fleet.switchAgent("a", "current");
      await Promise.all([fleet.expectTraffic(), fleet.expectProbes()]);
      const { code, stderr } = await fleet.mesh.operate("server", "finalize", "--yes");
      expect([code, stderr]).toEqual([1, expect.stringContaining(`agents of b run ${previous}`)]);
    });

    test("works with new agents at both ends", async () => {
      await fleet.switchAgent("b", "current");
      expect((await fleet.mesh.status("b"))?.server.release).toBe(current);
      await fleet.expectTraffic();
    });

    test("works after the server's rollback, and the new CLI names what that server lacks", async () => {
      await fleet.switchServer("previous");
      expect(await fleet.mesh.meshctl("get", "virtualservice", "web", "-o", "yaml")).toContain(
        "change1",
      );
      const { code, stderr } = await fleet.mesh.operate("server", "finalize", "--yes");
      const versions = `the server runs ${previous}, and this meshctl is ${current}`;
      expect([code, stderr]).toEqual([1, expect.stringContaining(versions)]);
      await fleet.expectTraffic();
    });

    test("works after the rollback of the client's agent, through the new CLI", async () => {
      await fleet.switchAgent("a", "previous");
      await fleet.expectCommands();
      await Promise.all([fleet.expectTraffic(), fleet.expectProbes()]);
    });

    test("is back on the previous release without a failed call or a lost connection", async () => {
      await fleet.switchAgent("b", "previous");
      await fleet.expectTraffic();
      await fleet.endTraffic();
    });
  },
);
