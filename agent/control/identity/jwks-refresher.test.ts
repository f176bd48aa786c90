import { beforeEach, describe, expect, test } from "bun:test";
import { VirtualClock } from "../../../test/support/base/virtual-clock.ts";
import { workload } from "../../../test/support/mesh/mesh-fixture.ts";
import type { PublicKey } from "../../api/security/jwks.ts";
import { SeededRandom } from "../../base/clock.ts";
import { SILENT_LOG } from "../../base/log.ts";
import { err, ok, type Result } from "../../base/result.ts";
import type { TokenRule } from "../../policy/jwt-rules.ts";
import { IssuerKeyBoard, REFRESH_MS } from "./jwks-refresher.ts";

const URL = "https://id.example.com/keys";
const A: PublicKey = { kty: "EC", kid: "a" };
const B: PublicKey = { kty: "EC", kid: "b" };
const DOWN = err("down");

const rule = (url: string): TokenRule => ({
  policy: "default/a",
  path: "",
  keys: { is: "url", url, timeoutMs: 5_000 },
  from: [],
  wordClaims: [],
});
const using = (...urls: string[]) => ({
  workloads: [workload("server", { tokenRules: urls.map(rule) })],
});

let clock: VirtualClock;
let answer: Result<readonly PublicKey[], string>;
let asked: string[];
let told: string[];
let stored: Record<string, readonly PublicKey[]>;
let board: IssuerKeyBoard;
const make = (): IssuerKeyBoard =>
  new IssuerKeyBoard({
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
      asked.push(url);
      return answer;
    },
    tell: (keys) => {
      for (const one of keys) told.push(one.keys?.map(({ kid }) => kid).join() ?? "none");
    },
  });
beforeEach(() => {
  [clock, answer, asked, told, stored] = [new VirtualClock(), ok([A]), [], [], {}];
  board = make();
});
const settle = () => new Promise((resolve) => setTimeout(resolve, 0));
async function pass(ms: number): Promise<void> {
  clock.pass(ms);
  await settle();
}

test("a host without issuers asks and stores nothing", async () => {
  board.follow(using());
  await pass(REFRESH_MS);
  expect([asked, told, board.trouble]).toEqual([[], [], undefined]);
});

test("keys are fetched at once, told, stored, and fetched again every few minutes", async () => {
  board.follow(using(URL, URL));
  await settle();
  expect([asked, told, stored]).toEqual([[URL], ["a"], { [URL]: [A] }]);
  answer = ok([A, B]);
  await pass(REFRESH_MS);
  expect([asked.length, told.at(-1), stored]).toEqual([2, "a,b", { [URL]: [A, B] }]);
  board.follow(using());
  await pass(3 * REFRESH_MS);
  expect(asked.length).toBe(2);
});

describe("an issuer that is away", () => {
  test("keeps its keys in use, and is asked again soon", async () => {
    board.follow(using(URL));
    await settle();
    answer = DOWN;
    await pass(REFRESH_MS);
    expect([told.at(-1), board.trouble?.found]).toEqual([
      "a",
      "cannot fetch the keys of a token issuer: down",
    ]);
    answer = ok([B]);
    await pass(1_000);
    expect([told.at(-1), board.trouble]).toEqual(["b", undefined]);
  });

  test("is no loss over a restart", async () => {
    stored = { [URL]: [A] };
    answer = DOWN;
    board.follow(using(URL));
    await settle();
    expect([told, board.told]).toEqual([["a", "a"], [{ url: URL, keys: [A] }]]);
  });
});

describe("a key that no thread knows", () => {
  test("is asked for at once, and more and more seldom where it is never there", async () => {
    board.follow(using(URL));
    await settle();
    await pass(1_000);
    for (let i = 0; i < 600; i++) {
      board.wanted(URL);
      await pass(100);
    }
    expect(told.length).toBeGreaterThan(600); // each question is answered
    expect(asked.length).toBeLessThan(10);
    answer = ok([B]);
    await pass(60_000);
    board.wanted(URL);
    await settle();
    expect(told.at(-1)).toBe("b");
  });

  test("of an issuer that is in use no more is answered, too", () => {
    board.wanted("https://gone");
    expect([told, asked]).toEqual([["none"], []]);
  });
});
