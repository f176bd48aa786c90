// Tests how a client obeys 429 and Retry-After.
import { expect, test } from "bun:test";
import { retryAfterMs } from "#agent/base/backoff.ts";
import { Throttle } from "./throttle.ts";

/** Responds with these statuses in turn, and records what happens to the responses. */
function server(statuses: number[], headers = {}) {
  const events: string[] = [];
  const request = async () => {
    const status = statuses.shift() ?? 200;
    events.push(`${status}`);
    return { status, headers, close: () => void events.push("closed") };
  };
  return { events, request };
}

test.each([
  [[429, 429], {}, "429 closed 429 closed 200"],
  [[503], { "retry-after": "1" }, "503 closed 200"],
  [[503], {}, "503"],
  [[400], { "retry-after": "1" }, "400"],
])("the statuses %j with the headers %j lead to: %s", async (statuses, headers, expected) => {
  const { events, request } = server(statuses, headers);
  await new Throttle(1).send(request);
  expect(events.join(" ")).toBe(expected);
});

test("a long Retry-After is returned at once, and holds back the next request until its signal ends", async () => {
  const { events, request } = server([429], { "retry-after": "600" });
  const [throttle, stop] = [new Throttle(600_000), new AbortController()];
  expect((await throttle.send(request)).status).toBe(429);
  const next = throttle.send(request, stop.signal);
  await new Promise(setImmediate);
  expect(events).toEqual(["429"]);
  stop.abort();
  await next;
});

test("Retry-After has seconds or a date, and anything else means no wait", () => {
  const wallMs = Date.parse("2027-01-01T00:00:00Z");
  const fields = ["7", "Fri, 01 Jan 2027 00:00:09 GMT", "Thu, 31 Dec 2026 00:00:00 GMT", "x", "-1"];
  expect([...fields, undefined].map((field) => retryAfterMs(field, wallMs))).toEqual([
    7_000, 9_000, 0, 0, 0, 0,
  ]);
});
