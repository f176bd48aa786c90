// Tests how `apply --wait` treats hosts without a session.
import { expect, test } from "bun:test";
import type { HostStatus, MeshStatus } from "#agent/api/operator/operator-api.ts";
import { waitForAgents, waitForDelivery } from "./wait-for-agents.ts";

/** Waits for version 2 of one host, whose status is a function of the virtual time. */
function waitFor(statusAt: (nowMs: number) => Partial<HostStatus>, timeoutMs = 30_000) {
  let nowMs = 0;
  const status = async () =>
    ({ hosts: [{ name: "a", ...statusAt(nowMs) }] }) as unknown as MeshStatus;
  const sleep = async (ms: number): Promise<void> => {
    nowMs += ms;
  };
  return waitForAgents({ status }, 2, timeoutMs, { nowMs: () => nowMs, sleep });
}

test.each([0, 5_000])("waits for an agent that replaces its session after %d ms", async (atMs) => {
  const arrival = await waitFor((nowMs) => ({
    isConnected: nowMs < atMs || nowMs >= atMs + 500,
    ackedVersion: nowMs >= atMs + 700 ? 2 : 1,
  }));
  expect(arrival).toMatchObject({ agents: 1, disconnected: [], tookMs: atMs + 700 });
});

test.each([
  [30_000, 2_000],
  [1_000, 1_000],
])("with a timeout of %d ms, names a disconnected host after %d ms", async (timeoutMs, tookMs) => {
  const arrival = await waitFor(() => ({ isConnected: false }), timeoutMs);
  expect(arrival).toMatchObject({ agents: 0, disconnected: ["a"], tookMs });
});

test("a late agent stays late when the server closes its session", async () => {
  const waited = waitFor((nowMs) => ({ isConnected: nowMs < 30_000, ackedVersion: 1 }), 60_000);
  await expect(waited).rejects.toThrow("after 60000 ms not on version 2: a");
});

test("a delivery fails if an agent keeps running without a session", async () => {
  let nowMs = 0;
  const sleep = async (ms: number) => {
    nowMs += ms;
  };
  const v1 = {
    status: { $get: async () => ({ version: 2, hosts: [{ name: "a", isConnected: false }] }) },
    members: { $get: async () => ({ members: [{ name: "a", status: "alive", isDown: false }] }) },
  };
  const waited = waitForDelivery({ v1 } as never, { nowMs: () => nowMs, sleep, err() {} });
  await expect(waited).rejects.toThrow("these agents run without a config server: a");
});
