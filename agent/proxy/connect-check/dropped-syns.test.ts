// Tests which results of a connection's SYNs count as a failed connect().
import { expect, test } from "bun:test";
import type { ConnectResult } from "#agent/contracts/mesh/pending-connect.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { DroppedSyns } from "./dropped-syns.ts";

const CALL = {
  from: { address: "10.0.0.1", port: 40_000 },
  to: { address: "10.0.0.2", port: 80 },
  isLocal: true,
};

test.each<[ConnectResult[], ConnectResult[]]>([
  [["silent", "silent", "up"], []],
  [["silent"], ["silent"]],
  [["silent", "silent", "silent"], ["silent"]],
  [["silent", "refused"], ["refused"]],
])("a connect() whose SYNs get %j counts the failures %j", (results, expected) => {
  const clock = new VirtualClock();
  const failures: ConnectResult[] = [];
  const syns = new DroppedSyns({
    clock,
    timers: clock,
    onFailure: (_, result) => failures.push(result),
  });
  for (const result of results) {
    syns.onResult(CALL, result, clock.nowMs());
    clock.pass(2_000);
  }
  clock.pass(8_000);
  expect(failures).toEqual(expected);
});
