// A request of HTTP/2 in steady state makes next to no objects: at tens of thousands a second the collector, on threads of its own, was a third of
// what one cost (record 33).
import { heapStats } from "bun:jsc";
import { expect, test } from "bun:test";
import { edgeTurns, REQUESTS_A_TURN } from "../bench/micro/gateway-driver.ts";
import { STREAMS, turnsOf } from "../bench/micro/http2-driver.ts";

const WARMUP_ROUNDS = 60;
const ROUNDS = 10;
/** What a request may leave: views of what is copied in one piece, scopes of code that is not compiled yet, and what the peers here make. It was
 *  about 50. */
const OBJECTS_MAX = 7;
/** The runtime compiles on other threads. Until it has finished, a call leaves up to three objects more. */
const WINDOWS_MAX = 20;

const objectsNow = (): number =>
  Object.values(heapStats().objectTypeCounts).reduce((sum, count) => sum + count, 0);

/** By each request. */
function objectsLeft(round: () => void, requestsPerRound: number): number {
  for (let i = 0; i < WARMUP_ROUNDS; i++) round();
  Bun.gc(true);
  const before = objectsNow();
  for (let i = 0; i < ROUNDS; i++) round();
  return (objectsNow() - before) / (ROUNDS * requestsPerRound);
}

test.each([
  ["a page, whose answers enter the table of their connection", false],
  ["a gRPC call", true],
])("%s leaves the collector no more than a few objects", (_name, isCalls) => {
  const round = turnsOf(isCalls);
  let left = Number.POSITIVE_INFINITY;
  for (let i = 0; i < WINDOWS_MAX && left >= OBJECTS_MAX; i++) left = objectsLeft(round, STREAMS);
  expect(left).toBeLessThan(OBJECTS_MAX);
});

/** What the peers here make is half of it. It was 19: texts of the same host, and closures for each field. */
const AT_GATEWAYS_MAX = 12;

test("a request at a gateway leaves no more than a few, either", () => {
  expect(objectsLeft(edgeTurns(), REQUESTS_A_TURN)).toBeLessThan(AT_GATEWAYS_MAX);
});
