// Tests how replies are matched to queries, and the limits of queries.

import { expect, test } from "bun:test";
import { err } from "#agent/base/result.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { PendingQueries } from "./pending-queries.ts";

const LIMITS = { timeoutMs: 3_000, concurrentMax: 1 };

test("a late reply counts as solicited, and a repeated one does not", async () => {
  const clock = new VirtualClock();
  const queries = new PendingQueries(clock, () => undefined);
  const pending = queries.query("tap", {}, LIMITS);
  clock.pass(3_000);
  expect(await pending).toEqual(err("timeout"));
  const reply = () => queries.onReply({ type: "reply", name: "tap", requestId: 1 });
  expect([reply(), reply(), reply()]).toEqual([true, false, false]);
});

test("each name has its own limit, and a reply under another name settles nothing", async () => {
  const queries = new PendingQueries(new VirtualClock(), () => undefined);
  const pending = ["tap", "tap", "calls"].map((name) => queries.query(name, {}, LIMITS));
  queries.onReply({ type: "reply", name: "calls", requestId: 1, result: "unvalidated" });
  queries.cancel();
  expect(await Promise.all(pending)).toEqual([err("cancelled"), err("busy"), err("cancelled")]);
});
