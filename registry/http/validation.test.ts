// Tests the limits and errors of request bodies.
import { expect, test } from "bun:test";
import { Hono } from "hono";
import * as z from "zod";
import { jsonBody } from "./validation.ts";

const schema = z.strictObject({ names: z.array(z.string()) });
const app = new Hono().post("/", jsonBody(schema), (c) => c.json(c.req.valid("json").names.length));

async function post(value: unknown) {
  const response = await app.request("/", { method: "POST", body: JSON.stringify(value) });
  return { status: response.status, body: await response.json() };
}

test("a body beyond a limit gets 413 with that limit, and one at the limit passes", async () => {
  expect(await post({ names: Array(50_000).fill("a") })).toEqual({ status: 200, body: 50_000 });
  for (const [names, reason] of [
    [Array(50_001).fill("a"), "has a list of more than 50000 items"],
    [Array(40_000).fill([1, 2, 3]), "has more than 150000 values"],
    [JSON.parse("[".repeat(100) + "]".repeat(100)), "is nested more than 100 levels deep"],
  ])
    expect(await post({ names })).toMatchObject({
      status: 413,
      body: { error: { code: "body_too_large", message: `the body ${reason}` } },
    });
});

test("a response lists 20 errors, counts the rest, and quotes no long key in full", async () => {
  expect(await post({ names: Array(50).fill(1) })).toMatchObject({
    body: {
      error: { message: expect.stringMatching(/not listed: 30$/), problems: { length: 20 } },
    },
  });
  const response = await post({ names: [], ["k".repeat(500_000)]: 1 });
  expect(JSON.stringify(response).length).toBeLessThan(3_000);
});
