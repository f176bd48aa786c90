// Tests failover between config servers, and the stored server list.

import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { SPREAD_MS_MAX } from "#agent/api/session/server-list.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { parseServerMessage } from "#agent/control/session/server-messages.ts";
import { readIfExists } from "#agent/io/atomic-file.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { openServerChoice } from "./host-state.ts";
import {
  CONNECT_TIMEOUT_MS,
  FAILOVER_TIMEOUT_MS,
  LEARNED_MAX,
  RECONNECT_BASE_MS,
  ServerChoice,
} from "./server-choice.ts";

const [A, B, C] = ["https://a", "https://b", "https://c"];
const THREE = { servers: [[A], [B], [C]], spreadMs: 2_000 };
const choiceOf = (n: number): ServerChoice =>
  new ServerChoice({ host: `vm-${n}`, servers: [A] }, { random: new SeededRandom(n + 1) });

test("the hosts of a lost server spread over the other servers and over the announced time", () => {
  const moves = Array.from({ length: 400 }, (_, n) => {
    const choice = choiceOf(n);
    choice.update(THREE);
    expect(choice.servers[0]).toBe(A);
    return { waitMs: choice.failed(true), to: choice.servers[0] };
  });
  for (const url of [B, C])
    expect(moves.filter(({ to }) => to === url).length).toBeGreaterThan(160);
  for (const fromMs of [0, 500, 1_000, 1_500]) {
    const within = moves.filter(({ waitMs }) => waitMs >= fromMs && waitMs <= fromMs + 500);
    expect(within.length).toBeGreaterThan(70);
  }
});

test("every server is tried before the first pause, and only the last one gets the long timeout", () => {
  const choice = choiceOf(0);
  choice.update({ ...THREE, servers: [[A, "https://a2"], [B, "https://b2"], [C]] });
  const tried = Array.from({ length: 5 }, () => ({
    url: choice.servers[0],
    timeoutMs: choice.connectTimeoutMs,
    waitMs: choice.failed(false),
  }));
  expect(
    tried
      .slice(0, 3)
      .map(({ url }) => url)
      .sort(),
  ).toEqual([A, B, C]);
  expect(tried.slice(1, 3).map(({ timeoutMs }) => timeoutMs)).toEqual([
    FAILOVER_TIMEOUT_MS,
    CONNECT_TIMEOUT_MS,
  ]);
  expect(tried.map(({ waitMs }) => waitMs <= RECONNECT_BASE_MS)).toEqual([
    true,
    true,
    true,
    true,
    false,
  ]);
  expect(tried[4]?.waitMs).toBeGreaterThanOrEqual(THREE.spreadMs / 2);
});

test("a removed server is tried last, the join token's server is always kept, and the list is bounded", () => {
  const choice = choiceOf(0);
  choice.update(THREE);
  choice.update({ servers: [[A], [C]], spreadMs: 0 });
  expect(choice.servers).toEqual([A, C, B]);
  choice.failed(true);
  for (let n = 0; n < 100; n++) choice.update({ servers: [[`https://s${n}`]], spreadMs: 0 });
  expect(choice.servers).toHaveLength(LEARNED_MAX + 2);
  expect(choice.servers).toContain(A);
});

test("learned servers survive a restart, but not a new join or a damaged file", async () => {
  const directory = mkdtempSync(`${tmpdir()}/servers-`);
  const file = `${directory}/servers.json`;
  const open = (joinedAtMs: number) =>
    openServerChoice(
      stateFilesIn(directory),
      { host: "vm", trustDomain: "mesh.test", servers: [A], joinedAtMs },
      { random: new SeededRandom(1) },
    );
  (await open(1)).update(THREE);
  while ((await readIfExists(file, 4_096)) === undefined) await Bun.sleep(1);
  const { servers } = await open(1);
  expect([servers[0], servers.toSorted()]).toEqual([A, [A, B, C]]);
  expect((await open(2)).servers).toEqual([A]);
  for (const text of ["{", "null", '{"joinedAtMs":1,"servers":["http://b"]}']) {
    writeFileSync(file, text);
    expect((await open(1)).servers).toEqual([A]);
  }
  rmSync(directory, { recursive: true });
});

test("a server list accepts only https origins, and its reconnect delay is capped", () => {
  const read = (more: object) =>
    parseServerMessage(JSON.stringify({ type: "servers", ...THREE, ...more }));
  expect(read({ spreadMs: 1e9 })).toMatchObject({ ok: true, value: { spreadMs: SPREAD_MS_MAX } });
  const wrong = [[["http://a"]], [["https://a/path"]], [A], Array(17).fill([A]), undefined];
  for (const servers of wrong) expect(read({ servers }).ok).toBe(false);
  expect(read({ spreadMs: -1 }).ok).toBe(false);
});
