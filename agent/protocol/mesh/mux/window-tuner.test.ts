// Tests the growth of windows between two agents, over a link with a fixed delay and rate in
// virtual time.
import { expect, test } from "bun:test";
import { IGNORE, type Stream } from "#agent/base/net/net.ts";
import { BUFFER_BYTES_MIN, WINDOW_BUDGET_LIMITS } from "#agent/base/net/window-budget.ts";
import type { MovedLink } from "#agent/contracts/mesh/relay-state.ts";
import type { TextEnd } from "#test/support/base/text-stream.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { muxFrame } from "#test/support/network/mux-frames.ts";
import { connectTcp, streamWorld } from "#test/support/network/mux-pair.ts";
import { FRAME, WINDOW_BYTES, WINDOW_BYTES_MAX } from "./frame.ts";
import { shareOf } from "./session-window.ts";
import { IDLE_AFTER_MS, WindowTuner } from "./window-tuner.ts";

const BODY = new Uint8Array(40e6);

function linkOf(rttMs: number, bytesPerMs: number) {
  const w = streamWorld(1, false);
  const pair = connectTcp(w);
  const delay = (from: Stream, to: Stream): void => {
    let freeMs = 0;
    from.write = (bytes, start, end) => {
      const copy = bytes.slice(start, end);
      freeMs = Math.max(freeMs, w.clock.nowMs()) + copy.length / bytesPerMs;
      const arrive = () => to.handler.onData(to, copy, 0, copy.length);
      w.clock.after(freeMs + rttMs / 2 - w.clock.nowMs(), arrive);
      return copy.length;
    };
  };
  const [near, far] = [w.dialled[0] as Stream, w.sessions[0] as Stream];
  delay(near, far);
  delay(far, near);
  /** Returns the share of the link's rate that the transfer reached. */
  const transfer = (from: TextEnd, to: TextEnd): number => {
    const [startMs, before] = [w.clock.nowMs(), to.bytesReceived];
    to.keepsText = false;
    from.send(BODY);
    w.clock.until(() => to.bytesReceived === before + BODY.length);
    return BODY.length / (w.clock.nowMs() - startMs) / bytesPerMs;
  };
  return { ...w, ...pair, near, transfer };
}

test("windows fill a long link in both directions, and stay near its bandwidth-delay product", () => {
  const { client, server, budget, transfer } = linkOf(40, 25_000);
  expect(transfer(client, server)).toBeGreaterThan(0.9);
  expect(budget.used).toBeLessThan(5 * 40 * 25_000);
  expect(transfer(server, client)).toBeGreaterThan(0.9);
});

test("a window stays within its maximum on a very long link", () => {
  const { client, server, budget, transfer } = linkOf(300, 1e6);
  transfer(client, server);
  expect(budget.used).toBeLessThan(WINDOW_BYTES_MAX);
});

test("on a short link, a window grows to 1 MiB, but only while the budget is nearly unused", () => {
  const growthAt = (usedBytes: number): number => {
    const { client, server, budget, transfer } = linkOf(0.1, 1e6);
    budget.charge("another peer", usedBytes);
    transfer(client, server);
    return budget.used - usedBytes;
  };
  expect(growthAt(0)).toBe((1 << 20) - WINDOW_BYTES);
  expect(growthAt(8 << 20)).toBeLessThan(WINDOW_BYTES);
});

test("a window grows if the pong arrives before the loop's clock has advanced", () => {
  const [clock, budget] = [new VirtualClock(), new TestWindowBudget()];
  const tuner = new WindowTuner("peer", { clock, timers: clock, budget }, () => {});
  tuner.onRead(WINDOW_BYTES, 0, WINDOW_BYTES);
  expect(WINDOW_BYTES + tuner.growthBytes).toBe(1 << 20);
});

test("a slow reader's window does not grow", () => {
  const { client, server, budget, clock } = linkOf(40, 25_000);
  server.keepsText = false;
  server.onText = ({ stream }) => {
    stream?.pause();
    clock.after(200, () => stream?.resume());
  };
  client.send(BODY);
  clock.pass(4_000);
  expect([server.bytesReceived > 1e6, budget.used]).toEqual([
    true,
    WINDOW_BYTES - BUFFER_BYTES_MIN,
  ]);
});

