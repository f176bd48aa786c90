// Tests that a TCP stream behaves like a connection of its own, although it shares a session.
import { expect, test } from "bun:test";
import { CONFIG, connectTcp, quiet, streamWorld, TARGET } from "#test/support/network/mux-pair.ts";

const TCP = { ...TARGET, alpn: CONFIG.alpns.tcp };
const RESET = { is: "failed", code: "ECONNRESET" } as const;

test("TCP streams share a session with each other, but not with HTTP or another source address", () => {
  const w = streamWorld(1);
  for (let i = 0; i < 5; i++) connectTcp(w);
  expect(w.dialled).toHaveLength(1);
  connectTcp(w, "10.0.0.77");
  w.client.dial(TARGET, quiet);
  w.clock.pass(100);
  expect(w.dialled).toHaveLength(3);
});

test("a session takes no more streams if its source address changed while it connected", () => {
  const w = streamWorld(1);
  const target = { ...TARGET, source: "10.0.0.77" };
  const stream = w.client.dial(target, quiet);
  target.source = "10.0.0.78";
  w.clock.pass(100);
  w.client.dial({ ...TARGET, source: "10.0.0.77" }, quiet);
  expect([stream.isOpen, w.dialled.length]).toEqual([true, 2]);
});

test("a TCP stream does not open while the peer's agent is frozen, so it can still fail over", () => {
  const w = streamWorld(2);
  connectTcp(w);
  w.sessions[0]?.pause();
  const stream = w.client.dial(TCP, quiet);
  w.clock.pass(1_000);
  expect([stream.isOpen, stream.write(Uint8Array.of(1), 0, 1)]).toEqual([false, 0]);
});

test("a TCP stream that meets a stale session opens on a new one", () => {
  const w = streamWorld(3);
  const old = connectTcp(w);
  w.sessions[0]?.close();
  const { client, server } = connectTcp(w);
  client.send("hello");
  w.clock.pass(100);
  expect([old.client.closed?.is, client.closed, server.text]).toEqual([
    "failed",
    undefined,
    "hello",
  ]);
});

test("a reset reaches a paused reader after the bytes before it, and is not counted as a truncation", () => {
  const w = streamWorld(5);
  const { client, server } = connectTcp(w);
  server.stream?.pause();
  client.send("unread");
  client.stream?.reset();
  w.clock.pass(100);
  server.stream?.resume();
  w.clock.pass(100);
  expect([server.text, server.closed, w.events]).toEqual(["unread", RESET, []]);
});

test("an urgent mark counts from the next byte that a paused reader gets", () => {
  const w = streamWorld(5);
  const { client, server } = connectTcp(w);
  const marks: number[] = [];
  Object.assign(server, { onUrgent: (_: unknown, afterBytes: number) => marks.push(afterBytes) });
  client.send("read");
  w.clock.pass(100);
  server.stream?.pause();
  client.send("unread");
  for (const afterBytes of [2, 2 ** 33, -9]) {
    client.stream?.markUrgent?.(afterBytes);
    client.send("x");
  }
  w.clock.pass(100);
  expect(marks).toEqual([8, 2 ** 33 + 7]);
});

test.each(["", "last bytes"])(
  "a paused reader gets %j and their end after the peer's process has exited",
  (text) => {
    const w = streamWorld(6);
    const { client, server } = connectTcp(w);
    client.stream?.pause();
    server.send(text);
    server.end();
    w.clock.pass(100);
    w.sessions[0]?.close();
    w.clock.pass(100);
    client.stream?.resume();
    w.clock.pass(100);
    expect([client.text, client.hasEnded, client.closed]).toEqual([text, true, RESET]);
  },
);

test("closing a stream with unread bytes resets a sender that has no credit left", () => {
  const w = streamWorld(7);
  const { client, server } = connectTcp(w);
  server.stream?.pause();
  client.send(new Uint8Array(1 << 20));
  w.clock.pass(1_000);
  server.stream?.close();
  w.clock.pass(100);
  expect(client.closed).toEqual(RESET);
});

/** Completes an upload that the peer's agent has not read yet. */
function unreadUpload(seed: number) {
  const w = streamWorld(seed, false);
  const { client, server } = connectTcp(w);
  server.end();
  w.clock.pass(100);
  w.sessions[0]?.pause();
  client.send("upload");
  client.stream?.close();
  return { w, server };
}

test("a retired session closes only after the peer has read the last bytes of its TCP streams", () => {
  const { w, server } = unreadUpload(8);
  w.client.renewed(new Set([TARGET.as]));
  w.clock.pass(20_000);
  expect(w.dialled[0]?.isOpen).toBe(true);
  w.sessions[0]?.resume();
  w.clock.pass(100);
  expect([server.text, server.hasEnded, w.dialled[0]?.isOpen]).toEqual(["upload", true, false]);
});

test("a retired session whose peer never reads is reset after 30 s", () => {
  const { w } = unreadUpload(9);
  w.client.renewed(new Set([TARGET.as]));
  w.clock.pass(30_100);
  expect(w.dialled[0]?.isOpen).toBe(false);
});

test.each([
  ["until the peer has read the last bytes", 100],
  ["3 s for a peer that does not read", 3_000],
])("a drain waits %s", (_, ms) => {
  const { w } = unreadUpload(10);
  w.client.drain();
  w.client.pollDrained();
  w.clock.pass(ms);
  expect(w.client.pollDrained()).toBe(false);
  if (ms < 3_000) w.sessions[0]?.resume();
  w.clock.pass(50);
  expect(w.client.pollDrained()).toBe(true);
});

test("a drain with a longer wait delivers the last bytes after an outage", () => {
  const { w } = unreadUpload(10);
  w.client.drain(900_000);
  w.client.pollDrained();
  w.clock.pass(20_000);
  expect(w.client.pollDrained()).toBe(false);
  w.sessions[0]?.resume();
  w.clock.pass(50);
  expect(w.client.pollDrained()).toBe(true);
});

test("on a blocked session a small write overtakes the bulk transfers, which share the rest evenly", () => {
  const w = streamWorld(11, false);
  const [small, ...bulk] = [connectTcp(w), connectTcp(w), connectTcp(w), connectTcp(w)];
  const received = () => bulk.map(({ server }) => server.bytesReceived);
  const total = () => received().reduce((sum, bytes) => sum + bytes);
  for (const { client, server } of bulk) {
    server.keepsText = false;
    client.send(new Uint8Array(4 << 20));
  }
  w.clock.until(() => total() > 3 << 20);
  const before = total();
  small.client.send("GET");
  w.clock.until(() => small.server.text === "GET");
  expect(total() - before).toBeLessThan(150_000); // the socket's buffer and one frame
  expect(Math.min(...received())).toBeGreaterThan(900_000);
});

test.each([
  ["ETIMEDOUT", "FLUSHALL"],
  ["EKEYREVOKED", ""],
])("after %s, a paused reader receives %j of a complete request", (code, text) => {
  const w = streamWorld(5);
  const { client, server } = connectTcp(w);
  server.stream?.pause();
  client.send("FLUSHALL");
  client.end();
  w.clock.pass(100);
  for (const session of w.sessions) session.handler.onClose(session, { is: "failed", code });
  server.stream?.resume();
  w.clock.pass(100);
  expect([server.text, server.closed]).toEqual([text, { is: "failed", code }]);
});
