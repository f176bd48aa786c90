// The marks with which agents report facts about a request to each other.
import { expect, test } from "bun:test";
import { hasMark, UNPROCESSED } from "#agent/base/net/net.ts";
import { MARK, type Mark } from "#agent/base/net/stream-capabilities.ts";
import { connectTcp, streamWorld } from "#test/support/network/mux-pair.ts";

const SENDERS = [
  ["unprocessed", "server"],
  ["appReset", "server"],
  ["meshError", "server"],
  ["resent", "server"],
  ["lastAttempt", "client"],
  ["buffered", "server"],
  ["clientError", "server"],
] as const;
const OTHER = { client: "server", server: "client" } as const;

function send(sender: "client" | "server", marks: readonly number[]) {
  const world = streamWorld(1);
  const ends = connectTcp(world);
  for (const mark of marks) ends[sender].stream?.agent?.mark(mark as Mark);
  world.clock.pass(100);
  return { world, sender: ends[sender], receiver: ends[OTHER[sender]] };
}

test("every mark has a sender", () => {
  expect<string[]>(SENDERS.map(([name]) => name)).toEqual(Object.keys(MARK));
});

test.each(SENDERS)("the mark %s of the %s reaches only its peer", (name, from) => {
  const { sender, receiver } = send(from, [MARK[name]]);
  expect([sender.stream?.agent?.marks, receiver.stream?.agent?.marks]).toEqual([0, MARK[name]]);
});

test.each(SENDERS)("the mark %s ends the session unless the %s sends it", (name, from) => {
  const { world, receiver } = send(OTHER[from], [MARK[name]]);
  expect([receiver.stream?.agent?.marks, world.sessions[0]?.isOpen]).toEqual([0, false]);
});

test.each([128, 2 ** 31, 2 ** 31 + MARK.resent])("the unknown mark %d ends the session", (bits) => {
  const { world, receiver } = send("server", [bits]);
  expect([receiver.stream?.agent?.marks, world.sessions[0]?.isOpen]).toEqual([0, false]);
});

test("marks add up until their owner clears one or all", () => {
  const { stream } = send("server", [MARK.resent, MARK.appReset, MARK.meshError]).receiver;
  stream?.agent?.clearMarks(MARK.resent);
  expect([hasMark(stream, MARK.resent), hasMark(stream, MARK.appReset)]).toEqual([false, true]);
  stream?.agent?.clearMarks();
  expect(stream?.agent?.marks).toBe(0);
});

test("a reset after the mark `unprocessed` reports that no byte has reached the app", () => {
  const { world, sender, receiver } = send("server", [MARK.unprocessed]);
  sender.stream?.reset();
  world.clock.pass(100);
  expect(receiver.closed).toEqual({ is: "failed", code: UNPROCESSED });
});
