// Tests the Kubernetes source against a real API server with RBAC and etcd on host c. No kubelet or
// controller runs: the test writes the EndpointSlices, and programs on c stand in for the pods.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import {
  asClient,
  describeOnPlatforms,
  ServerFiles,
  sourceOf,
  TASK_APP,
  untilText,
} from "#test/e2e/support/platforms.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS } from "#test/support/hosts/hosts.ts";
import { ApiServer } from "#test/support/istio/api-server.ts";
import { onHost } from "#test/support/istio/machine.ts";

setDefaultTimeout(240_000);
const suite = await describeOnPlatforms("Kubernetes");
const URL = `https://${ADDRESS.c}:6443`;
const CONNECT = [
  "cluster",
  "connect",
  "k8s",
  "--namespace",
  "orders",
  "--no-istio",
  `--cidr=${ADDRESS.c}/32`,
];
const SLICES = "/apis/discovery.k8s.io/v1/namespaces/orders/endpointslices";
const SERVICES = "/api/v1/namespaces/orders/services";
const API = "http://api.orders.svc.cluster.local:8000/";

const sliceOf = (port: number, ready = true) => ({
  metadata: { name: `api-${port}`, labels: { "kubernetes.io/service-name": "api" } },
  addressType: "IPv4",
  ports: [{ name: "web", port }],
  endpoints: [{ addresses: [ADDRESS.c], conditions: { ready } }],
});

suite("Kubernetes services", () => {
  let files: ServerFiles;
  let mesh: Mesh;
  let apiServer: ApiServer;

  beforeAll(async () => {
    files = new ServerFiles();
    mesh = await Mesh.up({
      prepare: async (hosts) => {
        apiServer = await ApiServer.up(onHost(hosts, "c"), 6443);
        for (const PORT of ["8081", "8082"])
          hosts.spawn("c", ["node", "-e", TASK_APP], {
            uid: UID.outside,
            log: "pods",
            env: { PORT, NAME: PORT },
          });
      },
    });
    await apiServer.createNamespace("orders");
  });

  afterAll(async () => {
    await mesh?.down();
    files.remove();
  });

  function connect(token: string, caFile = apiServer.caFile) {
    const tokenFile = `${files.directory}/token`;
    writeFileSync(tokenFile, token, { mode: 0o600 });
    return mesh.operate(
      ...CONNECT,
      "--api-server",
      URL,
      "--ca-file",
      caFile,
      "--token-file",
      tokenFile,
    );
  }

  test("are not read from an API server with an untrusted certificate, or with a wrong token", async () => {
    const { caPem } = JSON.parse(
      readFileSync(`${mesh.stateOf("server")}/local-access.json`, "utf8"),
    );
    expect((await connect("none", files.write("ca.pem", caPem))).stderr).toContain("certificate");
    expect((await connect("none")).stderr).toContain("answered 401");
  });

  test("are reachable from a VM by their cluster name, with the printed RBAC rules", async () => {
    await apiServer.apply(await mesh.meshctl(...CONNECT, "--print-rbac"));
    const token = await apiServer.createToken("ironmesh-system", "ironmesh-k8s");
    expect(await connect(token)).toMatchObject({ code: 0 });
    await apiServer.request("POST", SLICES, sliceOf(8081));
    const ports = [{ name: "web", port: 8000, targetPort: "web", appProtocol: "http" }];
    await apiServer.request("POST", SERVICES, { metadata: { name: "api" }, spec: { ports } });
    await untilText("200 8081", () => asClient(mesh, API));
    expect(await sourceOf(mesh)).toMatchObject({
      state: "synced",
      services: 1,
      endpoints: 1,
      notes: [],
    });
  });

  test("follow changes of their EndpointSlices", async () => {
    await apiServer.request("PUT", `${SLICES}/api-8081`, sliceOf(8081, false));
    await untilText("503", () => asClient(mesh, API));
    await apiServer.request("POST", SLICES, sliceOf(8082));
    await untilText("200 8082", () => asClient(mesh, API));
    await apiServer.request("DELETE", `${SLICES}/api-8082`);
    await untilText("503", () => asClient(mesh, API));
    await apiServer.request("PUT", `${SLICES}/api-8081`, sliceOf(8081));
    await untilText("200 8081", () => asClient(mesh, API));
  });

  test("get no endpoint outside the CIDRs, and the status names it", async () => {
    const endpoints = [{ addresses: ["203.0.113.7"] }];
    await apiServer.request("POST", SLICES, { ...sliceOf(443), endpoints });
    await untilText("left out, such as 203.0.113.7", async () => {
      const { stdout, stderr } = await mesh.operate("status");
      return stdout + stderr;
    });
    expect(await sourceOf(mesh)).toMatchObject({ state: "synced", endpoints: 1 });
  });

  test("stay while the API server is down, also across a restart of the config server", async () => {
    await apiServer.kill();
    await untilText("UNREACHABLE", () => mesh.meshctl("status"));
    await mesh.kill("server");
    mesh.startServer();
    await untilText("UNREACHABLE", () => mesh.meshctl("status"));
    await mesh.apply(
      "{ apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: { name: new-version }, spec: {} }",
    );
    expect(await asClient(mesh, API)).toStartWith("200 8081");
  });

  test("lose the addresses of a removed CIDR while the API server is down", async () => {
    const file = files.write(
      "cluster.yaml",
      `{ apiVersion: ironmesh.dev/v1, kind: KubernetesCluster, metadata: { name: k8s, namespace: istio-system },
        spec: { discovery: { namespaces: [orders], cidrs: [10.244.0.0/16] } } }`,
    );
    await mesh.meshctl("apply", "-f", file, "--now", "--confirm", "broken-calls");
    await untilText("503", () => asClient(mesh, API));
    expect(await sourceOf(mesh)).toMatchObject({ services: 1, endpoints: 0 });
  });
});
