// Tests clock skew of ten minutes with real agents. One agent gets a shifted wall clock
// (test/support/hosts/wrong-clock.c).

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { HostStatus, MeshStatus } from "#agent/api/operator/operator-api.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { RESOURCES } from "#test/e2e/support/resources.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import { WrongClocks } from "#test/support/hosts/wrong-clocks.ts";

const can = !isSkipped("clocks of hosts", needsProgram("cc")) && (await canRun("clocks of hosts"));
let mesh: Mesh;
/** Sets how many seconds b's clock is ahead. */
let setClock: (seconds: number) => void;

/** `twin` is served on both hosts. */
const TWINS = `${RESOURCES.replace(
  "    - name: limited\n",
  `    - name: twin
      ports: [{ port: 80, targetPort: ${BACKEND.http}, protocol: HTTP }]
    - name: limited\n`,
)}
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: twin-a, labels: { app: twin-a } }
spec:
  hosts: [a]
  serviceAccount: client
  process: { uid: ${UID.backend} }
  services:
    - name: twin
      ports: [{ port: 80, targetPort: ${BACKEND.http}, protocol: HTTP }]
`;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  const { hosts } = mesh;
  const app = await hosts.nodeProgram(new URL("../programs/backend.ts", import.meta.url).pathname);
  hosts.spawn("a", ["node", app], { uid: UID.backend, log: "twin-a" });
  await mesh.apply(TWINS);
  const clocks = new WrongClocks(hosts.directory);
  setClock = (seconds) => clocks.set("b", seconds);
  await mesh.kill("b");
  mesh.startAgent("b", clocks.envOf("b"));
  await mesh.untilServing("b");
});
afterAll(() => mesh?.down());

const hostB = async (): Promise<HostStatus | undefined> =>
  (JSON.parse(await mesh.meshctl("status", "-o", "json")) as MeshStatus).hosts.find(
    ({ name }) => name === "b",
  );

/**
 * Sends requests on separate connections. Returns the count of each status, and how many requests b
 * served.
 */
async function calls(count: number) {
  const codes: Record<string, number> = {};
  // Resolves once, so that a slow DNS reply from a busy agent cannot fail this test.
  const { vip4 } = await mesh.vipOf("twin.default.mesh");
  const before = await mesh.metric("b", "istio_requests_total", 'reporter="destination"');
  for (let i = 0; i < count; i++) {
    const { code } = await mesh.curl(
      ...["--resolve", `twin:80:${vip4}`, `http://twin/clocks-${i}`],
    );
    codes[code] = (codes[code] ?? 0) + 1;
  }
  const after = await mesh.metric("b", "istio_requests_total", 'reporter="destination"');
  return { codes, byB: after - before };
}

describe.skipIf(!can)("a host whose clock is wrong", () => {
  for (const [seconds, side] of [
    [-600, "behind"],
    [600, "ahead"],
  ] as const)
    test(`ten minutes ${side}: it is drained without failed requests, status and check report it, and it recovers once the clock is set`, async () => {
      await eventually("host b receives requests", async () => (await calls(20)).byB > 0, 30_000);
      setClock(seconds);
      await eventually(
        "status reports the clock skew",
        async () => (await hostB())?.clockAheadMs,
        10_000,
      );
      expect(await calls(100)).toEqual({ codes: { "200": 100 }, byB: 0 });
      expect(await mesh.meshctl("status")).toContain(`gets no traffic: its clock is 10m ${side}`);
      const there = await mesh.status("b");
      expect(there?.warnings?.[0]?.message).toMatch(
        new RegExp(`^this machine's clock is (599|600|601) s ${side}`),
      );
      // An agent that has just started does not report on other hosts yet.
      await eventually(
        "meshctl check reports the clock skew",
        async () => (await mesh.check("a")).stdout.includes(`its clock is 10m ${side}`),
        20_000,
      );
      setClock(0);
      await eventually(
        "the clock skew is no longer reported",
        async () => (await hostB())?.clockAheadMs === undefined,
      );
      await eventually(
        "host b receives requests again",
        async () => (await calls(20)).byB > 0,
        30_000,
      );
      expect((await mesh.status("b"))?.warnings).toEqual([]);
    });
});
