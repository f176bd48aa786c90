// Tests the keepalive of agents' WebSocket sessions.
import { expect, mock, test } from "bun:test";
import { EventEmitter } from "node:events";
import type { WebSocket } from "ws";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { keepAlive, PING_INTERVAL_MS, probe } from "./sessions.ts";

test("an agent that keeps sending gets no ping, and is dropped two intervals after its last frame", () => {
  const clock = new VirtualClock();
  const ws = Object.assign(new EventEmitter(), { ping: mock(), terminate: mock() });
  let receivedAtMs = clock.nowMs();
  keepAlive(ws as unknown as WebSocket, clock, () => clock.nowMs() - receivedAtMs);
  for (let second = 0; second < 33; second++) {
    clock.pass(1_000);
    receivedAtMs = clock.nowMs();
  }
  expect(ws.ping).not.toHaveBeenCalled();
  clock.pass(2 * PING_INTERVAL_MS - 1);
  expect(ws.ping).toHaveBeenCalledTimes(1);
  expect(ws.terminate).not.toHaveBeenCalled();
  clock.pass(1);
  expect(ws.terminate).toHaveBeenCalledTimes(1);
});

test.each<[string, boolean, string[]]>([
  ["the last frames of a killed agent", false, ["ping", "message", "close"]],
  ["the pong of an earlier ping", false, ["pong"]],
  ["its pong after a backlog", true, ["message", "reply"]],
  ["continuing frames", true, ["ping", "ping", "ping"]],
])("a probe that receives %s resolves to %p", async (_, isAlive, events) => {
  const clock = new VirtualClock();
  const ws = Object.assign(new EventEmitter(), { ping: mock() });
  const silence = { silenceMaxMs: 2_000, silentMs: 9_000 };
  const result = probe(ws as unknown as WebSocket, silence, { clock, timers: clock });
  for (const event of events) {
    if (event === "reply") ws.emit("pong", ws.ping.mock.calls[0]?.[0]);
    else ws.emit(event, "");
    clock.pass(1_000);
  }
  clock.pass(2_000);
  expect([await result, ws.eventNames()]).toEqual([isAlive, []]);
});
