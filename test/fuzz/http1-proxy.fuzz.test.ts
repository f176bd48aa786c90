// Differential fuzz of the HTTP/1.1 proxy: a client and an app send arbitrary bytes through the
// data plane. An independent strict parser must find the same messages in the forwarded bytes as in
// the sent ones, in both directions, and nothing may leak. Runs for FUZZ_SECONDS (default 2; 600 in
// the full tier). A failure prints its case; add it to corpus/http1-proxy.json as a regression
// test.
import { expect, test } from "bun:test";
import { messageOf } from "#agent/base/errors.ts";
import corpus from "./corpus/http1-proxy.json" with { type: "json" };
import { appResponse, Generator, requests } from "./http1-messages.ts";
import { llhttpMismatches, type Sample } from "./llhttp.ts";
import { type ProxyCase, runCase } from "./proxy-case.ts";

const SECONDS = Number(process.env["FUZZ_SECONDS"] ?? 2);
const START = Number(process.env["FUZZ_SEED"] ?? Date.now() % 2 ** 31);
/**
 * The RSS limit of this process, however long it runs. 160 MB is usual, and leaking each case's
 * fixture would reach 3 GB in a minute.
 */
const RSS_BYTES_MAX = 600_000_000;
/** The maximum number of forwarded messages that are also checked with llhttp. */
const SAMPLES_MAX = 20_000;

function makeCase(seed: number): ProxyCase {
  const g = new Generator(seed);
  const travel = g.one(["whole", "pieces", "pieces", "bytes"] as const);
  // Once the next request is in flight, no proxy can distinguish extra bytes from the response to
  // it.
  const isAlone = travel !== "whole";
  return {
    client: requests(g),
    answers: Array.from({ length: 3 }, () => ({
      text: appResponse(g, isAlone),
      isEarly: g.chance(0.1),
      ends: g.chance(0.2),
    })),
    travel,
    way: g.one(["outbound", "inbound", "mesh"]),
    seed,
  };
}

/**
 * Matches HTTP/0.9 requests, which are skipped. Their responses have no head, so this test cannot
 * match them.
 */
const SIMPLE = /GET [^ \r\n]+\r\n/;

test.each(corpus as { name: string; case: ProxyCase }[])("regression: $name", ({ case: one }) => {
  runCase(one);
});

test(
  "an independent parser finds the same messages in the proxy's output as in its input",
  () => {
    const until = performance.now() + SECONDS * 1_000;
    let runs = 0;
    let passed = 0;
    let responded = 0;
    const samples: Sample[] = [];
    for (; performance.now() < until; runs++) {
      const one = makeCase((START + runs) | 0);
      if (SIMPLE.test(one.client)) continue;
      try {
        const found = runCase(one);
        passed += found.passed;
        responded += found.responded;
        if (samples.length < SAMPLES_MAX) samples.push(...found.samples);
      } catch (cause) {
        const name = `${messageOf(cause)} (FUZZ_SEED=${START + runs})`;
        throw new Error(JSON.stringify({ name, case: one }), { cause });
      }
    }
    process.stdout.write(
      `proxy fuzz: seeds ${START} to ${START + runs - 1}, ${passed} requests passed, ${responded} answers\n`,
    );
    // A run in which everything is rejected proves nothing.
    expect(passed).toBeGreaterThan(runs / 4 - 25);
    expect(responded).toBeGreaterThan(runs / 8 - 25);
    expect(llhttpMismatches(samples)).toEqual([]);
    expect(process.memoryUsage.rss()).toBeLessThan(RSS_BYTES_MAX);
  },
  SECONDS * 1_000 + 30_000,
);
