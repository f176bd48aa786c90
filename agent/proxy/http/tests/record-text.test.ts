// Compares the views of an access record with the strings that they stand for.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { addressText } from "#agent/base/net/address-text.ts";
import {
  hideParam,
  TextView,
  TimeView,
  withoutTokens,
} from "#agent/proxy/http/request/record-text.ts";

test("a URL loses the same tokens as bytes and as a string", () => {
  hideParam("id.token");
  const names = ["access_token", "access%5Ftoken", "+access.token", "id_token", "a", "é"];
  const unit = fc.constantFrom(..."??&&;=x", ...names.map((name) => `${name}=s`));
  fc.assert(
    fc.property(fc.string({ unit }), (url) => {
      const bytes = Buffer.from(url);
      const view = new TextView().range(bytes, 0, bytes.length);
      expect(`${withoutTokens(view)}`).toBe(`${withoutTokens(url)}`);
    }),
    { numRuns: 3_000 },
  );
});

test("a start time is that of toISOString(), also when the clock goes back", () => {
  const view = new TimeView();
  fc.assert(
    fc.property(fc.constantFrom(0, 1.8e12), fc.integer(), (baseMs, offset) => {
      const wallMs = baseMs + offset / 30_000;
      expect(`${view.at(wallMs)}`).toBe(new Date(wallMs).toISOString());
    }),
  );
});

test("addresses that share a slot of the cache keep their own texts", () => {
  const texts = [addressText("a", 80), addressText("b", 80), addressText("b", 81)];
  expect(texts).toEqual(["a:80", "b:80", "b:81"]);
});
