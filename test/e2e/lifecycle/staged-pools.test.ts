// Tests staged changes whose harm the traffic cannot show, because the only client never reconnects.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = (await canRun("staged changes with pools")) && process.env["IRONMESH_TIER"] === "full";
const RESOURCES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ledger }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: 4301 }
  services: [{ name: ledger, ports: [{ port: 4300, targetPort: 4300, protocol: TCP }] }]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: pool }
spec: { hosts: [a], serviceAccount: client, process: { uid: 4302 } }
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: ledger }
spec: { host: ledger, trafficPolicy: { connectionPool: { tcp: { connectTimeout: 5s } } } }
`;
let mesh: Mesh;

describe.skipIf(!can)("with a pool as the only client", () => {
  beforeAll(async () => {
    mesh = await Mesh.up();
    const server = `net.createServer((s) => s.on("error", () => {}).pipe(s)).listen(4300, () => console.log("up"))`;
    mesh.hosts.spawn("b", ["node", "-e", server], { uid: 4301, log: "ledger" });
    await eventually("the server listens", () => mesh.log("ledger").includes("up"));
    await mesh.apply(RESOURCES);
  });
  afterAll(() => mesh?.down());

  test.each([
    ["targetPort: 4300", "targetPort: 4303", 3, "new connections to ledger.default.mesh:4300 fail"],
    ["uid: 4302", "uid: 4304", 3, "Workload default/pool no longer selects the processes"],
    ["connectTimeout: 5s", "connectTimeout: 4s", 3, "only connections from before the change"],
    ["trafficPolicy: {", "trafficPolicy: { proxyProtocol: {},", 1, "accepts the new first bytes"],
    ["[b]", "[b]\n  probe: { tcpSocket: { port: 4303 } }", 3, "fails on b: ECONNREFUSED"],
    ["[b]", "[b]\n  probe: { tcpSocket: { port: 4300 } }", 0, "passed on b"],
    ["connectTimeout: 5s", "connectTimeout: 6s", 0, "no recorded call changes"],
  ])("%j changed to %j exits with %d", async (before, after, exitCode, reason) => {
    const mark = crypto.randomUUID();
    const { vip4 } = await mesh.vipOf("ledger.default.mesh");
    const script = `const s = net.connect(4300, "${vip4}").once("data", () => console.log("${mark}"));
      setInterval(() => s.write("x"), 50)`;
    const pool = mesh.hosts.spawn("a", ["node", "-e", script], { uid: 4302, log: "pool" });
    await eventually("the pool has a response", () => mesh.log("pool").includes(mark));
    const file = `${mesh.hosts.directory}/staged.yaml`;
    writeFileSync(file, RESOURCES.replace(before, after));
    const options = ["--stage-duration", "2s", "--confirm", "weaker-security", "--wait"];
    const { code, stderr } = await mesh.operate("apply", "-f", file, ...options);
    pool.kill();
    expect([code, stderr]).toEqual([exitCode, expect.stringContaining(reason)]);
  });
});
