// A ProxyConfig says with how many threads an agent starts.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { availableParallelism } from "node:os";
import { canRun } from "../../support/hosts/hosts.ts";
import { Mesh } from "../support/mesh.ts";

setDefaultTimeout(60_000);
const can = await canRun("threads by ProxyConfig");
let mesh: Mesh;

beforeAll(async () => {
  if (can) mesh = await Mesh.up([], ["--workers", "0"]);
});
afterAll(() => mesh?.down());

const proxyConfig = (spec: string): string => `
apiVersion: networking.istio.io/v1beta1
kind: ProxyConfig
metadata: {name: small, namespace: istio-system}
spec: ${spec}
`;
/** As many as it may start. */
const threadsAfterRestart = async (): Promise<number | undefined> => {
  await mesh.kill("a");
  mesh.startAgent("a");
  return (await mesh.untilServing("a")).workersMax;
};

describe.skipIf(!can)("an agent without --workers", () => {
  test("starts at most as many threads as its workloads are given, and one a core without", async () => {
    expect(await threadsAfterRestart()).toBe(availableParallelism());
    await mesh.apply(proxyConfig("{concurrency: 1}"));
    expect(await threadsAfterRestart()).toBe(1);
    await mesh.apply(proxyConfig("{}"));
    expect(await threadsAfterRestart()).toBe(availableParallelism());
  });
});
