// Scaling groups with two config servers over one real Consul.
import { expect } from "bun:test";
import { cpSync, mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { HostsResponse, TokensResponse } from "#agent/api/operator/operator-api.ts";
import { NOT_ENTITLED_CLOSE_CODE } from "#agent/api/session/session.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";
import { GroupServer } from "#test/support/server/group-server.ts";

const { afterAll, beforeAll, test } = skipFileIf(lacksConsul());
const root = mkdtempSync(join(tmpdir(), "ironmesh-groups-consul-"));
let consul: TestConsul;
let first: GroupServer;
let second: GroupServer;

beforeAll(async () => {
  consul = await TestConsul.start();
  const more = { consul: { url: consul.url } };
  first = await GroupServer.start(join(root, "one"), more);
  mkdirSync(join(root, "two"), { mode: 0o700 });
  cpSync(join(root, "one/ca"), join(root, "two/ca"), { recursive: true });
  second = await GroupServer.start(join(root, "two"), more);
  for (const server of [first, second]) server.logIn(first);
});
afterAll(async () => {
  for (const server of [first, second]) await server.close();
  await consul.stop();
  rmSync(root, { recursive: true });
});

const outcomesOf = async (token: string, names: readonly string[]) => {
  const joins = names.map((name, i) => (i % 2 === 0 ? first : second).join(token, name));
  return (await Promise.all(joins)).map(({ outcome }) => outcome).sort();
};

test("concurrent joins at two servers get unique names and respect the maximum; a revocation applies at both", async () => {
  const token = await first.token({ host: "db-*", group: { name: "db", hostsMax: 3 } });
  expect(await outcomesOf(token, ["db-1", "db-1"])).toEqual(["name_taken", "ok"]);
  expect(await outcomesOf(token, ["db-2", "db-3", "db-4", "db-5"])).toEqual([
    ...["group_full", "group_full", "ok", "ok"],
  ]);
  const [{ id } = { id: "" }] = (await first.operate<TokensResponse>("GET", "/v1/tokens")).body
    .tokens;
  await first.operate("DELETE", `/v1/tokens/${id}?removeHosts=1`);
  expect(await outcomesOf(token, ["db-6", "db-7"])).toEqual(["token_unknown", "token_unknown"]);
  expect(await first.names()).toEqual([]);
});

test("a server removes a host that no server sees, and keeps one that is connected to the other server", async () => {
  const token = await first.token({ removeAfterSeconds: 3_600 });
  await second.connect("web-1", (await second.join(token, "web-1")).own);
  await first.join(token, "web-2");
  await eventually("the first server hears of the session", async () => {
    await second.pass(1);
    await first.pass(1);
    const { hosts } = (await first.operate<HostsResponse>("GET", "/v1/hosts")).body;
    return hosts.map(({ disconnectedMs: awayMs }) => awayMs === undefined).join() === "true,false";
  });
  const short = { labels: {}, removeAfterSeconds: 10, isDryRun: false };
  for (const name of ["web-1", "web-2"])
    await first.operate("POST", `/v1/hosts/${name}/settings`, short);
  await first.pass(120_000);
  expect(await first.names()).toEqual(["web-1"]);
  await eventually("the second server follows", async () => (await second.names()).length === 1);
});

test("a host that reconnects to one server while the other removes it for absence is not treated as removed by an operator", async () => {
  const group = { name: "late", hostsMax: 3 };
  const token = await first.token({ host: "late-*", group, removeAfterSeconds: 10 });
  const closeCodeOf = async ({ agent }: Awaited<ReturnType<GroupServer["connect"]>>) => {
    await eventually("the session ends", async () => agent.closed !== undefined);
    return agent.closed?.code;
  };
  const { own } = await second.join(token, "late-1");
  for (const name of ["late-2", "late-3"]) await first.join(token, name);
  await first.pass(120_000); // All three are overdue, and their removal is deferred.
  const returned = await second.connect("late-1", own);
  await first.operate("DELETE", "/v1/overdue-hosts");
  expect(await closeCodeOf(returned)).not.toBe(NOT_ENTITLED_CLOSE_CODE);
  const successor = await second.connect("late-1", (await second.join(token, "late-1")).own);
  await eventually("the first server follows", async () => (await first.names()).length === 2);
  await first.operate("DELETE", "/v1/hosts/late-1");
  expect(await closeCodeOf(successor)).toBe(NOT_ENTITLED_CLOSE_CODE);
});
