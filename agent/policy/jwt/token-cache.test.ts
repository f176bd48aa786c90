// Tests the table of verified tokens: its keys, its growth and its eviction.
import { expect, test } from "bun:test";
import { bytesOf } from "#agent/base/bytes.ts";
import { tokenDigest } from "#agent/pki/token-signature.ts";
import { TokenCache } from "./token-cache.ts";

const TOKEN = { ruleIndex: 3, generation: 7, untilMs: 4_000_000_000_000 };
const digestOf = (user: number): string => tokenDigest(bytesOf(`${user}`));

/** Each user sends one request. Returns the share of hits. */
function hitRate(cache: TokenCache, users: number): number {
  let hits = 0;
  for (let user = 0; user < users; user++)
    if (cache.find(digestOf(user), 1) !== undefined) hits++;
    else cache.add(digestOf(user), 1, TOKEN, 0);
  return hits / users;
}

test("an entry matches only its owner and all 128 bits of its digest", () => {
  const cache = new TokenCache();
  const digest = digestOf(0);
  cache.add(digest, 1, TOKEN, 0);
  expect(cache.find(digest, 1)).toEqual(TOKEN);
  expect(cache.find(digest, 1 + 1_024)).toBeUndefined(); // This owner probes the same entries.
  for (let bit = 0; bit < 128; bit++) {
    const other = Buffer.from(digest, "latin1");
    other[bit >> 3] = digest.charCodeAt(bit >> 3) ^ (1 << (bit % 8));
    expect(cache.find(other.toString("latin1"), 1)).toBeUndefined();
  }
});

test.each([
  [61_999, 61_000],
  [Number.POSITIVE_INFINITY, 4_294_967_295_000],
])("a replaced entry that is valid until %d ms is cached until %d", (untilMs, expected) => {
  const cache = new TokenCache();
  cache.add(digestOf(0), 1, TOKEN, 0);
  cache.add(digestOf(0), 1, { ...TOKEN, untilMs }, 0);
  expect(cache.find(digestOf(0), 1)?.untilMs).toBe(expected);
});

test("the cache holds 100,000 tokens in 4 MiB, and clear() releases them", () => {
  const cache = new TokenCache();
  expect(hitRate(cache, 100_000)).toBe(0);
  expect(hitRate(cache, 100_000)).toBeGreaterThan(0.99);
  expect(cache.sizeBytes).toBe(4 << 20);
  cache.clear();
  expect([cache.sizeBytes, hitRate(cache, 10)]).toEqual([32 << 10, 0]);
});

test("a full cache admits new tokens, and still hits when too many users take turns", () => {
  const cache = new TokenCache(1_024);
  for (let round = 0; round < 3; round++) hitRate(cache, 1_280);
  expect(hitRate(cache, 1_280)).toBeGreaterThan(0.5);
  cache.add(digestOf(-1), 1, TOKEN, 0);
  expect([cache.find(digestOf(-1), 1), cache.sizeBytes]).toEqual([TOKEN, 32 << 10]);
});

test("the cache reuses expired entries instead of growing", () => {
  const cache = new TokenCache();
  for (let user = 0; user < 5_000; user++)
    cache.add(digestOf(user), 1, { ...TOKEN, untilMs: (user + 100) * 1_000 }, user * 1_000);
  expect(cache.sizeBytes).toBe(32 << 10);
});
