// Tests that a ProxyConfig's `concurrency` limits an agent's data threads.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { availableParallelism } from "node:os";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { canRun } from "#test/support/hosts/hosts.ts";

const can = await canRun("threads by ProxyConfig");
let mesh: Mesh;

beforeAll(async () => {
  if (can) mesh = await Mesh.up({ agentArgs: ["--workers", "0"] });
});
afterAll(() => mesh?.down());

const proxyConfig = (spec: string): string => `
apiVersion: networking.istio.io/v1beta1
kind: ProxyConfig
metadata: {name: small, namespace: istio-system}
spec: ${spec}
`;
/** Restarts agent a and returns its maximum number of data threads. */
const threadsAfterRestart = async (): Promise<number | undefined> => {
  await mesh.kill("a");
  mesh.startAgent("a");
  return (await mesh.untilServing("a")).workersMax;
};

describe.skipIf(!can)("an agent without --workers", () => {
  test("limits its threads to the ProxyConfig's concurrency, or to one per core by default", async () => {
    expect(await threadsAfterRestart()).toBe(availableParallelism());
    await mesh.apply(proxyConfig("{concurrency: 1}"));
    expect(await threadsAfterRestart()).toBe(1);
    await mesh.apply(proxyConfig("{}"));
    expect(await threadsAfterRestart()).toBe(availableParallelism());
  });
});
