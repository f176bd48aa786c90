// Tests gossip over real loopback sockets.

import { afterEach, expect, test } from "bun:test";
import { createSocket } from "node:dgram";
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { GossipPeer } from "#agent/api/session/gossip.ts";
import { assert } from "#agent/base/assert.ts";
import { SeededRandom, type Timers } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { Roster } from "#agent/membership/roster.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { GossipSession } from "./gossip-session.ts";
import { PoolList } from "./member-list.ts";

const KEY = Buffer.alloc(32, 1).toString("base64");
const NEXT_KEY = Buffer.alloc(32, 2).toString("base64");

interface Node {
  readonly session: GossipSession;
  readonly list: PoolList;
  readonly peer: GossipPeer;
  readonly down: Set<string>;
  readonly events: string[];
}
const open: Node[] = [];
const stores: StateFiles[] = [];
const directories: string[] = [];
afterEach(async () => {
  for (const { session, list } of open.splice(0)) {
    session.stop();
    list.flush();
  }
  for (const files of stores.splice(0)) await files.pause();
  for (const directory of directories.splice(0)) rmSync(directory, { recursive: true });
});

async function node(
  name: string,
  stateDir?: string,
  timers: Timers = systemTimers(),
): Promise<Node> {
  const port = await freePort();
  const down = new Set<string>();
  const events: string[] = [];
  const session = await GossipSession.open(
    { name, port, hasIpv6: false },
    {
      clock: systemClock(),
      timers,
      heartbeats: undefined,
      random: new SeededRandom(port),
      log: { ...SILENT_LOG, error: (message) => void events.push(message) },
      onCheckMessage: (text) => {
        assert(text !== "bug", "the test's handler is broken");
        events.push(text);
      },
      onHealth: (host, health) => {
        events.push(`${host} ${health}`);
        if (health === "up" || health === "removed") down.delete(host);
        else down.add(host);
      },
    },
  );
  const list = await listOf(session, stateDir);
  const made = { session, list, peer: { name, address: "127.0.0.1", port }, down, events };
  open.push(made);
  return made;
}

async function listOf(session: GossipSession, stateDir?: string): Promise<PoolList> {
  const files = stateDir === undefined ? undefined : stateFilesIn(stateDir);
  if (files !== undefined) stores.push(files);
  const list = new PoolList({
    files,
    timers: systemTimers(),
    log: SILENT_LOG,
    onChange: (pool) => session.update(pool),
  });
  await list.load();
  return list;
}

function introduce(nodes: readonly Node[], keys: readonly string[] = [KEY]): void {
  for (const one of nodes) {
    const members = nodes.filter((other) => other !== one).map(({ peer }) => peer);
    one.list.set({ keys, roster: Roster.of(members) });
  }
}

