// Tests when a server may write beside another that keeps writing one service, and misses a second.
import { expect, test } from "bun:test";
import { serviceKey } from "#agent/api/operator/discovered.ts";
import { WriteFence } from "./write-fence.ts";

const row = (name: string) => ({ name, protocol: "TCP" as const, endpoints: [] });

test.each([
  ["unchanged since the list", false, ["missed"], "take_over"],
  ["written by the other server", true, ["missed"], "relist"],
  ["in one change with a newer row", false, ["busy", "missed"], "wait"],
])("a missed row that is %s", (_, isForeign, names, verdict) => {
  const fence = new WriteFence();
  const missed = row("missed");
  fence.allow([row("busy"), isForeign ? row("missed") : missed]);
  const keys = names.map(row).map(serviceKey);
  const verdicts = [0, 500, 1_000].map((nowMs) => fence.check([row("busy"), missed], keys, nowMs));
  expect<string[]>(verdicts).toEqual(["wait", "wait", verdict]);
});
