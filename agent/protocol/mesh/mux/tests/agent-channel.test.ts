// The contracts of the capabilities AgentChannel and Multiplexed. marks.test.ts has the marks.
import { expect, test } from "bun:test";
import type { PhaseDurations } from "#agent/base/format/phases.ts";
import { connectTcp, streamWorld } from "#test/support/network/mux-pair.ts";

const DURATIONS: PhaseDurations = [1, 2, 3, 4, 5, 6, 7];

function connect() {
  const world = streamWorld(1);
  const ends = connectTcp(world);
  const [client, server] = [ends.client.stream, ends.server.stream];
  if (client?.agent === undefined || server?.agent === undefined) throw new Error("no channel");
  return { world, ends, client, server, dialled: client.agent, accepted: server.agent };
}

test("a stream between agents has no capability of another transport", () => {
  const { client, server } = connect();
  for (const { socket, tlsControl, http2Client } of [client, server])
    expect([socket, tlsControl, http2Client]).toEqual([undefined, undefined, undefined]);
});

test("each request for timing gets one report, and clears the previous one", () => {
  const { world, dialled, accepted } = connect();
  expect(accepted.wantsTiming).toBe(false);
  dialled.requestTiming();
  world.clock.pass(100);
  expect(accepted.wantsTiming).toBe(true);
  accepted.reportTiming(DURATIONS);
  world.clock.pass(100);
  expect([dialled.timing, accepted.wantsTiming]).toEqual([DURATIONS, false]);
  dialled.requestTiming();
  expect(dialled.timing).toBeUndefined();
});

test("a report of timing without a request ends the session", () => {
  const { world, dialled, accepted } = connect();
  accepted.reportTiming(DURATIONS);
  world.clock.pass(100);
  expect([dialled.timing, world.sessions[0]?.isOpen]).toEqual([undefined, false]);
});

test("a ping waits until the peer's owner has read the earlier bytes", () => {
  const { world, ends, server, dialled } = connect();
  server.pause();
  ends.client.send("first");
  dialled.ping();
  world.clock.pass(100);
  expect(dialled.awaitsPong).toBe(true);
  server.resume();
  world.clock.pass(100);
  expect([dialled.awaitsPong, ends.server.text]).toEqual([false, "first"]);
});

test("a stream that its peer has reset does not blame the session", () => {
  const { world, ends, server, dialled } = connect();
  server.reset();
  world.clock.pass(100);
  expect([ends.client.closed?.is, dialled.isSessionGone]).toEqual(["failed", false]);
});

test("streams to one agent have the same parent, through which a check reaches the peer", () => {
  const { world, client } = connect();
  const other = connectTcp(world).client.stream;
  expect(client.multiplexed?.parent).toBe(world.dialled[0]);
  expect(other?.multiplexed?.parent).toBe(world.dialled[0]);
  let confirmations = 0;
  client.multiplexed?.checkPeer(() => confirmations++);
  world.clock.pass(100);
  expect([confirmations, client.multiplexed?.isRetiring]).toEqual([1, false]);
});

test("a muted stream is silent at the other agent, until that ends or is no longer repeated", () => {
  const { world, client, server } = connect();
  const after = (ms: number, isMuted?: boolean) => {
    if (isMuted !== undefined) client.liveness?.mute(isMuted, true);
    world.clock.pass(ms);
    return server.liveness?.pollSilence(world.clock.nowMs());
  };
  expect([after(100, true), after(100, false)]).toEqual([true, false]);
  expect([after(2_000, true), after(2_000)]).toEqual([true, false]);
});

test("a program's idle time reaches the other agent once", () => {
  const { world, client, server } = connect();
  server.liveness?.keepalive?.lowerIdleSeconds(4);
  world.clock.pass(100);
  const poll = () => client.liveness?.keepalive?.pollPeerIdleSeconds(0);
  expect([poll(), poll()]).toEqual([4, undefined]);
});
