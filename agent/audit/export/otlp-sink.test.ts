// Tests which records count as lost when a collector refuses a request. The collector has the rule
// of Loki's distributor: one invalid record makes the response 400.
import { expect, test } from "bun:test";
import { auditJson, lossRecord } from "#agent/api/operator/audit.ts";
import { sendOtlp } from "./otlp-sink.ts";

/** Record N is one second newer than record N - 1. */
const linesOf = (count: number): string[] =>
  Array.from({ length: count }, (_, i) => {
    const origin = { id: `#${i}#`, source: "server", time: new Date(i * 1_000).toISOString() };
    return auditJson(lossRecord(origin, "test", {}));
  });

async function deliver(lines: readonly string[], statusOf: (numbers: number[]) => number) {
  const accepted: number[] = [];
  let requests = 0;
  const refused = await sendOtlp(lines, "server", async (body) => {
    requests++;
    const found = Buffer.from(body)
      .toString("latin1")
      .matchAll(/"#(\d+)#"/g);
    const numbers = [...found].map(([, number]) => Number(number));
    const status = statusOf(numbers);
    if (status < 300) accepted.push(...numbers);
    return { status, headers: {}, body: Buffer.alloc(0) };
  });
  return { refused, requests, accepted: accepted.sort((a, b) => a - b) };
}

test.each<[string, (number: number) => boolean]>([
  ["one record", (number) => number === 617],
  ["scattered records", (number) => number % 250 === 7],
  ["the older third", (number) => number < 333],
  ["every record", () => true],
])("a collector that refuses %s accepts each other one once", async (_, isInvalid) => {
  const { refused, requests, accepted } = await deliver(linesOf(1_000).reverse(), (numbers) =>
    numbers.some(isInvalid) ? 400 : 204,
  );
  const valid = [...Array(1_000).keys()].filter((number) => !isInvalid(number));
  expect([refused, accepted]).toEqual([1_000 - valid.length, valid]);
  expect(requests).toBeLessThan(150);
});

test("a request that is too large is split, and loses nothing", async () => {
  const { refused, accepted } = await deliver(linesOf(100), ({ length }) =>
    length > 9 ? 413 : 200,
  );
  expect([refused, accepted.length]).toEqual([0, 100]);
});

test("the test record has a source of its own, so that it does not outdate Loki's stream", async () => {
  const bodies: string[] = [];
  await sendOtlp(linesOf(1), "host/a", async (body) => {
    const status = bodies.push(Buffer.from(body).toString("latin1")) === 1 ? 400 : 204;
    return { status, headers: {}, body: Buffer.alloc(0) };
  });
  expect(bodies.map((body) => body.includes("host/a/probe"))).toEqual([false, true]);
});

test.each([400, 401, 404, 413, 429, 500])(
  "a collector that responds to everything with %d causes no loss",
  async (status) => {
    expect(await deliver(linesOf(9), () => status).catch(String)).toContain(
      `HTTP status ${status}`,
    );
  },
);
