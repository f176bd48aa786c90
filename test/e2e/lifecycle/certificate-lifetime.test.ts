// Tests that `status` shows how long the mesh lasts without a server, as the lifetime changes.
import { afterAll, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("the certificates' lifetime");
let mesh: Mesh;
afterAll(() => mesh?.down());

const untilStatus = (text: RegExp) =>
  eventually(`status shows ${text}`, async () => text.test((await mesh.operate("status")).stdout));

test.skipIf(!can)(
  "status follows the certificates in use, also while the server is down",
  async () => {
    const serverArgs = ["--certificate-lifetime", "7d"];
    mesh = await Mesh.up({ serverArgs });
    await untilStatus(/the mesh lasts 6d 23h/);

    await mesh.kill("server");
    expect((await mesh.operate("status")).stderr).toContain("meshctl status --agent");
    expect((await mesh.withoutContext("a", "status")).stdout).toMatch(/certificates +last 6d 23h/);
    expect((await mesh.curl("http://web/")).code).toBe("200");

    serverArgs[1] = "3h";
    mesh.startServer();
    await untilStatus(/^b .* 7d left.*the mesh lasts 6d 23h/ms);
    await mesh.renew("b");
    await untilStatus(/^b .* 3h left.*the mesh lasts 2h 5\dm.* of host b /ms);
  },
);
