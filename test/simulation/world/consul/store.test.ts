// Runs the store's contract on the simulated Consul, and tests what a real Consul cannot show.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { ConsulClient } from "#registry/consul/client.ts";
import { ConsulStore } from "#registry/store/consul.ts";
import { storeContract } from "#test/contract/store.contract.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { SimulatedConsul } from "./consul.ts";

function start() {
  const clock = new VirtualClock();
  const consul = new SimulatedConsul({ clock, timers: clock });
  const send = (method: string, url: string, body = "", signal = new AbortController().signal) =>
    consul.respond({ method, url, body: Buffer.from(body), signal });
  return { clock, consul, send };
}

describe("the store's contract on the simulated Consul", () => {
  const { send } = start();
  const server = createServer(async (request, response) => {
    const { method = "", url = "" } = request;
    const { status, headers, body } = await send(method, url, await text(request));
    response.writeHead(status, headers).end(body);
  });
  let stores = 0;
  beforeAll(() => once(server.listen(0, "127.0.0.1"), "listening"));
  afterAll(() => server.close().closeAllConnections());
  storeContract(() =>
    ConsulStore.open(
      { prefix: `ironmesh/${stores++}`, epoch: 7, sealKey: new Uint8Array(32) },
      {
        consul: new ConsulClient({
          url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
        }),
        clock: systemClock(),
        timers: systemTimers(),
        random: new SeededRandom(1),
        log: SILENT_LOG,
      },
    ),
  );
});

test("the simulated Consul throws for an unknown endpoint, parameter or field", async () => {
  const { send } = start();
  await expect(send("GET", "/v1/agent/self")).rejects.toThrow("GET /v1/agent/self");
  await expect(send("GET", "/v1/kv/a?stale")).rejects.toThrow("parameter stale");
  await expect(send("PUT", "/v1/session/create", '{"Node":"a"}')).rejects.toThrow("parameter Node");
});

test("a restart of the simulated Consul drops waiting queries, and restarts TTLs like a renewal", async () => {
  const { clock, consul, send } = start();
  const { body } = await send("PUT", "/v1/session/create", '{"TTL":"10s","Behavior":"delete"}');
  const statusAfter = async (ms: number) => {
    clock.pass(ms);
    return (await send("PUT", `/v1/session/renew/${JSON.parse(body).ID}`)).status;
  };
  const waiting = send("GET", "/v1/kv/a?index=1&wait=30s");
  clock.pass(19_999);
  consul.restart();
  await send("PUT", "/v1/kv/a");
  expect(await statusAfter(19_999)).toBe(200);
  expect(await statusAfter(19_999)).toBe(200);
  expect(await statusAfter(20_000)).toBe(404);
  expect(Bun.peek.status(waiting)).toBe("pending");
});
