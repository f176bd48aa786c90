// Tests many concurrent joins, as from an autoscaler, against real config servers on both stores.

import { afterEach, expect, test } from "bun:test";
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { type AddressInfo, connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import { parseJoinToken, writeJoinToken } from "#agent/api/session/join-token.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { joinHost } from "#agent/control/identity/join.ts";
import type { RegistryConfig } from "#registry/core/config.ts";
import { fullTierTest } from "#test/support/base/full-tier.ts";
import { type BulkOutcome, joinInBulk, joinRequests } from "#test/support/server/bulk-joins.ts";
import { apiRequest, type Credentials } from "#test/support/server/config-server-client.ts";
import { TestConsul } from "#test/support/server/consul.ts";
import { GroupServer, TRUST_DOMAIN } from "#test/support/server/group-server.ts";

const DEPS = { wallMs: Date.now, log: SILENT_LOG };
const cleanups: (() => unknown)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

function newDirectory(): string {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-bulk-"));
  cleanups.push(() => rmSync(directory, { recursive: true }));
  return directory;
}

async function start(stateDir: string, more: Partial<RegistryConfig> = {}, first?: GroupServer) {
  const server = await GroupServer.start(stateDir, more);
  cleanups.push(() => server.close());
  server.logIn(first);
  return server;
}

/** `count` hosts race to join a group that holds ten fewer. */
async function race(first: GroupServer, others: readonly GroupServer[], count: number) {
  const token = await first.token({ group: { name: "web", hostsMax: count - 10 } });
  const requests = await joinRequests([token], count, TRUST_DOMAIN);
  const servers = [first, ...others].map(({ registry }) => registry);
  const joined = new Map<string, Credentials>();
  let refusals: BulkOutcome["refusals"] = { ECONNRESET: count };
  // On an overloaded machine handshakes time out. Those hosts repeat their requests, as `meshctl join` does.
  for (let round = 0; round < 6 && refusals["ECONNRESET"] !== undefined; round++) {
    const left = requests.filter(({ host }) => !joined.has(host));
    const outcome = await joinInBulk({ servers, requests: left, perSecond: Infinity });
    for (const [name, credentials] of outcome.joined) joined.set(name, credentials);
    ({ refusals } = outcome);
  }
  expect(refusals).toEqual({ group_full: 10 });
  await first.token(); // A write, so the first server has seen all others' writes.
  expect((await first.names()).toSorted()).toEqual([...joined.keys()].sort());
  const [name, host] = [...joined].at(-1) ?? [];
  const self = await apiRequest(first.registry, "GET", "/v1/self", undefined, host && { host });
  expect(self.body).toMatchObject({ host: name });
  return (await first.operate<MeshStatus>("GET", "/v1/status")).body.version;
}

test("hosts that race to join a group fill it exactly", async () => {
  await race(await start(newDirectory()), [], 30);
});

fullTierTest()(
  "300 hosts that race at three servers over one Consul fill a group exactly, and share versions",
  async () => {
    const consul = await TestConsul.start();
    cleanups.push(() => consul.stop());
    const [directory, more] = [newDirectory(), { consul: { url: consul.url } }];
    const first = await start(directory, more);
    const others: GroupServer[] = [];
    for (const other of [newDirectory(), newDirectory()]) {
      cpSync(join(directory, "ca"), join(other, "ca"), { recursive: true });
      others.push(await start(other, more, first));
    }
    expect(await race(first, others, 300)).toBeLessThan(150);
  },
  300_000,
);

fullTierTest()(
  "200 plain joins at once all succeed",
  async () => {
    const server = await start(newDirectory());
    const token = await server.token({ group: { name: "web", hostsMax: 200 } });
    const directory = newDirectory();
    const joins = Array.from({ length: 200 }, (_, i) =>
      joinHost(token, join(directory, String(i)), DEPS),
    );
    expect((await Promise.all(joins)).filter(({ ok }) => !ok)).toEqual([]);
    expect(await server.names()).toHaveLength(200);
  },
  300_000,
);

test("a plain join retries when its first connection is dropped", async () => {
  const server = await start(newDirectory());
  const token = parseJoinToken(await server.token());
  if (!token.ok) throw new Error(token.error);
  let connections = 0;
  const proxy = createServer((host) => {
    if (++connections === 1) return void host.destroy();
    const onward = connect(server.registry.port, "127.0.0.1");
    for (const end of [host, onward]) end.on("error", () => end.destroy());
    host.pipe(onward).pipe(host);
  });
  await new Promise<void>((resolve) => proxy.listen(0, "127.0.0.1", resolve));
  cleanups.push(() => proxy.close());
  const servers = [`https://127.0.0.1:${(proxy.address() as AddressInfo).port}`];
  const joined = await joinHost(writeJoinToken({ ...token.value, servers }), newDirectory(), DEPS);
  expect([joined.ok, connections]).toEqual([true, 3]);
});
