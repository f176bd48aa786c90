// Structure-aware differential fuzz of the HTTP/2 codec. The agent and nghttp2 read the same
// generated and mutated connections of a client or an app. Every message that the agent forwards as
// HTTP/1.1 must match one that nghttp2 finds. Runs for FUZZ_SECONDS (default 2). A failure prints
// its bytes; add them to corpus/http2-codec.json as a regression test.
import { expect, test } from "bun:test";
import corpus from "./corpus/http2-codec.json" with { type: "json" };
import {
  compareWithNghttp2,
  type Http2Case,
  type Ran,
  requestsCase,
  responsesCase,
  run,
} from "./http2-case.ts";

/** The time for each direction. */
const SECONDS = Number(process.env["FUZZ_SECONDS"] ?? 2) / 2;
const START = Number(process.env["FUZZ_SEED"] ?? Date.now() % 2 ** 31);
const BATCH_SIZE = 500;

test.each(corpus as { name: string; case: Http2Case }[])("regression: $name", ({ case: one }) => {
  const ran = run(one);
  expect(ran.passed.length).toBeGreaterThan(0);
  compareWithNghttp2([ran]);
});

test.each([
  ["request", requestsCase],
  ["answer", responsesCase],
] as const)(
  "every forwarded %s matches nghttp2's reading of the same bytes",
  (what, makeCase) => {
    const until = performance.now() + SECONDS * 1_000;
    let runs = 0;
    let same = 0;
    while (performance.now() < until) {
      const ran: Ran[] = [];
      for (; ran.length < BATCH_SIZE && performance.now() < until; runs++) {
        const one = makeCase((START + runs) | 0);
        try {
          ran.push(run(one));
        } catch (cause) {
          throw new Error(`${cause}: ${JSON.stringify(one)}`, { cause });
        }
      }
      same += compareWithNghttp2(ran);
    }
    process.stdout.write(
      `http2 fuzz: seeds ${START} to ${START + runs - 1}, ${same} passed (${what})\n`,
    );
    // A run in which everything is rejected proves nothing.
    expect(same).toBeGreaterThan(runs / 4 - 25);
  },
  SECONDS * 1_000 + 60_000,
);
