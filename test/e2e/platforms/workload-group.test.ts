// A host that joins with a group's service account serves what picks the group's labels, while its probe says that the app is ready.
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { canRun, eventually } from "../../support/hosts/hosts.ts";
import { Mesh } from "../support/mesh.ts";
import { UID } from "../support/ports.ts";

setDefaultTimeout(120_000);
const can = await canRun("workload groups");
const PORT = 8_950;
/** Says who called. `/break` and `/mend` change what the health page answers. */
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
  mesh = await Mesh.up([], ["--exec-probes"]);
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
  test("has a host as member from when that may hold its account, and its app is ready", async () => {
    expect(await request()).toBe("503");
    await mesh.meshctl("grant", "add", "b", "default/vm");
    await untilStatus("200");
    expect(await request()).toContain("By=spiffe://");
    expect(await request()).toContain("/ns/default/sa/client");
  });

  test("gets no calls while the probe fails", async () => {
    const onHost = (path: string) =>
      mesh.hosts.run("b", ["curl", "-s", `http://127.0.0.1:${PORT}${path}`], { uid: UID.agent });
    await onHost("/break");
    await untilStatus("503");
    await onHost("/mend");
    await untilStatus("200");
  });

  test("may ask a program, which has none of the agent's privileges", async () => {
    const probing = (script: string): string =>
      GROUP.replace(
        /probe:.*/,
        `probe: { periodSeconds: 1, exec: { command: [sh, -c, "${script}"] } }`,
      );
    await mesh.apply(probing("grep -q 'CapEff:.*[^0[:space:]]' /proc/self/status"));
    const reason = "the app of default/vms is not ready: exit code 1";
    await eventually("a program that looks for privileges", async () =>
      (await mesh.status("b"))?.warnings?.some(({ found }) => found === reason),
    );
    await untilStatus("503");
    await mesh.apply(probing("id -u | grep -qx " + UID.agent));
    await untilStatus("200");
  });

  test("is who its hosts' other programs call as", async () => {
    const { vip4 } = await mesh.vipOf("web");
    const url = `http://${vip4}/as-the-group`;
    await mesh.hosts.run("b", ["curl", "-s", "-H", "host: web", url], { uid: UID.unmanaged });
    const { downstream_peer_identity: caller } = await mesh.accessOf("b", "/as-the-group");
    expect(caller).toEndWith("/ns/default/sa/vm");
  });
});
