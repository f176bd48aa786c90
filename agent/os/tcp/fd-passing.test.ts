// Tests descriptor passing and byte counters on real loopback sockets.
import { afterEach, expect, test } from "bun:test";
import { createServer, type Socket } from "node:net";
import { NO_BYTES } from "#agent/base/bytes.ts";
import { type MovedRelay, type MovedSide, socketsOf } from "#agent/contracts/mesh/relay-state.ts";
import { writeSockaddr } from "#agent/os/loop/address.ts";
import { endShared, readCounters, setResetByDefault } from "#agent/os/loop/shared-socket.ts";
import { hasStopJob } from "#agent/os/process/unit-job.ts";
import { mapArena } from "#agent/os/sys/ffi.ts";
import { AF_INET, openLibc, SOCK_CLOEXEC, SOCK_STREAM } from "#agent/os/sys/libc.ts";
import { FdPassing } from "./fd-passing.ts";

const libc = openLibc();
const scratch = { arena: mapArena(8_192), at: 0 };
const DATA_AT = 4_096;
const fdPassing = new FdPassing(scratch);
const peers: Socket[] = [];
afterEach(() => {
  for (const peer of peers.splice(0)) peer.destroy();
});

/** Returns a blocking socket, its peer, and how the peer sees it end. */
async function pair() {
  const server = createServer({ allowHalfOpen: true });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const accepted = new Promise<Socket>((resolve) => server.once("connection", resolve));
  const fd = libc.socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
  const { port } = server.address() as { port: number };
  libc.connect(fd, scratch.arena.base, writeSockaddr(scratch.arena.bytes, 0, "127.0.0.1", port));
  const peer = await accepted;
  server.close();
  peers.push(peer.resume());
  const end = new Promise<string>((resolve) => {
    peer.once("end", () => resolve("in order")).once("error", () => resolve("reset"));
  });
  return { fd, peer, end };
}
const read = (fd: number, bytes: number): number =>
  libc.recv(fd, scratch.arena.base + DATA_AT, bytes, 0);
const write = (fd: number, bytes: number): number =>
  libc.send(fd, scratch.arena.base + DATA_AT, bytes, 0);

function sideOf(fd: number, isKept = false): MovedSide {
  const counters = isKept ? readCounters(scratch, fd) : undefined;
  const end = { is: "socket", fd, peerAddress: "127.0.0.1", peerPort: 1, counters } as const;
  return { end, unsent: NO_BYTES, unread: NO_BYTES, sentBytes: 0 };
}
const relayOf = (down: MovedSide, up: MovedSide): MovedRelay => ({
  down,
  up,
  ageMs: 5,
  idleMs: 0,
  facts: { is: "test" },
});
const store = (relay: MovedRelay): number => fdPassing.store([relay], { notify: () => true }) ?? -1;

test("the kernel's counters cover bytes read and written, but not queued bytes or the peer's FIN", async () => {
  const { fd, peer } = await pair();
  const before = readCounters(scratch, fd) ?? { read: 0, written: 0 };
  await new Promise<void>((resolve) => peer.end("0123456789", resolve));
  expect([read(fd, 4), write(fd, 7)]).toEqual([4, 7]);
  expect(readCounters(scratch, fd)).toEqual({ read: before.read + 4, written: before.written + 7 });
  expect([read(fd, 100), read(fd, 100)]).toEqual([6, 0]);
  expect(readCounters(scratch, fd)).toEqual({
    read: before.read + 10,
    written: before.written + 7,
  });
  endShared(scratch, fd);
  expect(readCounters(scratch, fd)).toBeUndefined();
  libc.close(fd);
});

test("a mailbox passes sockets and bytes, and each end sees when the other has closed", async () => {
  const [down, up] = [await pair(), await pair()];
  const { reader = -1, writer = -1 } = fdPassing.openMailbox() ?? {};
  const unsent = Buffer.alloc(3 << 20, "no power of two").subarray(7);
  const sent = relayOf({ ...sideOf(down.fd), unsent }, sideOf(up.fd));
  expect([fdPassing.receive(reader), fdPassing.send(writer, [sent])]).toEqual(["empty", "sent"]);
  fdPassing.release(sent);
  const [got] = fdPassing.receive(reader) as [MovedRelay];
  expect([Buffer.compare(got.down.unsent, unsent), got.facts]).toEqual([0, sent.facts]);
  await new Promise((resolve) => up.peer.write("abc", resolve));
  expect(read(socketsOf(got)[1]?.fd ?? -1, 100)).toBe(3);
  expect(fdPassing.hasReader(writer)).toBe(true);
  fdPassing.close(reader);
  expect([fdPassing.hasReader(writer), fdPassing.send(writer, [got])]).toEqual([false, "failed"]);
  fdPassing.reset(got);
  fdPassing.close(writer);
  expect(await Promise.all([down.end, up.end])).toEqual(["reset", "reset"]);
});

test("a stored copy neither delays an orderly close nor makes the agent's death look like one", async () => {
  const [ends, dies] = [await pair(), await pair()];
  for (const { fd } of [ends, dies]) setResetByDefault(scratch, fd, true);
  const stored = store(relayOf(sideOf(ends.fd), sideOf(dies.fd)));
  endShared(scratch, ends.fd);
  for (const { fd } of [ends, dies]) libc.close(fd);
  expect(await ends.end).toBe("in order");
  fdPassing.discard(stored);
  expect(await dies.end).toBe("reset");
});

test("after a kill a relay is recovered once, and only if every byte read was also written", async () => {
  for (const [written, outcome] of [
    [5, { relays: 1, lost: 0 }],
    [4, { relays: 0, lost: 1 }],
  ] as const) {
    const [down, up] = [await pair(), await pair()];
    const record = relayOf(sideOf(down.fd, true), sideOf(up.fd, true));
    const stored = [store(record), store(record)];
    await new Promise((resolve) => down.peer.write("12345678", resolve));
    expect([read(down.fd, 5), write(up.fd, written)]).toEqual([5, written]);
    fdPassing.release(record);
    const { relays, lost } = fdPassing.recover(stored);
    expect({ relays: relays.length, lost }).toEqual(outcome);
    for (const relay of relays) {
      expect([relay.up.sentBytes, read(socketsOf(relay)[0]?.fd ?? -1, 100)]).toEqual([5, 3]);
      fdPassing.reset(relay);
    }
    expect(await up.end).toBe("reset");
    for (const fd of stored) fdPassing.discard(fd);
  }
});

test("a stored batch outlasts its recovery, and yields no relay that this process has", async () => {
  const [down, up] = [await pair(), await pair()];
  const record = relayOf(sideOf(down.fd, true), sideOf(up.fd, true));
  const stored = store(record);
  expect(fdPassing.recover([stored]).relays).toEqual([]);
  fdPassing.release(record);
  for (let kills = 0; kills < 2; kills++) {
    const { relays } = fdPassing.recover([stored]);
    expect(relays).toHaveLength(1);
    for (const relay of relays) fdPassing.release(relay);
  }
  fdPassing.discard(stored);
});

test("a stop job of the agent's unit is distinguished from a restart", () => {
  const cgroup = "0::/system.slice/ironmesh-agent.service\n";
  const jobs = (type: string): string =>
    `12 other.service stop running\n 7 ironmesh-agent.service ${type} running\n`;
  expect([jobs("stop"), jobs("restart"), ""].map((text) => hasStopJob(text, cgroup))).toEqual([
    true,
    false,
    false,
  ]);
});
