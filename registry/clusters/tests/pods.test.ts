// Tests that the operators' tools know pods, through the CLI and a real config server.
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import { RECONNECT_MAX_MS } from "#registry/push/clone-detector.ts";
import { from, getting, istio, recordOf } from "#test/support/replay/records.ts";
import { sample, TRUST_DOMAIN } from "#test/support/server/reporting-mesh.ts";
import { app, input, openRepository } from "#test/support/server/resource-repository.ts";

let repo: Awaited<ReturnType<typeof openRepository>>;
const pod = (account: string, namespace = "store") =>
  `spiffe://${TRUST_DOMAIN}/ns/${namespace}/sa/${account}`;
const trusting = (...trustedNamespaces: string[]) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "KubernetesCluster",
  metadata: { name: "prod", namespace: "istio-system" },
  spec: { trustedNamespaces },
});
const allowing = (...serviceAccounts: string[]) =>
  istio("security", "AuthorizationPolicy", {
    rules: [{ from: [{ source: { serviceAccounts } }] }],
  });
const apply = (document: object, options = "--dry-run") =>
  repo.admin(`apply ${options} -f -`, input(document));
const explain = async (client: string, to: string) =>
  (await repo.admin(`explain --from ${client} --to ${to}`)).out;

beforeAll(async () => {
  repo = await openRepository();
  const peer = { namespace: "store", serviceAccount: "cart", transport: "hbone" } as const;
  const endpoints = [{ address: "10.9.0.1", port: 80, labels: {}, weight: 1, istio: peer }];
  const cart = {
    source: "pods",
    namespace: "store",
    name: "cart",
    protocol: "HTTP" as const,
    endpoints,
  };
  await repo.mesh.registry.close();
  await repo.mesh.changeStore(1, () => [], "test", [
    cart,
    {
      ...cart,
      name: "plain",
      endpoints: [{ address: "10.9.0.2", port: 80, labels: {}, weight: 1 }],
    },
  ]);
  await repo.mesh.restart();
  repo.mesh.pass(RECONNECT_MAX_MS);
  await repo.mesh.join("hello", "10.0.0.2", "hello", "granted/db");
});
afterAll(() => repo.close());
beforeEach(async () => {
  repo.mesh.callRecords.clear();
  await repo.reset();
  await repo.mesh.apply([app("hello"), trusting("store"), allowing("store/job")]);
});

test("a namespace of both VMs and pods needs a confirmation, in either order", async () => {
  const workload = { ...app("shop"), metadata: { name: "shop", namespace: "store" } };
  for (const document of [trusting("default"), trusting("granted"), workload])
    expect((await apply(document, "--now")).err).toMatch(
      /impersonation by pods.*nothing was changed/s,
    );
  expect((await apply(trusting("store", "other"), "--now")).exitCode).toBe(0);
  expect((await apply(trusting("ironmesh-system"), "--yes")).exitCode).toBe(1);
});

test("lint accepts the accounts of a trusted namespace, and of no other", async () => {
  expect((await apply(allowing("store/batch"))).err).not.toContain("store/batch");
  expect((await apply(allowing("other/batch"))).err).toContain("other/batch");
  expect((await apply(trusting())).err).toContain("names the service account store/job");
});

test("explain evaluates a call from a pod, and names an untrusted namespace", async () => {
  expect(await explain("store/job", "hello")).toStartWith("ALLOWED");
  expect(await explain("cart", "hello")).toMatch(/^DENIED.*sa\/cart/s);
  await repo.mesh.apply([trusting("other")]);
  expect(await explain(pod("job"), "hello")).toMatch(/^DENIED.*trusts the namespace store/s);
});

test("explain leaves a call to a pod to the cluster, unless the handshake fails", async () => {
  expect(await explain("hello", "cart")).toMatch(/^UNKNOWN.*ns\/default\/sa\/hello/s);
  await repo.mesh.apply([trusting()]);
  expect(await explain("hello", "cart")).toMatch(/^DENIED.*trusts the namespace store/s);
});

test.each([
  ["store/job", "ALLOW", 0],
  ["store/cart", "ALLOW", 1],
  ["other/job", "DENY", 1],
])("a PolicyTest from %s that expects %s exits with %d", async (client, verdict, exitCode) => {
  const spec = { cases: [{ from: client, to: "hello", expect: verdict }] };
  const document = { ...app("hello"), kind: "PolicyTest", spec };
  expect(await apply(document)).toMatchObject({ exitCode });
});

