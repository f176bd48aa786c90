import { expect, test } from "bun:test";
import { FailingPaths } from "./failing-paths.ts";

/** Each character is a request to that path. A capital letter fails. Returns the counted failures. */
function count(requests: string, paths = new FailingPaths()): number {
  return [...requests].filter((one) => {
    const hash = one.toLowerCase().charCodeAt(0);
    return one === one.toLowerCase() ? paths.addSuccess(hash) : paths.addFailure(hash);
  }).length;
}

test("a path fails from its third failure in a row, until it succeeds", () => {
  expect(count("XaXaXXaX")).toBe(3);
  expect(count("XaXaxXaXax")).toBe(0);
});

test("an outage of the whole service is no failing path", () => {
  expect(count("abABABABABab")).toBe(0);
});

test("a scan of other failing paths does not displace one", () => {
  const paths = new FailingPaths();
  count("XaXa", paths);
  for (let hash = 1_000; hash < 2_000; hash++) paths.addFailure(hash);
  expect(count("X", paths)).toBe(1);
});
