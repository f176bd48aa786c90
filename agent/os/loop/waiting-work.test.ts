// Tests, on real sockets, the order of timers and reads behind events that wait for a slice.
import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import { IGNORE, type StreamHandler } from "#agent/base/net/net.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import { AF_UNIX, SOCK_FLAGS, SOCK_STREAM } from "#agent/os/sys/libc.ts";
import { TcpStream } from "#agent/os/tcp/tcp.ts";
import { Loop, SCRATCH_AT } from "./loop.ts";
import { moreLibc } from "./shared-socket.ts";
import { TIMER_DELAY_MS_MAX } from "./waiting-work.ts";

let loop: Loop;
let shop: SchedulingGroup;
let events: string[];
/** Added to the loop's clock. */
let passedMs: number;
const opened: number[] = [];

beforeEach(async () => {
  loop = new Loop();
  shop = loop.scheduler.groupNamed("shop/app");
  [events, passedMs] = [[], 0];
  const preciseMs = loop.preciseMs.bind(loop);
  spyOn(loop, "preciseMs").mockImplementation(() => preciseMs() + passedMs);
  await loop.start();
});
afterEach(() => {
  loop.stop();
  for (const fd of opened.splice(0)) loop.libc.close(fd);
});

async function until(isDone: () => boolean): Promise<void> {
  while (!isDone()) await new Promise((resolve) => setImmediate(resolve));
}

function inGroup<T>(group: SchedulingGroup, run: () => T): T {
  const previous = loop.scheduler.enter(group);
  const result = run();
  loop.scheduler.enter(previous);
  return result;
}

/** Returns a stream of shop, and a function that sends it a byte. */
async function connect(handler: Partial<StreamHandler> = {}) {
  const { scratch, libc } = loop;
  moreLibc().socketpair(AF_UNIX, SOCK_STREAM | SOCK_FLAGS, 0, loop.at(scratch.at));
  const [own = -1, other = -1] = scratch.arena.words.subarray(scratch.at >> 2);
  opened.push(own, other);
  const onData = () => events.push("data");
  const peer = { address: "unix:", port: 0 };
  const stream = new TcpStream(loop, own, { ...IGNORE, onData, ...handler }, peer, false);
  stream.setGroup(shop);
  await new Promise<void>((resolve) => loop.wheel.after(0, resolve)); // the first event is served
  return { stream, send: () => libc.send(other, loop.at(SCRATCH_AT), 1, 0) };
}

/** Queues work of shop that takes `ms`, in slices of 10 ms. */
function keepBusy(ms: number): void {
  for (let left = ms; left > 0; left -= 10)
    loop.scheduler.enqueue(shop, () => {
      passedMs += 10;
    });
}

const setTimer = (group: SchedulingGroup, ms: number, name: string) =>
  inGroup(group, () => loop.wheel.after(ms, () => events.push(name)));

test("a timeout waits for its group's earlier data, and a neighbour's timer does not", async () => {
  const { send } = await connect();
  keepBusy(1_000);
  setTimer(shop, 100, "timeout");
  setTimer(loop.scheduler.groupNamed("bank/app"), 200, "neighbour");
  send();
  await until(() => events.length === 3);
  expect(events).toEqual(["neighbour", "data", "timeout"]);
});

test("a timeout waits for an earlier deferred call, which is how TLS data waits", async () => {
  keepBusy(1_000);
  setTimer(shop, 100, "timeout");
  loop.again({ onReady: () => events.push("call") }, shop);
  await until(() => events.length === 2);
  expect(events).toEqual(["call", "timeout"]);
});

test("a timeout waits for data that arrived while the whole thread was stopped", async () => {
  const { send } = await connect();
  setTimer(shop, 100, "timeout");
  send();
  passedMs += 60_000;
  keepBusy(100);
  await until(() => events.length === 2);
  expect(events).toEqual(["data", "timeout"]);
});

test("a timer waits neither for later data, nor without a limit", async () => {
  const { send } = await connect();
  setTimer(shop, 100, "at the limit");
  keepBusy(TIMER_DELAY_MS_MAX + 1_000);
  send();
  await until(() => events.length === 2);
  expect(events.splice(0)).toEqual(["at the limit", "data"]);

  let calls = 0;
  const repeat = (): void => {
    passedMs += 10;
    if (++calls < 100) loop.again({ onReady: repeat }, shop);
    else events.push("last call");
  };
  setTimer(shop, 100, "timer");
  inGroup(shop, repeat);
  await until(() => events.length === 2);
  expect(events).toEqual(["timer", "last call"]);
});

test("a socket whose event waits has unread data", async () => {
  const { stream, send } = await connect();
  const seen = [stream.hasUnread];
  keepBusy(100);
  loop.scheduler.enqueue(shop, () => seen.push(stream.hasUnread));
  send();
  await until(() => events.length === 1);
  expect([...seen, stream.hasUnread]).toEqual([false, true, false]);
});

// The event's bits say whether the next byte is urgent, so they must not outlive that byte.
test("a resumed stream leaves its read to an event that waits", async () => {
  const { stream, send } = await connect({
    onData: () => events.push(`waiting bits: ${loop.groups.waitingEvents(stream.fd)}`),
  });
  stream.pause();
  send();
  await until(() => stream.hasUnread && !loop.groups.hasWaiting);
  keepBusy(100);
  stream.resume();
  loop.scheduler.enqueue(shop, send);
  keepBusy(100);
  await until(() => events.length === 1);
  expect(events).toEqual(["waiting bits: 0"]);
});