test("the recorded calls of pods appear in suggestions and predictions", async () => {
  const toCart = from("hello", { side: "outbound", service: "cart.store.mesh", port: 80 });
  const record = recordOf(
    getting(from("", { caller: pod("job") }), "/in"),
    getting(toCart, "/out"),
  );
  repo.mesh.callRecords.set("hello", record);
  expect((await repo.admin("policy suggest")).out).toMatch(/store\/(sa\/)?job/);
  const { err } = await apply(trusting());
  expect(err).toMatch(/refuses .*job.* -> hello, GET \/in.*trusts the namespace store/);
  expect(err).toMatch(/refuses hello -> .*cart.*GET \/out/);
  expect((await apply(trusting("store", "other"))).err).not.toContain("refuses");
});

test("the graph has the pods of trusted namespaces, under verified names", async () => {
  const end = (identity: string) => ({ workload: "forged", namespace: "forged", identity });
  const inbound = [pod("job"), pod("cart"), pod("job", "other")].map((identity) =>
    sample(UNKNOWN, "hello", { reporter: "destination", source: end(identity) }),
  );
  const outbound = sample("hello", UNKNOWN, {
    service: "cart.store.mesh",
    destination: end(pod("cart")),
  });
  await repo.mesh.steady({ hello: [...inbound, outbound] });
  const edges = async (by: string) => {
    const { body } = await repo.mesh.request<{ edges: { id: string }[] }>(
      "GET",
      `/v1/graph?by=${by}`,
    );
    return body.edges.map(({ id }) => id).sort();
  };
  expect(await edges("service")).toEqual([
    `identity/${pod("job")}>service/hello.default.mesh>http`,
    "service/cart.store.mesh>service/hello.default.mesh>http",
    "service/hello.default.mesh>service/cart.store.mesh>http",
  ]);
  expect(await edges("workload")).toContain(`workload/default/hello>identity/${pod("cart")}>http`);
});

test("edges suggests a command that explains a pod's denial, which has no id", async () => {
  const denied = sample("hello", UNKNOWN, {
    service: "cart.store.mesh",
    destination: { workload: UNKNOWN, namespace: "store", identity: pod("cart") },
    failedResponses: [{ status: 403, flags: "-", count: 600 }],
  });
  await repo.mesh.steady({ hello: [denied] });
  const { err } = await repo.admin("edges");
  const [, command = ""] = /why refused: `meshctl (explain .*?)`/.exec(err) ?? [];
  expect((await repo.admin(command)).out).toContain("the cluster's policies decide at the pod");
});

test("get services omits a deleted service, although the graph still has its traffic", async () => {
  await repo.mesh.apply([app("removed")]);
  await repo.mesh.steady({ hello: [sample("hello", "removed")] });
  expect((await repo.admin("get services")).out).toContain("removed");
  await repo.admin("delete workload removed --now --yes");
  expect((await repo.admin("edges")).out).toContain("removed");
  expect((await repo.admin("get services")).out).not.toContain("removed");
});

test("explain advises adding a plain pod to Istio", async () => {
  expect((await repo.admin("explain --from hello --to plain.store")).err).toContain("ambient mode");
});

test("a call to a pod that has left its service still counts, without the pod's name", async () => {
  const destination = { workload: UNKNOWN, namespace: "store", identity: pod("departed") };
  await repo.mesh.steady({
    hello: [sample("hello", UNKNOWN, { service: "plain.store.mesh", destination })],
  });
  const graph = JSON.stringify((await repo.mesh.request("GET", "/v1/graph?by=service")).body);
  expect(graph).toContain(">service/plain.store.mesh>");
  expect(graph).not.toContain("departed");
});

test("all calls to a service without endpoints fail, also those that sent no HTTP", async () => {
  const call = { side: "outbound", service: "plain.store.mesh", port: 80 } as const;
  const groups = (["http", "tcp"] as const).map((protocol) =>
    getting(from("hello", { ...call, protocol }), "/"),
  );
  repo.mesh.callRecords.set("hello", recordOf(...groups));
  const spec = { host: "*.local", trafficPolicy: { tls: { mode: "ISTIO_MUTUAL" } } };
  expect((await apply(istio("networking", "DestinationRule", spec))).err).toContain("fails 100 %");
});

test("no response has a cluster's token", async () => {
  const credentials = { address: "https://127.0.0.1:1", token: "secret-token" };
  await repo.mesh.request("PUT", "/v1/clusters/prod/credentials", credentials);
  for (const command of ["cluster list", "cluster check prod", "auth audit"]) {
    const { out } = await repo.admin(`${command} -o json`);
    expect(out).toContain(credentials.address);
    expect(out).not.toContain(credentials.token);
  }
  expect((await repo.admin("cluster disconnect prod --yes")).err).toContain("revoke the token");
});