test("an idle stream returns its window to the budget, grows again, and returns it when it closes", () => {
  const { client, server, budget, clock, transfer } = linkOf(40, 25_000);
  transfer(client, server);
  expect(budget.used).toBeGreaterThan(1e6);
  clock.pass(2 * IDLE_AFTER_MS);
  expect(budget.used).toBe(0);
  expect(transfer(client, server)).toBeGreaterThan(0.9);
  client.stream?.reset();
  clock.pass(100);
  expect(budget.used).toBe(0);
});

test("a stalled reader holds no more than its window, which stays counted", () => {
  const { client, server, budget, clock, transfer } = linkOf(40, 25_000);
  transfer(client, server);
  server.stream?.pause();
  client.send(BODY);
  clock.pass(4 * IDLE_AFTER_MS);
  expect(BODY.length - client.unsentBytes).toBe(BUFFER_BYTES_MIN + budget.used);
  server.stream?.resume();
  clock.until(() => server.bytesReceived === 2 * BODY.length);
});

test("beside a large backlog, a stalled reader holds 4 KiB, and one that reads fills a long link again", () => {
  const { client, server, budget, clock, transfer } = linkOf(40, 25_000);
  budget.addBacklog(50 << 20, shareOf(server.stream?.mesh));
  client.send("x");
  clock.pass(100);
  server.stream?.pause();
  client.send(BODY);
  clock.pass(1_000);
  expect(BODY.length - client.unsentBytes).toBe(BUFFER_BYTES_MIN);
  server.keepsText = false;
  server.stream?.resume();
  clock.until(() => server.bytesReceived > BODY.length);
  expect(transfer(client, server)).toBeGreaterThan(0.9);
});

test("the backlog of another service does not slow a transfer", () => {
  const { client, server, budget, transfer } = linkOf(40, 25_000);
  budget.addBacklog(50 << 20, "another service");
  expect(transfer(client, server)).toBeGreaterThan(0.9);
});

test("a peer that grants credit and acknowledges nothing cannot exceed its share of the budget", () => {
  const { server, near, clock, budget } = linkOf(1, 1e6);
  near.handler = IGNORE;
  const credit = muxFrame(FRAME.credit, 1, WINDOW_BYTES_MAX / 2);
  for (let i = 0; i < 9; i++) {
    near.write(credit, 0, credit.length);
    server.send(BODY.subarray(0, WINDOW_BYTES_MAX / 2));
    clock.pass(50);
  }
  expect([server.closed, server.unsentBytes > 0]).toEqual([undefined, true]);
  expect(budget.used).toBeLessThan(WINDOW_BUDGET_LIMITS.peerBytesMax + 1e6);
});

test("a peer that has used up its share transfers with the initial window", () => {
  const { client, server, budget, transfer } = linkOf(40, 25_000);
  budget.charge("10.0.0.1", WINDOW_BUDGET_LIMITS.peerBytesMax);
  expect(transfer(client, server)).toBeLessThan(0.3);
  expect(budget.used).toBe(WINDOW_BUDGET_LIMITS.peerBytesMax);
});

test("the unread bytes of a restored stream count against the budget", () => {
  const { accepting, budget } = streamWorld(1);
  const moved = { peerAddress: "10.0.0.1", ownEnd: "none" } as MovedLink;
  const stream = accepting.restore(
    moved,
    { unread: new Uint8Array(WINDOW_BYTES + 1_000) },
    undefined,
  );
  expect(budget.used).toBe(WINDOW_BYTES + 1_000 - BUFFER_BYTES_MIN);
  stream.reset();
  expect(budget.used).toBe(0);
});

test.each([
  ["sends beyond its credit", 5, muxFrame(FRAME.data, 1, new Uint8Array(WINDOW_BYTES / 4))],
  ["releases more credit than it has", 1, muxFrame(FRAME.release, 1, WINDOW_BYTES + 1)],
  ["grants more than the largest window", 1, muxFrame(FRAME.credit, 1, WINDOW_BYTES_MAX)],
  ["acknowledges more than was sent", 1, muxFrame(FRAME.ack, 0, 1_000)],
  ["changes its user timeout late", 1, muxFrame(FRAME.userTimeout, 0, 5)],
  ["replies to a ping that was not sent", 1, muxFrame(FRAME.sessionPong, 0)],
])("a peer that %s is disconnected", (_, times, frame) => {
  const { server, near, clock } = linkOf(1, 1e6);
  server.stream?.pause();
  for (let i = 0; i < times; i++) near.write(frame, 0, frame.length);
  clock.pass(100);
  expect(server.closed).toEqual({ is: "failed", code: "EPROTO" });
});
