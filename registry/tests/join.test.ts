// `meshctl join` against a real config server: faults of a host are reported before its token is used.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TokensResponse } from "#agent/api/operator/operator-api.ts";
import { parseJoinToken, writeJoinToken } from "#agent/api/session/join-token.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { joinHost } from "#agent/control/identity/join.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-join-"));
let mesh: ReportingMesh;
beforeAll(async () => {
  mesh = await ReportingMesh.start();
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

async function tokenFor(host: string): Promise<string> {
  const grant = { host, serviceAccounts: [], ttlSeconds: 7 * 86_400 };
  return (await mesh.request<{ token: string }>("POST", "/v1/tokens", grant)).body.token;
}
const unused = async (): Promise<readonly string[]> =>
  (await mesh.request<TokensResponse>("GET", "/v1/tokens")).body.tokens.map(({ host }) => host);
const joinWith = (token: string, stateDir: string, aheadMs = 0) =>
  joinHost(token, stateDir, { wallMs: () => Date.now() + aheadMs, log: SILENT_LOG });

test("a host that cannot store its keys does not use up the token, and can join with another directory", async () => {
  const token = await tokenFor("vm1");
  writeFileSync(`${directory}/file`, "");
  expect(await joinWith(token, `${directory}/file/state`)).toMatchObject({
    error: { code: "cannot_write", message: expect.stringContaining("was not used") },
  });
  expect(await unused()).toEqual(["vm1"]);
  expect((await joinWith(token, `${directory}/vm1`)).ok).toBe(true);
  expect(readdirSync(`${directory}/vm1`).sort()).toEqual(["host.json", "identities", "trust.json"]);
  expect(await unused()).toEqual([]);
});

test.each([
  ["two days ahead", 2 * 86_400_000, "certificate"],
  ["an hour behind", -3_600_000, "certificate"],
  ["ten minutes ahead", 600_000, "10 min ahead of the config server's"],
])(
  "a clock that is %s is reported as the cause, and the token stays valid",
  async (what, aheadMs, message) => {
    const token = await tokenFor("vm2");
    const refused = await joinWith(token, `${directory}/${what}`, aheadMs);
    if (refused.ok) throw new Error("it joined");
    expect(refused.error.message).toContain(message);
    expect(refused.error.message).toContain("clock");
    expect(refused.error.hint).toContain("timedatectl");
    expect((await joinWith(token, `${directory}/${what}`)).ok).toBe(true);
  },
);

/**
 * Joins through a proxy that drops the request's connection before the server's chunk number
 * `cutAt`.
 */
async function joinCut(tokenText: string, stateDir: string, cutAt: number) {
  const token = parseJoinToken(tokenText);
  if (!token.ok) throw new Error(token.error);
  let connections = 0;
  const proxy = createServer((host) => {
    const server = connect(mesh.registry.port, "127.0.0.1");
    const carriesRequest = ++connections === 2; // The first connection only probes the server.
    let pieces = 0;
    const cut = (): void => {
      host.destroy();
      server.destroy();
    };
    server.on("data", (piece) => {
      if (carriesRequest && pieces++ === cutAt) cut();
      else host.write(piece);
    });
    host.on("data", (piece) => server.write(piece));
    for (const end of [host, server]) end.on("close", cut).on("error", cut);
  });
  await new Promise<void>((resolve) => proxy.listen(0, "127.0.0.1", resolve));
  const servers = [`https://127.0.0.1:${(proxy.address() as AddressInfo).port}`];
  const joined = await joinWith(writeJoinToken({ ...token.value, servers }), stateDir);
  proxy.close();
  return joined;
}

test("a join whose connection is cut can be repeated with the same token, by that host alone", async () => {
  let lostResponses = 0;
  for (let cutAt = 0; ; cutAt++) {
    const host = `cut${cutAt}`;
    const token = await tokenFor(host);
    const stateDir = `${directory}/${host}`;
    const cut = await joinCut(token, stateDir, cutAt);
    if (cut.ok) break; // The server sends fewer chunks than that.
    expect(cut.error).toMatchObject({ code: "unreachable", hint: expect.stringContaining("same") });
    expect(existsSync(`${stateDir}/host.json`)).toBe(false);
    if (!(await unused()).includes(host)) {
      lostResponses++;
      const otherMachine = await joinWith(token, `${directory}/stranger${cutAt}`);
      expect(otherMachine).toMatchObject({
        error: { message: expect.stringContaining("token_used") },
      });
    }
    expect(await joinWith(token, stateDir)).toMatchObject({ ok: true, value: { host } });
    expect(readdirSync(stateDir).sort()).toEqual(["host.json", "identities", "trust.json"]);
  }
  expect(lostResponses).toBeGreaterThan(0);
});
