// Tests the parts that the guard's rules share.
import { expect, test } from "bun:test";
import { nearSourcePorts } from "./chain.ts";

test.each([
  [14_481, 15_001, 1_024],
  [15_001, 15_001, 1],
  [32_000, 33_000, 65_536],
  [65_000, 65_535, 1_024],
])("the mask for source ports %d to %d matches them all, among %d ports", (first, last, count) => {
  const [mask = 0, value] =
    nearSourcePorts([[first, last]])
      .match(/0x\w+/g)
      ?.map(Number) ?? [];
  const matched = Array.from({ length: 65_536 }, (_, port) => port).filter(
    (port) => (((port << 16) | 0xffff) & mask) >>> 0 === value,
  );
  expect(matched).toHaveLength(count);
  expect(matched.filter((port) => port >= first && port <= last)).toHaveLength(last - first + 1);
});
