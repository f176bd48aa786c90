// Tests revocation at real servers, on SQLite and on Consul, with an agent's real revocation list.
import { afterAll, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { GrantsResponse } from "#agent/api/operator/operator-api.ts";
import {
  type Confirmations,
  HOUR_MS,
  type RevocationsResponse,
} from "#agent/api/session/revocations.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { isRevoked } from "#agent/contracts/certificates/revoked-serials.ts";
import { HostRevocations } from "#agent/control/state/host-revocations.ts";
import { StateFiles } from "#agent/io/state-files.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import {
  apiRequest,
  type Credentials,
  TestAgent,
} from "#test/support/server/config-server-client.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";
import { GroupServer } from "#test/support/server/group-server.ts";

const root = mkdtempSync(join(tmpdir(), "ironmesh-revocation-"));
afterAll(() => rmSync(root, { recursive: true }));

async function start(name: string, more = {}, first?: GroupServer): Promise<GroupServer> {
  const server = await GroupServer.start(join(root, name), more);
  server.logIn(first);
  return server;
}

function newHost(enforce = async (): Promise<void> => undefined): HostRevocations {
  const deps = { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG };
  const files = new StateFiles(root, deps);
  void files.pause();
  return new HostRevocations({ ...deps, files, enforce });
}

async function connect(server: GroupServer, name: string, own: Credentials, host: HostRevocations) {
  const agent = new TestAgent(server.registry, own);
  agent.socket.on("message", (data) => {
    const message = JSON.parse(String(data));
    if (message.type === "revocations") host.receive(message, (reply) => agent.send(reply));
  });
  await agent.opened();
  agent.hello(name, { revocations: host.startSession() });
  await eventually("the list arrives", () => host.list.signer !== "");
  return agent;
}

const listAt = async (server: GroupServer) =>
  (await server.operate<RevocationsResponse>("GET", "/v1/revocations")).body.revocations;
const joinAs = async (server: GroupServer, name: string): Promise<Credentials> =>
  (await server.join(await server.token({ group: { name: "web", hostsMax: 9 } }), name)).own;

async function expectEveryRemovalRevokes(server: GroupServer): Promise<void> {
  const gone: Credentials[] = [];
  for (const name of ["web-a", "web-b", "web-c"]) gone.push(await joinAs(server, name));
  await server.operate("DELETE", "/v1/hosts/web-a");
  await apiRequest(server.registry, "DELETE", "/v1/self", undefined, {
    host: gone[1] as Credentials,
  });
  const replacement = await server.join(
    await server.token({ host: "web-c", group: undefined }),
    "web-c",
  );
  const members = [replacement.own, await joinAs(server, "web-a")];
  const list = await listAt(server);
  expect(list.map(({ host, reason }) => `${host} ${reason}`)).toEqual([
    "web-a removed",
    "web-b left",
    "web-c removed",
  ]);
  for (const { expiresHour } of list)
    expect(expiresHour - Date.now() / HOUR_MS).toBeGreaterThan(8 * 24);
  const ids = new Set(list.map(({ id }) => id));
  const verdicts = [...gone, ...members].map(({ cert }) =>
    isRevoked(new X509Certificate(cert).serialNumber, ids),
  );
  expect(verdicts).toEqual([true, true, true, false, false]);
}

test("a removal, a leave and a replacement each revoke that membership, and no later one", async () => {
  const server = await start("paths");
  await expectEveryRemovalRevokes(server).finally(() => server.close());
});

test.skipIf(lacksConsul())(
  "a server on Consul reports another server's host as lagging until its threads enforce the list",
  async () => {
    const consul = await TestConsul.start();
    const more = { consul: { url: consul.url } };
    const one = await start("one", more);
    cpSync(join(root, "one/ca"), join(root, "two/ca"), { recursive: true });
    const two = await start("two", more, one);
    try {
      const threads = Promise.withResolvers<void>();
      const host = newHost(() => threads.promise);
      await connect(two, "web-1", await joinAs(two, "web-1"), host);
      await expectEveryRemovalRevokes(one);
      const isIn = (list: keyof Confirmations) => async () =>
        (await one.operate<Confirmations>("GET", "/v1/revocations/hosts")).body[list].join() ===
        "web-1";
      await eventually("web-1 lags", isIn("lagging"), 30_000);
      threads.resolve();
      await eventually("web-1 confirms", isIn("confirmed"));
      expect(host.list.ids.size).toBe(3);
    } finally {
      for (const server of [one, two]) await server.close();
      await consul.stop();
    }
  },
);

