// Tests staged changes whose harm the traffic cannot show, because the only client never reconnects.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("staged changes with pools");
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
/** Each start of the agent on b reads it. */
const agentArgs: string[] = [];
let mesh: Mesh;

describe.skipIf(!can)("with a pool as the only client", () => {
  beforeAll(async () => {
    mesh = await Mesh.up({ agentArgs });
    const server = `net.createServer((s) => s.on("error", () => {}).pipe(s)).on("connection", () => console.log("accepted")).listen(4300, () => console.log("up"))`;
    mesh.hosts.spawn("b", ["node", "-e", server], { uid: 4301, log: "ledger" });
    await eventually("the server listens", () => mesh.log("ledger").includes("up"));
    const early = `const s = net.connect(4300, "${ADDRESS.b}").on("error", (e) => console.log(e.code))`;
    mesh.hosts.spawn("c", ["node", "-e", early], { uid: 4305, log: "early" });
    await eventually("a client connects", () => mesh.log("ledger").includes("accepted"));
    await mesh.apply(RESOURCES);
  });
  afterAll(() => mesh?.down());

  test.each([
    ["targetPort: 4300", "targetPort: 4303", 3, "new connections to ledger.default.mesh:4300 fail"],
    ["uid: 4302", "uid: 4304", 3, "Workload default/pool no longer selects the processes"],
    ["connectTimeout: 5s", "connectTimeout: 1ms", 3, "only connections from before the change"],
    ["5s", "5s, maxConnections: 1", 3, "a has 2 open connections"],
    ["5s", "4s, maxConnections: 20", 0, "a test connection succeeded from a"],
    ["connectTimeout: 5s", "connectTimeout: 6s", 0, "no recorded call changes"],
    ["trafficPolicy: {", "trafficPolicy: { proxyProtocol: {},", 1, "accepts the new first bytes"],
    ["[b]", "[b]\n  probe: { tcpSocket: { port: 4303 } }", 3, "fails on b: ECONNREFUSED"],
    ["[b]", "[b]\n  probe: { tcpSocket: { port: 4300 } }", 0, "passed on b"],
  ])("%j changed to %j exits with %d", async (before, after, exitCode, reason) => {
    const mark = crypto.randomUUID();
    const { vip4 } = await mesh.vipOf("ledger.default.mesh");
    const script = `const s = net.connect(4300, "${vip4}").once("data", () => console.log("${mark}"));
      net.connect(4300, "${vip4}");
      setInterval(() => s.write("x"), 50)`;
    const pool = mesh.hosts.spawn("a", ["node", "-e", script], { uid: 4302, log: "pool" });
    await eventually("the pool has a response", () => mesh.log("pool").includes(mark));
    const accepted = mesh.log("ledger");
    const file = `${mesh.hosts.directory}/staged.yaml`;
    writeFileSync(file, RESOURCES.replace(before, after));
    const options = ["--stage-duration", "2s", "--confirm", "weaker-security", "--wait"];
    const { code, stderr } = await mesh.operate("apply", "-f", file, ...options);
    pool.kill();
    expect([code, stderr]).toEqual([exitCode, expect.stringContaining(reason)]);
    // The app sees no test connection. The pool's second connection may have come late.
    if (after.includes("maxConnections"))
      expect(mesh.log("ledger").slice(accepted.length)).toMatch(/^(accepted\n)?$/);
  });

  test("STRICT is predicted to reset a connection that is older than its port's declaration", async () => {
    const file = `${mesh.hosts.directory}/strict.yaml`;
    const head =
      "apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: { name: all }";
    writeFileSync(file, `{ ${head}, spec: { mtls: { mode: STRICT } } }`);
    const { code, stderr } = await mesh.operate("apply", "-f", file);
    expect(stderr).toContain(`resets an open connection from ${ADDRESS.c}`);
    expect([code, mesh.log("early")]).toEqual([1, ""]);
    await mesh.meshctl("apply", "-f", file, "--confirm", "broken-calls");
    await eventually("the connection is reset", () => mesh.log("early").includes("ECONNRESET"));
  });

  test("REGISTRY_ONLY is predicted to refuse a connection that is older than --mode all", async () => {
    const server = `net.createServer(() => console.log("accepted")).listen(8500, () => console.log("up"))`;
    mesh.hosts.spawn("c", ["node", "-e", server], { uid: 4306, log: "consul" });
    await eventually("the server listens", () => mesh.log("consul").includes("up"));
    mesh.hosts.spawn("b", ["node", "-e", `net.connect(8500, "${ADDRESS.c}")`], {
      uid: 4301,
      log: "pool",
    });
    await eventually("the client connects", () => mesh.log("consul").includes("accepted"));
    await mesh.kill("b", "SIGTERM");
    agentArgs.push("--mode", "all");
    mesh.startAgent("b");
    await mesh.untilServing("b");
    const file = `${mesh.hosts.directory}/closed.yaml`;
    const head = "apiVersion: networking.istio.io/v1, kind: Sidecar, metadata: { name: all }";
    writeFileSync(file, `{ ${head}, spec: { outboundTrafficPolicy: { mode: REGISTRY_ONLY } } }`);
    await eventually(
      "the dry run lists the connection",
      async () =>
        /refuses backend -> external:8500, .*REGISTRY_ONLY/.test(
          (await mesh.operate("diff", "-f", file)).stderr,
        ),
      60_000,
    );
  });
});
