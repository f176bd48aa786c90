// Tests fetching, storing and refreshing the JWKS of token issuers.
import { beforeEach, describe, expect, test } from "bun:test";
import type { PublicKey } from "#agent/api/security/jwks.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { TokenRule } from "#agent/policy/jwt-rules.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { workload } from "#test/support/mesh/mesh-fixture.ts";
import { JwksRefresher, REFRESH_MS } from "./jwks-refresher.ts";

const URL = "https://id.example.com/keys";
const A: PublicKey = { kty: "EC", kid: "a" };
const B: PublicKey = { kty: "EC", kid: "b" };
const DOWN = err("down");

const rule = (url: string): TokenRule => ({
  policy: "default/a",
  path: "",
  keys: { is: "url", url, timeoutMs: 5_000 },
  from: [],
  spaceDelimitedClaims: [],
});
const using = (...urls: string[]) => ({
  workloads: [workload("server", { tokenRules: urls.map(rule) })],
});

let clock: VirtualClock;
let response: Result<readonly PublicKey[], string>;
let fetched: string[];
let published: string[];
let stored: Record<string, readonly PublicKey[]>;
let refresher: JwksRefresher;
const make = (): JwksRefresher =>
  new JwksRefresher({
    clock,
    timers: clock,
    random: new SeededRandom(1),
    log: SILENT_LOG,
    store: {
      read: async () => stored,
      write: async (keys) => {
        stored = keys;
      },
    },
    fetch: async (url) => {
      fetched.push(url);
      return response;
    },
    publish: (keys) => {
      for (const one of keys) published.push(one.keys?.map(({ kid }) => kid).join() ?? "none");
    },
  });
beforeEach(() => {
  [clock, response, fetched, published, stored] = [new VirtualClock(), ok([A]), [], [], {}];
  refresher = make();
});
const settle = () => new Promise((resolve) => setTimeout(resolve, 0));
async function pass(ms: number): Promise<void> {
  clock.pass(ms);
  await settle();
}

test("a host without issuers fetches no keys", async () => {
  refresher.apply(using());
  await pass(REFRESH_MS);
  expect([fetched, published, refresher.warning]).toEqual([[], [], undefined]);
});

test("keys are fetched at once, published, stored, and refreshed every few minutes", async () => {
  refresher.apply(using(URL, URL));
  await settle();
  expect([fetched, published, stored]).toEqual([[URL], ["a"], { [URL]: [A] }]);
  response = ok([A, B]);
  await pass(REFRESH_MS);
  expect([fetched.length, published.at(-1), stored]).toEqual([2, "a,b", { [URL]: [A, B] }]);
  refresher.apply(using());
  await pass(3 * REFRESH_MS);
  expect(fetched.length).toBe(2);
});

describe("an unreachable issuer", () => {
  test("keeps its keys in use, and is retried soon", async () => {
    refresher.apply(using(URL));
    await settle();
    response = DOWN;
    await pass(REFRESH_MS);
    expect([published.at(-1), refresher.warning?.message]).toEqual([
      "a",
      "cannot fetch the keys of a token issuer: down",
    ]);
    response = ok([B]);
    await pass(1_000);
    expect([published.at(-1), refresher.warning]).toEqual(["b", undefined]);
  });

  test("keeps its stored keys across a restart", async () => {
    stored = { [URL]: [A] };
    response = DOWN;
    refresher.apply(using(URL));
    await settle();
    expect([published, refresher.keySets]).toEqual([["a", "a"], [{ url: URL, keys: [A] }]]);
  });
});

describe("a request for an unknown key", () => {
  test("triggers a fetch at once, with backoff if the key never appears", async () => {
    refresher.apply(using(URL));
    await settle();
    await pass(1_000);
    for (let i = 0; i < 600; i++) {
      refresher.wanted(URL);
      await pass(100);
    }
    expect(published.length).toBeGreaterThan(600); // Each request gets a reply.
    expect(fetched.length).toBeLessThan(10);
    response = ok([B]);
    await pass(60_000);
    refresher.wanted(URL);
    await settle();
    expect(published.at(-1)).toBe("b");
  });

  test("gets a reply even if the issuer is no longer in use", () => {
    refresher.wanted("https://gone");
    expect([published, fetched]).toEqual([["none"], []]);
  });
});