test("a server that has lost revocations applies those that a host returns, and rejects a forged one", async () => {
  let server = await start("live");
  const [own, host] = [await joinAs(server, "web-1"), newHost()];
  for (const name of ["web-2", "web-3", "web-4"]) await joinAs(server, name);
  await server.close();
  cpSync(join(root, "live"), join(root, "copy"), { recursive: true });
  server = await start("live");
  await connect(server, "web-1", own, host);
  await server.operate("DELETE", "/v1/hosts/web-2");
  for (const [name, change] of [
    ["web-3", "remove"],
    ["web-4", "reissue"],
  ])
    await server.operate("POST", `/v1/hosts/${name}/grants`, {
      change,
      serviceAccounts: ["default/web"],
    });
  await eventually("the host has all entries", () => host.list.ids.size === 3);
  await server.close();

  server = await start("copy");
  try {
    const agent = await connect(server, "web-1", own, host);
    await eventually("the entries are stored", async () => (await listAt(server)).length === 3);
    const { hosts } = (await server.operate<GrantsResponse>("GET", "/v1/grants")).body;
    expect(hosts.map((one) => `${one.host} ${one.serviceAccounts}`)).toEqual([
      "web-1 default/web",
      "web-3 ",
      "web-4 default/web",
    ]);
    expect(JSON.stringify((await server.operate("GET", "/v1/audit")).body)).toContain(
      "restore the revocation of default/web on host web-3 (withdrawn), returned by host web-1",
    );
    agent.send({
      type: "revocations",
      lines: host.list.lines.map((line) => line.replace("reissued", "withdrawn")),
    });
    expect((await eventually("the session ends", () => agent.closed)).reason).toContain("forged");
    expect(await listAt(server)).toHaveLength(3);
  } finally {
    await server.close();
  }
});

test("an operator can revoke a host that has left first, which starts a gossip key rotation", async () => {
  const server = await start("left");
  try {
    const agent = await connect(server, "web-1", await joinAs(server, "web-1"), newHost());
    let keys = 0;
    agent.socket.on("message", (data) => {
      keys = JSON.parse(String(data)).access?.keys.length ?? keys;
    });
    const host = await joinAs(server, "web-2");
    await apiRequest(server.registry, "DELETE", "/v1/self", undefined, { host });
    for (const status of [200, 404])
      expect((await server.operate("DELETE", "/v1/hosts/web-2")).status).toBe(status);
    await eventually("a second key is installed", () => keys === 2);
  } finally {
    await server.close();
  }
});

test.skipIf(lacksConsul())(
  "a request that queues behind its operator's revocation creates no token",
  async () => {
    const consul = await TestConsul.start(); // its writes take long enough for a queue
    const server = await start("queued", { consul: { url: consul.url } });
    try {
      const created = await server.operate<{ token: string }>("POST", "/v1/operators", {
        name: "eve",
        roles: ["admin"],
      });
      const post = (path: string, body: object) =>
        apiRequest(server.registry, "POST", path, body, { operator: created.body.token });
      const createBoth = (name: string) => [
        post("/v1/operators", { name, roles: ["admin"] }),
        post("/v1/tokens", { host: name, serviceAccounts: [], ttlSeconds: 3_600 }),
      ];
      const responses = await Promise.all([
        ...["a", "b", "c"].flatMap(createBoth),
        server.operate("DELETE", "/v1/operators/eve"),
        ...["d", "e", "f"].flatMap(createBoth),
      ]);
      expect(responses.filter(({ status }) => status !== 200 && status !== 401)).toEqual([]);
      const newest = await server.operate("GET", "/v1/audit?log=operators&limit=20");
      expect(/"user":"(\w+)"/.exec(JSON.stringify(newest.body))?.[1]).toBe("admin");
    } finally {
      await server.close();
      await consul.stop();
    }
  },
);
