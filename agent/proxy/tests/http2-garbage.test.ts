// Tests that an HTTP/2 request allocates almost no objects in steady state. At tens of thousands of
// requests a second, the garbage collector's threads once caused a third of the cost per request
// (docs/design/threads.md).
import { heapStats } from "bun:jsc";
import { expect, test } from "bun:test";
import { edgeTurns, REQUESTS_A_TURN } from "#test/support/http/gateway-driver.ts";
import { STREAMS, turnsOf } from "#test/support/http/http2-driver.ts";

const WARMUP_REQUESTS = 4_000;
const REQUESTS = 800;
/**
 * The objects allowed per request: views for bulk copies, scopes of code that is not yet compiled,
 * and the test peers' own allocations. It used to be about 50.
 */
const OBJECTS_MAX = 7;
/**
 * The runtime compiles on other threads. Until it has finished, a call allocates up to three more
 * objects.
 */
const WINDOWS_MAX = 30;

const objectsNow = (): number =>
  Object.values(heapStats().objectTypeCounts).reduce((sum, count) => sum + count, 0);

/** Expects that the objects allocated per request fall below `objectsMax`. */
function expectFewObjects(round: () => void, requestsPerRound: number, objectsMax: number): void {
  let left = Number.POSITIVE_INFINITY;
  for (let i = 0; i < WINDOWS_MAX && left >= objectsMax; i++) {
    for (let sent = 0; sent < WARMUP_REQUESTS; sent += requestsPerRound) round();
    Bun.gc(true);
    const before = objectsNow();
    for (let sent = 0; sent < REQUESTS; sent += requestsPerRound) round();
    left = (objectsNow() - before) / REQUESTS;
  }
  expect(left).toBeLessThan(objectsMax);
}

test.each([
  ["a page request whose response headers enter the HPACK dynamic table", false],
  ["a gRPC call", true],
])("%s allocates only a few objects", (_name, isCalls) => {
  expectFewObjects(turnsOf(isCalls), STREAMS, OBJECTS_MAX);
});

/**
 * The test peers allocate half of these. It used to be 19, because of repeated host strings and a
 * closure per field.
 */
const AT_GATEWAYS_MAX = 12;

test("a request at a gateway allocates only a few objects", () => {
  expectFewObjects(edgeTurns(), REQUESTS_A_TURN, AT_GATEWAYS_MAX);
});
