// Tests the Kubernetes source against a real API server with RBAC and etcd on host c. No kubelet or
// controller runs: the test writes the EndpointSlices, and programs on c stand in for the pods.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { readFileSync } from "node:fs";
import { parseAllDocuments } from "yaml";
import { Mesh } from "#test/e2e/support/mesh.ts";
import {
  asClient,
  describeInFull,
  PLATFORMS,
  ServerFiles,
  sourceOf,
  TASK_APP,
  untilText,
} from "#test/e2e/support/platforms.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS } from "#test/support/hosts/hosts.ts";

setDefaultTimeout(240_000);
const suite = await describeInFull("Kubernetes");
const URL = `https://${ADDRESS.c}:6443`;
const ADMIN = "token-of-the-test";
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
  let apiServer: ChildProcess;

  async function request(method: string, path: string, body: object = {}): Promise<string> {
    const headers = [
      "-H",
      `authorization: Bearer ${ADMIN}`,
      "-H",
      "content-type: application/json",
    ];
    const trust = ["--cacert", `${files.directory}/apiserver.crt`];
    const command = [
      "curl",
      "-sS",
      "--fail-with-body",
      "-X",
      method,
      ...headers,
      ...trust,
      "-d",
      "@-",
      URL + path,
    ];
    const { code, stdout, stderr } = await mesh.hosts.run("c", command, {
      uid: 0,
      input: JSON.stringify(body),
    });
    if (code !== 0) throw new Error(`${method} ${path}: ${stderr} ${stdout}`);
    return stdout;
  }

  beforeAll(async () => {
    files = new ServerFiles();
    const { directory } = files;
    const kubernetes = {
      address: URL,
      namespaces: ["orders"],
      tokenFile: files.write("token", "none"),
      caFile: `${directory}/ca.pem`,
    };
    const sources = files.write("sources.yaml", { sources: [{ name: "k8s", kubernetes }] });
    const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
    const key = files.write(
      "accounts.key",
      privateKey.export({ type: "sec1", format: "pem" }).toString(),
    );
    mesh = await Mesh.up([], [], ["--sources", sources], undefined, async (hosts) => {
      hosts.spawn("c", [`${PLATFORMS}/bin/etcd`, "--data-dir", `${directory}/etcd`], {
        uid: 0,
        log: "etcd",
      });
      const options = [
        ...[
          "etcd-servers=http://127.0.0.1:2379",
          `cert-dir=${directory}`,
          `advertise-address=${ADDRESS.c}`,
        ],
        ...[
          "authorization-mode=RBAC",
          "service-cluster-ip-range=10.96.0.0/24",
          "service-account-issuer=test",
        ],
        ...[`service-account-key-file=${key}`, `service-account-signing-key-file=${key}`],
        `token-auth-file=${files.write("users.csv", `${ADMIN},admin,1,system:masters`)}`,
      ];
      const command = [`${PLATFORMS}/bin/kube-apiserver`, ...options.map((one) => `--${one}`)];
      apiServer = hosts.spawn("c", command, { uid: 0, log: "kubernetes" });
      for (const PORT of ["8081", "8082"])
        hosts.spawn("c", ["node", "-e", TASK_APP], {
          uid: UID.outside,
          log: "pods",
          env: { PORT, NAME: PORT },
        });
    });
    await untilText("Active", () => request("GET", "/api/v1/namespaces/default"), 90_000);
    await request("POST", "/api/v1/namespaces", { metadata: { name: "orders" } });
  });

  afterAll(async () => {
    await mesh?.down();
    files.remove();
  });

  test("are not read from an API server with an untrusted certificate, or with a wrong token", async () => {
    files.write(
      "ca.pem",
      JSON.parse(readFileSync(`${mesh.stateOf("server")}/local-access.json`, "utf8")).caPem,
    );
    await untilText("certificate", async () => (await sourceOf(mesh))?.problem ?? "");
    files.write("ca.pem", readFileSync(`${files.directory}/apiserver.crt`, "utf8"));
    await untilText("answered 401", () => mesh.meshctl("status"));
  });

  test("are reachable from a VM by their cluster name, with the documented RBAC rules", async () => {
    const apiPaths: Record<string, string> = {
      ServiceAccount: "/api/v1/namespaces/default/serviceaccounts",
      Secret: "/api/v1/namespaces/default/secrets",
      ClusterRole: "/apis/rbac.authorization.k8s.io/v1/clusterroles",
      RoleBinding: "/apis/rbac.authorization.k8s.io/v1/namespaces/orders/rolebindings",
    };
    for (const document of parseAllDocuments(
      readFileSync("docs/tasks/kubernetes-source.yaml", "utf8"),
    ))
      await request("POST", apiPaths[String(document.get("kind"))] ?? "", document.toJS());
    const made = await request("POST", `${apiPaths["ServiceAccount"]}/ironmesh/token`, {
      spec: {},
    });
    files.write("token", JSON.parse(made).status.token);
    await request("POST", SLICES, sliceOf(8081));
    const ports = [{ name: "web", port: 8000, targetPort: "web", appProtocol: "http" }];
    await request("POST", SERVICES, { metadata: { name: "api" }, spec: { ports } });
    await untilText("200 8081", () => asClient(mesh, API));
    expect(await sourceOf(mesh)).toMatchObject({
      state: "synced",
      services: 1,
      endpoints: 1,
      notes: [],
    });
  });

  test("follow changes of their EndpointSlices", async () => {
    await request("PUT", `${SLICES}/api-8081`, sliceOf(8081, false));
    await untilText("503", () => asClient(mesh, API));
    await request("POST", SLICES, sliceOf(8082));
    await untilText("200 8082", () => asClient(mesh, API));
    await request("DELETE", `${SLICES}/api-8082`);
    await untilText("503", () => asClient(mesh, API));
    await request("PUT", `${SLICES}/api-8081`, sliceOf(8081));
    await untilText("200 8081", () => asClient(mesh, API));
  });

  test("stay while the API server is down, also across a restart of the config server", async () => {
    apiServer.kill("SIGKILL");
    await untilText("UNREACHABLE", () => mesh.meshctl("status"));
    await mesh.kill("server");
    mesh.startServer();
    await untilText("UNREACHABLE", () => mesh.meshctl("status"));
    await mesh.apply(
      "{ apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: { name: new-version }, spec: {} }",
    );
    expect(await asClient(mesh, API)).toStartWith("200 8081");
  });
});
