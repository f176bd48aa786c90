// Tests WorkloadGroup. A host that holds the group's service account becomes an endpoint of the
// services that select the group's labels, while its readiness probe passes.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("workload groups");
const PORT = 8_950;
/** Responds with the client's identity. `/break` and `/mend` switch the health check off and on. */
const APP = `let isFine = true;
require("http").createServer(({ url, headers }, response) => {
  if (url === "/break" || url === "/mend") isFine = url === "/mend";
  response.writeHead(url === "/healthz" && !isFine ? 500 : 200);
  response.end("vm called by " + headers["x-forwarded-client-cert"]);
}).listen(${PORT}, "0.0.0.0");`;
const GROUP = `
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: { name: vms }
spec:
  metadata: { labels: { app: vm } }
  template: { serviceAccount: vm, ports: { http: ${PORT} } }
  probe: { periodSeconds: 1, failureThreshold: 1, httpGet: { path: /healthz, port: ${PORT} } }
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: vms }
spec:
  hosts: [vms.example]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }]
  workloadSelector: { labels: { app: vm } }
`;
let mesh: Mesh;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({ agentArgs: ["--exec-probes"] });
  mesh.hosts.spawn("b", ["node", "-e", APP], { uid: UID.unmanaged, log: "vm" });
  await mesh.apply(GROUP);
});
afterAll(() => mesh?.down());

async function request(): Promise<string> {
  const { vip4 } = await mesh.vipOf("vms.example");
  const { body, code } = await mesh.curl(
    "--resolve",
    `vms.example:80:${vip4}`,
    "http://vms.example/",
  );
  return `${code} ${code === "200" ? body : ""}`.trim();
}
const untilStatus = (what: string) =>
  eventually(what, async () => (await request()).startsWith(what));

describe.skipIf(!can)("a WorkloadGroup", () => {
  test("includes a host once it is granted the service account and its app is ready", async () => {
    expect(await request()).toBe("503");
    await mesh.meshctl("host", "grant", "add", "b", "default/vm");
    await untilStatus("200");
    expect(await request()).toContain("By=spiffe://");
    expect(await request()).toContain("/ns/default/sa/client");
  });

  test("receives no requests while the probe fails", async () => {
    const onHost = (path: string) =>
      mesh.hosts.run("b", ["curl", "-s", `http://127.0.0.1:${PORT}${path}`], { uid: UID.agent });
    await onHost("/break");
    await untilStatus("503");
    await onHost("/mend");
    await untilStatus("200");
  });

  test("can use an exec probe, which runs without the agent's capabilities", async () => {
    const probing = (script: string): string =>
      GROUP.replace(
        /probe:.*/,
        `probe: { periodSeconds: 1, exec: { command: [sh, -c, "${script}"] } }`,
      );
    await mesh.apply(probing("grep -q 'CapEff:.*[^0[:space:]]' /proc/self/status"));
    const reason = "the app of default/vms is not ready: exit code 1";
    await eventually("the probe that requires capabilities fails", async () =>
      (await mesh.status("b"))?.warnings?.some(({ message: found }) => found === reason),
    );
    await untilStatus("503");
    await mesh.apply(probing("id -u | grep -qx " + UID.agent));
    await untilStatus("200");
  });

  test("gives its identity to the other programs of its hosts", async () => {
    const { vip4 } = await mesh.vipOf("web");
    const url = `http://${vip4}/as-the-group`;
    await mesh.hosts.run("b", ["curl", "-s", "-H", "host: web", url], { uid: UID.unmanaged });
    const { downstream_peer_identity: caller } = await mesh.accessOf("b", "/as-the-group");
    expect(caller).toEndWith("/ns/default/sa/vm");
  });

  test("closes a member's port when its grant is withdrawn, until the group is deleted", async () => {
    const statusAt = async (host: "b" | "c", url: string): Promise<string> => {
      const curl = ["curl", "-sm3", "-o/dev/null", "-w%{http_code}", url];
      return (await mesh.hosts.run(host, curl, { uid: UID.unmanaged })).stdout;
    };
    const url = `http://${ADDRESS.b}:${PORT}/`;
    const untilStranger = (status: string) =>
      eventually(`a stranger gets ${status}`, async () => (await statusAt("c", url)) === status);
    await untilStranger("200");
    await mesh.meshctl("host", "grant", "remove", "b", "default/vm", "--yes");
    await untilStranger("403");
    expect(await statusAt("b", url)).not.toBe("200");
    const { vip4 } = await mesh.vipOf("web");
    expect(await statusAt("b", `http://${vip4}/`)).not.toBe("200");
    await mesh.meshctl("delete", "workloadgroup", "vms", "--yes");
    await untilStranger("200");
  });
});
