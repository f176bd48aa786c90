// Tests that no stream waits for ever, and that no stream or peer can overload a session's thread.
import { expect, test } from "bun:test";
import { concat } from "#agent/base/bytes.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { FRAME } from "#agent/protocol/mesh/mux/frame.ts";
import { STREAMS_MAX } from "#agent/protocol/mesh/mux/session.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { muxFrame, openFrame } from "#test/support/network/mux-frames.ts";
import { CONFIG, connectTcp, quiet, streamWorld, TARGET } from "#test/support/network/mux-pair.ts";

const TCP = { ...TARGET, alpn: CONFIG.alpns.tcp };

/** Delivers the frames in one read. The runtime's reads have up to 512 KiB. */
function receive(connection: Stream | undefined, frames: readonly Uint8Array[]): void {
  const bytes = concat(frames);
  connection?.handler.onData(connection, bytes, 0, bytes.length);
}

test.each(["before", "after"])(
  "a paused owner that writes %s a reset gets the reset, although the peer's end is unread",
  (when) => {
    const w = streamWorld(1, false);
    const { client, server } = connectTcp(w);
    for (const { stream } of [client, server]) stream?.pause();
    client.send("request");
    client.end();
    if (when === "before") server.send(new Uint8Array(1 << 20));
    w.clock.pass(100);
    client.stream?.reset();
    w.clock.pass(100);
    if (when === "after") server.send("response");
    w.clock.pass(100);
    expect(server.closed).toEqual({ is: "failed", code: "ECONNRESET" });
  },
);

test.each(["before", "after"])("a stream that closes %s a ping arrives still replies", (when) => {
  const w = streamWorld(2);
  const { client, server } = connectTcp(w);
  server.stream?.pause();
  client.stream?.agent?.ping();
  if (when === "after") w.clock.pass(100);
  server.stream?.close();
  w.clock.pass(100);
  expect([client.stream?.agent?.awaitsPong, client.hasEnded, client.closed]).toEqual([
    false,
    true,
    undefined,
  ]);
});

test("new streams stop joining a session whose handshake hangs", () => {
  const w = streamWorld(3);
  w.fabric.silent.add("10.0.0.2:15008");
  const first = new TextEnd();
  w.client.dial(TCP, first);
  w.fabric.silent.clear();
  w.clock.pass(5_100);
  const second = w.client.dial(TCP, quiet);
  w.clock.pass(60_000);
  expect([second.isOpen, second.multiplexed?.isRetiring, first.closed]).toEqual([
    true,
    false,
    undefined,
  ]);
});

test("many small writes to streams that were reset do not end their session", () => {
  const w = streamWorld(4);
  const [one, two, other] = [connectTcp(w), connectTcp(w), connectTcp(w)];
  for (const { server } of [one, two]) server.stream?.reset();
  // The peer gets all frames at once, before it can write.
  const frames: Uint8Array[] = [];
  const near = w.dialled[0] as Stream;
  near.write = (bytes, start, end) => {
    frames.push(bytes.slice(start, end));
    return end - start;
  };
  for (let i = 0; i < 20_000; i++) for (const { client } of [one, two]) client.send("x");
  receive(w.sessions[0], frames);
  other.server.send("alive");
  w.clock.pass(100);
  expect([other.client.text, other.client.closed]).toEqual(["alive", undefined]);
});

test("a peer that repeats `retire` is disconnected, because each one would queue a task", () => {
  const w = streamWorld(5);
  const { client } = connectTcp(w);
  receive(w.dialled[0], [muxFrame(FRAME.retire, 0), muxFrame(FRAME.retire, 0)]);
  expect(client.closed).toEqual({ is: "failed", code: "EPROTO" });
});

test("a peer cannot exceed the limit of streams in one read by resetting each at once", () => {
  const w = streamWorld(6);
  connectTcp(w);
  let served = 0;
  w.serve(() => served++);
  const ids = Array.from({ length: 5_000 }, (_, i) => 2 + i);
  receive(
    w.sessions[0],
    ids.flatMap((id) => [openFrame(id, "connectCheck"), muxFrame(FRAME.reset, id)]),
  );
  expect(served).toBe(STREAMS_MAX);
  receive(w.sessions[0], [openFrame(6_000, "tcp")]);
  expect(served).toBe(STREAMS_MAX + 1);
});