async function until(claim: () => boolean, withinMs = 25_000): Promise<void> {
  const startedMs = performance.now();
  while (!claim()) {
    if (performance.now() - startedMs > withinMs) throw new Error(`not within ${withinMs} ms`);
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}

const knowsAll = (nodes: readonly Node[]): boolean =>
  nodes.every(({ session }) =>
    session.members.every(({ status, rttMs }) => status === "alive" && rttMs !== undefined),
  );

test("members discover each other, mark a crashed member down, and mark it up when it returns", async () => {
  const [a, b, c] = [await node("a"), await node("b"), await node("c")];
  introduce([a, b, c]);
  await until(() => knowsAll([a, b, c]));
  c.session.stop();
  await until(() => a.down.has("c") && b.down.has("c"));
  await until(() => a.session.members.find(({ name }) => name === "c")?.status === "dead");
  const back = await node("c");
  introduce([a, b, back]);
  await until(() => a.down.size + b.down.size === 0 && knowsAll([a, b, back]));
});

test("a failed assertion ends only the handling of its datagram", async () => {
  const [a, b] = [await node("a"), await node("b")];
  introduce([a, b]);
  for (const text of ["bug", "hint a"]) a.session.sendCheckMessage(b.peer, text);
  await until(() => b.events.includes("hint a"));
  expect(b.events).toContain("internal error in gossip");
});

test("keys rotate without an outage, and a member without a valid key is ignored", async () => {
  const [a, b, staleMember] = [await node("a"), await node("b"), await node("c")];
  introduce([a, b]);
  await until(() => knowsAll([a, b]));
  for (const keys of [[KEY, NEXT_KEY], [NEXT_KEY, KEY], [NEXT_KEY]]) introduce([a, b], keys);
  staleMember.list.set({ keys: [KEY], roster: Roster.of([a.peer, b.peer]) });
  await new Promise((resolve) => setTimeout(resolve, 1_500));
  expect(a.down.size + b.down.size).toBe(0);
  expect(staleMember.session.members.map(({ status }) => status)).toEqual(["unknown", "unknown"]);
});

test("garbage on either socket is harmless, and a stream with an oversized length is closed", async () => {
  const [a, b] = [await node("a"), await node("b")];
  introduce([a, b]);
  await until(() => knowsAll([a, b]));
  const udp = createSocket("udp4");
  for (let size = 0; size < 1_400; size += 7)
    udp.send(Buffer.alloc(size, 1), a.peer.port, "127.0.0.1");
  const closed = await new Promise<boolean>((resolve) => {
    const socket = connect({ host: "127.0.0.1", port: a.peer.port });
    socket.on("close", () => resolve(true));
    socket.on("error", () => undefined);
    socket.write(Buffer.from([0xff, 0xff, 0xff, 0xff, 1, 2, 3]));
  });
  expect(closed).toBe(true);
  udp.close();
  await new Promise((resolve) => setTimeout(resolve, 1_000));
  expect(a.down.size + b.down.size).toBe(0);
});

test("binding a port that is in use is retried until it is free", async () => {
  const [a, b] = [await node("a"), await node("b")];
  const deps = {
    clock: systemClock(),
    timers: systemTimers(),
    random: new SeededRandom(1),
    heartbeats: undefined,
  };
  const errors: string[] = [];
  const session = await GossipSession.open(
    { name: "c", port: b.peer.port, hasIpv6: false },
    {
      ...deps,
      log: { ...SILENT_LOG, error: (message) => errors.push(message) },
      onHealth: () => undefined,
    },
  );
  const list = await listOf(session);
  const late = {
    session,
    list,
    peer: { ...b.peer, name: "c" },
    down: new Set<string>(),
    events: [],
  };
  open.push(late);
  introduce([a, late]);
  expect(errors).toEqual(["cannot listen on the gossip port; retrying"]);
  b.session.stop();
  await until(() => knowsAll([a, late]));
});

test("keys and members persist across a restart in a private file, and a damaged file is ignored", async () => {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-gossip-"));
  directories.push(directory);
  const [a, b] = [await node("a", directory), await node("b")];
  introduce([a, b]);
  a.session.stop();
  a.list.flush();
  await stores.at(-1)?.flush();
  const file = join(directory, "gossip.json");
  expect(statSync(file).mode & 0o777).toBe(0o600);
  expect(JSON.parse(readFileSync(file, "utf8"))).toEqual({ keys: [KEY], members: [b.peer] });
  const again = await node("a", directory);
  b.list.set({ keys: [KEY], roster: Roster.of([again.peer]) });
  await until(() => again.session.members[0]?.status === "alive");
  writeFileSync(file, '{"keys":["short"]');
  expect((await node("a", directory)).session.members).toEqual([]);
});

test("a host that was off during a restore uses the new key without waiting for a timer", async () => {
  const [a, late] = [await node("a"), await node("b", undefined, new VirtualClock())];
  const proof = { epoch: 2, generation: 1, signer: "", signature: "" };
  late.list.set({ keys: [KEY], proof: { ...proof, epoch: 1 }, roster: Roster.of([a.peer]) });
  late.list.set({ keys: [NEXT_KEY], proof, roster: Roster.of([a.peer]) });
  a.list.set({ keys: [NEXT_KEY], proof, roster: Roster.of([late.peer]) });
  await until(() => knowsAll([a]));
});

test("a removed member is not reported as up", async () => {
  const [a, b] = [await node("a"), await node("b")];
  introduce([a, b]);
  introduce([a]);
  expect(a.events).toEqual(["b removed"]);
});
