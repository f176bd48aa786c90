// Tests the limits on what an API server can make a config server hold, and when it lists again.
import { expect, onTestFinished, test } from "bun:test";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import * as z from "zod";
import { systemTimers } from "#agent/os/sys/clock.ts";
import { kubernetesClient } from "./client.ts";
import { ClusterBudget } from "./cluster-budget.ts";
import { Collection } from "./collection.ts";

const pageOf = (items: unknown[]) => JSON.stringify({ metadata: { resourceVersion: "1" }, items });
const named = (name: string) => ({ metadata: { name } });

/** No object is valid for its collections. */
async function clusterWith(respond: RequestListener) {
  const api = createServer(respond);
  await new Promise<void>((resolve) => api.listen(0, "127.0.0.1", resolve));
  onTestFinished(() => api.close().closeAllConnections());
  const address = `http://127.0.0.1:${(api.address() as AddressInfo).port}`;
  const timers = systemTimers();
  const client = kubernetesClient({ address, token: "token" }, "", timers);
  const budget = new ClusterBudget();
  const deps = { client, budget, timers, signal: new AbortController().signal };
  return {
    budget,
    follow: () => new Collection({ url: new URL(address), schema: z.never() }, deps),
  };
}

test.each([
  ["larger than 64 MiB", () => Buffer.alloc(65 << 20, " ")],
  ["`items.0.metadata.name`", () => pageOf([named("a".repeat(254))])],
  ["`items`", () => pageOf(Array(100_001).fill(named("a")))],
])("a list above a limit fails with %s", async (reason, body) => {
  const { follow } = await clusterWith((_, response) => response.end(body()));
  expect(await follow().list().catch(String)).toContain(reason);
});

test("the lists and watches of a cluster share one limit, which counts invalid objects", async () => {
  const added = `${JSON.stringify({ type: "ADDED", object: named("b") })}\n`;
  const { budget, follow } = await clusterWith(({ url }, response) =>
    response.end(url?.includes("watch") ? added : pageOf([named("a")])),
  );
  budget.weightLeft = 1;
  const first = follow();
  await first.list();
  expect(await follow().list().catch(String)).toContain("the cluster has too many");
  expect(await first.watch(() => undefined).catch(String)).toContain("the cluster has too many");
  await first.list();
  expect(budget.weightLeft).toBe(0);
});

test("a watch that is cut or rate limited resumes from its version, without a new list", async () => {
  const bookmark = { type: "BOOKMARK", object: { metadata: { resourceVersion: "2" } } };
  const requests: (string | null)[] = [];
  const { follow } = await clusterWith(({ url = "" }, response) => {
    const count = requests.push(new URL(url, "http://api").searchParams.get("resourceVersion"));
    if (count === 1) response.end(pageOf([]));
    else if (count > 2) response.writeHead(count === 3 ? 429 : 500, { "retry-after": "1" }).end();
    else {
      response.write(`${JSON.stringify(bookmark)}\n{"type":`);
      setTimeout(() => response.destroy(), 200);
    }
  });
  const collection = follow();
  await collection.list();
  expect(await collection.watch(() => undefined).catch(String)).toContain("answered 500");
  expect(requests).toEqual([null, "1", "2", "2"]);
});

test("a cluster runs four lists at a time, also after failures", async () => {
  const budget = new ClusterBudget();
  const seen: number[] = [];
  let running = 0;
  const list = async () => {
    seen.push(++running);
    await Promise.resolve();
    running--;
    throw new Error("refused");
  };
  await Promise.allSettled(Array.from({ length: 12 }, () => budget.queueList(list)));
  expect([seen.length, Math.max(...seen)]).toEqual([12, 4]);
});
