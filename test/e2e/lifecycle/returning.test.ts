// Tests rejoining. A host that was off until its certificates expired (after ten seconds here) may
// return. Another machine may not use a token to replace a host that is online.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("hosts that were off");
const LIFETIME_SECONDS = 10;
let mesh: Mesh;

beforeAll(async () => {
  if (can) mesh = await Mesh.up({ serverArgs: ["--certificate-lifetime", `${LIFETIME_SECONDS}s`] });
});
afterAll(() => mesh?.down());

describe.skipIf(!can)("another machine with a token for a host that is online", () => {
  test("is rejected with the host's address, and its token stays unused", async () => {
    const refused = await mesh.joinAs("b");
    expect(refused.stderr).toContain(`b is already a member, connected from ${ADDRESS.b}`);
    expect(refused.stderr).toContain("the token was not used");
    expect((await mesh.curl("http://web/still")).code).toBe("200");
  });
});

describe.skipIf(!can)("a host that was off until its certificates expired", () => {
  test("serves again within seconds, with no new token", async () => {
    expect((await mesh.curl("http://web/before")).code).toBe("200");
    await mesh.kill("b");
    await Bun.sleep((LIFETIME_SECONDS + 10) * 1_000);
    mesh.startAgent("b");
    await eventually(
      "a request to the restarted host succeeds",
      async () => {
        const page = await mesh.curl("-m", "2", "http://web/after").catch(() => undefined);
        return page?.code === "200";
      },
      30_000,
    );
    expect(await mesh.meshctl("auth", "audit")).toContain("host b came back");
  });
});
