// Tests the messages of queries between members, which agents of release 0.1.0 also send and read.
import { expect, test } from "bun:test";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { MemberQueries } from "./member-queries.ts";
import { Roster } from "./roster.ts";

function memberA(keyWords: number) {
  const events: string[] = [];
  const roster = Roster.of(["a", "b"].map((name) => ({ name, address: name, port: 1 })));
  let nonces = 0;
  const queries = new MemberQueries(
    { name: "a", keyWords, replies: { burst: 2, refillMs: 1_000 } },
    {
      clock: new VirtualClock(),
      roster: () => roster,
      newNonce: () => `n${++nonces}`,
      send: (host, text) => void events.push(`to ${host}: ${text}`),
      onHint: (host) => void events.push(`hint of ${host}`),
      repliesTo: () => ["1"],
      onReply: (key, words) => void events.push(`${key} is ${words}`),
    },
  );
  return { queries, events };
}

test.each([
  ["readiness", 2, "b web", "b web ", "a web "],
  ["health checks", 0, "b", "", ""],
])("the messages for %s have their released form", (_, keyWords, key, theirs, ours) => {
  const { queries, events } = memberA(keyWords);
  queries.hint("b");
  queries.receive("hint b", "b");
  queries.query(key);
  queries.receive(`reply ${theirs}n1 0`, "b");
  queries.receive(`query ${ours}x b`, "b");
  expect(events).toEqual([
    "to b: hint a",
    "hint of b",
    `to b: query ${theirs}n1 a`,
    `${key} is 0`,
    `to b: reply ${ours}x 1`,
  ]);
});

test("only the nonce of the open query carries a reply", () => {
  const { queries, events } = memberA(0);
  queries.query("b");
  queries.query("b");
  queries.close("b");
  queries.query("b");
  for (const nonce of ["", "n1", "n2"]) queries.receive(`reply ${nonce} ${nonce}`, "b");
  expect(events).toEqual(["to b: query n1 a", "to b: query n1 a", "to b: query n2 a", "b is n2"]);
});

test("a host replies only to members, and only within its budget", () => {
  const { queries, events } = memberA(0);
  for (const client of ["stranger", "b", "b", "b"]) queries.receive(`query x ${client}`, "b");
  expect(events).toEqual(["to b: reply x 1", "to b: reply x 1"]);
});
