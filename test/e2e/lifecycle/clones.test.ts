// Tests clone detection: two machines have the same certificate, key and state directory. The
// original keeps serving, regardless of the clone.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { HostStatus, MeshStatus } from "#agent/api/operator/operator-api.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("copied machines");
let mesh: Mesh;

beforeAll(async () => {
  if (can) mesh = await Mesh.up();
});
afterAll(() => mesh?.down());

const status = async (): Promise<MeshStatus> =>
  JSON.parse(await mesh.meshctl("status", "-o", "json"));
const hostB = async (): Promise<HostStatus | undefined> =>
  (await status()).hosts.find(({ name }) => name === "b");

/** Sends `count` requests on separate connections and returns their statuses. */
async function pages(count: number): Promise<readonly string[]> {
  // Resolves once, so that a slow DNS reply from a busy agent cannot fail this test.
  const known = ["--resolve", `web:80:${(await mesh.vipOf("web.default.mesh")).vip4}`];
  const codes: string[] = [];
  for (let i = 0; i < count; i++)
    codes.push((await mesh.curl(...known, `http://web/copies-${i}`)).code);
  return codes;
}

describe.skipIf(!can)("a clone of a serving machine", () => {
  test("is rejected with a reason, while the original serves every request and the config version stays the same", async () => {
    const { version } = await status();
    mesh.startCopy("b");
    const refused = await eventually("the clone is rejected", async () => {
      const host = await hostB();
      return host?.copies !== undefined && host;
    });
    expect(refused).toMatchObject({ address: ADDRESS.b, isConnected: true });
    expect(refused.copies).toMatchObject([{ address: ADDRESS.c }]);
    expect(new Set(await pages(150))).toEqual(new Set(["200"]));
    expect((await status()).version).toBe(version);
    const output = await mesh.meshctl("status");
    expect(output).toContain(`a copy of this machine at ${ADDRESS.c} is refused`);
    const there = await mesh.statusOfCopy();
    expect(there.code).toBe(1);
    expect(there.stdout).toContain(`another machine is connected as b, from ${ADDRESS.b}`);
    expect(mesh.log("copy")).toContain("meshctl host token create");
  });

  test("does not replace the original after a restart of the original or of the server", async () => {
    const { version } = await status();
    await mesh.kill("b");
    mesh.startAgent("b");
    await mesh.untilServing("b");
    await eventually("b reconnects", async () => (await hostB())?.isConnected);
    expect((await hostB())?.address).toBe(ADDRESS.b);
    await mesh.kill("server");
    mesh.startServer();
    await eventually(
      "both have contacted the server",
      async () => {
        const host = await hostB().catch(() => undefined);
        return host?.isConnected === true && host.copies !== undefined;
      },
      40_000,
    );
    expect(await hostB()).toMatchObject({ address: ADDRESS.b, copies: [{ address: ADDRESS.c }] });
    expect(new Set(await pages(20))).toEqual(new Set(["200"]));
    expect((await status()).version).toBe(version);
  });

  test("can leave the mesh without removing the original", async () => {
    const { stdout, stderr } = await mesh.leaveFromCopy();
    expect(stdout).toContain("the agent is stopped");
    expect(stdout).toContain(
      `its original stays in the mesh (409 b is connected from ${ADDRESS.b}, not from this machine)`,
    );
    expect(stderr).not.toContain("host remove");
    expect((await hostB())?.isConnected).toBe(true);
    expect(new Set(await pages(5))).toEqual(new Set(["200"]));
  });
});

/** Runs `ip` as root on host b. */
const ip = async (...args: readonly string[]): Promise<void> => {
  const { code, stderr } = await mesh.hosts.run("b", ["ip", ...args], {
    uid: 0,
    capabilities: ["net_admin"],
  });
  expect(`${args.join(" ")}: ${code} ${stderr}`).toBe(`${args.join(" ")}: 0 `);
};
const SECOND = "10.79.1.22";

describe.skipIf(!can)("a host with a second address", () => {
  test("keeps its address when its agent connects from the second, moves once the first is removed, and serves all requests", async () => {
    // Counts only moves. The additional address makes its own config version, at an unpredictable
    // time.
    const moves = async () =>
      (await mesh.meshctl("auth", "audit")).match(/host b is at \S+/g) ?? [];
    const before = await moves();
    await ip("addr", "add", `${SECOND}/24`, "dev", "eth0");
    await ip("route", "replace", "10.79.1.0/24", "dev", "eth0", "src", SECOND);
    await mesh.kill("b");
    mesh.startAgent("b");
    await mesh.untilServing("b");
    await eventually("b reconnects", async () => (await hostB())?.isConnected);
    expect(new Set(await pages(20))).toEqual(new Set(["200"]));
    expect([await moves(), (await hostB())?.address]).toEqual([before, ADDRESS.b]);
    await ip("addr", "flush", "dev", "eth0", "scope", "global");
    await ip("addr", "add", `${SECOND}/24`, "dev", "eth0");
    await eventually(
      "the server reports b's new address",
      async () => (await hostB())?.address === SECOND,
      30_000,
    );
    // Requests sent to the old address hang until TCP times out.
    await eventually("a request to the moved host succeeds", async () => {
      const page = await mesh.curl("-m", "2", "http://web/moved").catch(() => undefined);
      return page?.code === "200";
    });
    expect(new Set(await pages(20))).toEqual(new Set(["200"]));
    expect(await moves()).toEqual([`host b is at ${SECOND}`, ...before]);
  });
});

describe.skipIf(!can)("a host with the last endpoint", () => {
  test("leaves only with a confirmation", async () => {
    const refused = await mesh.leave("b");
    expect([refused.code, refused.stdout]).toEqual([1, ""]);
    expect(refused.stderr).toContain("web.default.mesh:80 (b has its last healthy endpoint)");
    expect(refused.stderr).toContain("add --confirm broken-calls");
    await mesh.kill("server");
    expect((await mesh.leave("b")).stderr).toContain("add --confirm unpredicted");
    expect(new Set(await pages(5))).toEqual(new Set(["200"]));
    const left = await mesh.leave("b", "--confirm=broken-calls");
    expect([left.code, left.stdout]).toEqual([0, expect.stringContaining("the agent is stopped")]);
  });
});
