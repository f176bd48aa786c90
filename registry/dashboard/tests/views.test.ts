// The data of the views of hosts, certificates, policies and `explain`, from a real server. cli/commands/tests/undo.test.ts covers the changes.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { ExplainResponse } from "#agent/api/messages/decision.ts";
import type {
  CertificatesPage,
  ExplainPage,
  HostPage,
  HostsPage,
  PoliciesPage,
  ResourcePage,
} from "#agent/api/operator/page-views.ts";
import { readResources } from "#agent/api/read-yaml.ts";
import type { ServiceView } from "#agent/api/session/edges.ts";
import { REPORT_FRESH_MS } from "#registry/dashboard/views/agent-reports.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { openViews, policy, reportOf, viewedMesh } from "#test/support/server/dashboard-mesh.ts";
import { type ReportingMesh, sample } from "#test/support/server/reporting-mesh.ts";

let mesh: ReportingMesh;
let view: Awaited<ReturnType<typeof openViews>>;
beforeAll(async () => {
  mesh = await viewedMesh();
  view = await openViews(mesh.registry, mesh.operatorToken);
});
afterAll(() => mesh.close());

const resource = async (kind: string, name: string, namespace = "default") =>
  (await view<ResourcePage>(`resource?${new URLSearchParams({ kind, namespace, name })}`)).body;

test("every view needs a session, and no response may be cached", async () => {
  const anonymous = await openViews(mesh.registry, "no token");
  const paths = mesh.registry.routes.flatMap((route) => route.split("/dashboard/views/")[1] ?? []);
  expect(paths.length).toBeGreaterThan(8);
  for (const path of paths) {
    expect([path, await anonymous(path)]).toMatchObject([
      path,
      { status: 401, caching: "no-store" },
    ]);
    const { status, caching } = await view(path);
    expect([path, status < 500 && status !== 401, caching]).toEqual([path, true, "no-store"]);
  }
});

test("hosts show their reports and traffic, and an old agent's figures are absent", async () => {
  await mesh.steady({ vm1: [sample("cart", "orders")] });
  const [vm1, vm2, vm3] = (await view<HostsPage>("hosts")).body.hosts;
  expect(vm1).toMatchObject({
    agentVersion: "1.10.0",
    workloads: ["default/cart"],
    report: { openConnections: 12 },
  });
  expect(vm1?.calls?.outbound).toBeCloseTo(10, 1);
  expect(vm2).toMatchObject({ health: "failing", problems: [expect.stringContaining("redirect")] });
  expect([vm3?.report, vm3?.noReport]).toEqual([
    undefined,
    expect.stringContaining("its agent says"),
  ]);
  const { host } = (await view<HostPage>("host?name=vm2")).body;
  expect(host.problems).toContain("the agent reports: <img src=x onerror=alert(1)>\\u202egnp");
});

test("views share each agent's cached report until it is stale", async () => {
  const connections = async () =>
    (await view<HostPage>("host?name=vm1")).body.host.report?.openConnections;
  mesh.pass(REPORT_FRESH_MS);
  await connections();
  mesh.reports.set("vm1", reportOf("vm1", { cart: 15 }, { openConnections: 99 }));
  expect(await connections()).toBe(12);
  mesh.pass(REPORT_FRESH_MS);
  expect(await connections()).toBe(99);
});

test("certificates are sorted by expiry, rated by their lifetime, and limited to each host's grant", async () => {
  const { body, text } = await view<CertificatesPage>("certificates");
  const times = body.certificates.map(({ notAfterMs }) => notAfterMs);
  expect(times).toEqual(times.toSorted((a, b) => a - b));
  const rows = body.certificates.map(
    ({ kind, host, name, state }) => `${kind} ${host ?? name.slice(0, 10)} ${state}`,
  );
  expect(rows.filter((row) => /^(workload|host|gateway)/.test(row)).sort()).toEqual([
    expect.stringMatching(/^gateway shop: auth /),
    "gateway shop: shop soon",
    ...["vm1", "vm2", "vm3"].map((host) => `host ${host} valid`),
    "workload vm1 valid",
    "workload vm2 overdue",
  ]);
  expect(rows.filter((row) => /^(root|intermediate|server) .* valid$/.test(row))).toHaveLength(3);
  expect(body.gaps[0]).toStartWith("No report from 1 of 3 hosts");
  expect(text).not.toContain("BEGIN");
});

test("a disconnected host keeps its certificate and loses its figures", async () => {
  mesh.agent("vm1").socket.terminate();
  const read = async () => (await view<HostPage>("host?name=vm1")).body;
  await eventually("vm1 is away", async () => (await read()).host.session === "disconnected");
  const { host, certificates } = await read();
  expect([host.health, host.report, host.calls]).toEqual(["failing", undefined, undefined]);
  expect(certificates.map(({ kind }) => kind)).toEqual(["host"]);
});

test("policies and routes show their effect, their author and their matches", async () => {
  for (const host of ["vm2", "vm3"]) mesh.agent(host).socket.terminate();
  const of = (
    apiVersion: string,
    kind: string,
    name: string,
    spec: object,
    namespace = "default",
  ) => ({ apiVersion, kind, metadata: { name, namespace }, spec });
  const selector = { matchLabels: { app: "cart" } };
  const tried = policy("tried", { action: "DENY", rules: [{}] }, "istio-system");
  const documents = [
    { ...tried, metadata: { ...tried.metadata, annotations: { "istio.io/dry-run": "true" } } },
    policy("target", { targetRefs: [{ kind: "Service", name: "cart" }], rules: [{}] }),
    policy("elsewhere", { selector }, "shop"),
    of("security.istio.io/v1", "PeerAuthentication", "rooted", { selector }, "istio-system"),
    of("networking.istio.io/v1", "DestinationRule", "all", { host: "*.default.mesh" }),
    of("gateway.networking.k8s.io/v1", "HTTPRoute", "cart", {
      parentRefs: [{ group: "", kind: "Service", name: "cart" }],
    }),
  ];
  expect((await mesh.request("POST", "/v1/apply?force=1&now=1", { documents })).status).toBe(200);
  const { policies } = (await view<PoliciesPage>("policies")).body;
  expect(
    Object.fromEntries(policies.map((one) => [one.name, one.isEmpty ? "nothing" : one.matches])),
  ).toEqual({
    all: "calls to *.default.mesh: 2 services",
    cart: "Service default/cart: 1 service",
    elsewhere: "nothing",
    orders: "calls to orders.default.mesh: 1 service",
    readers: "app=orders in namespace default: 1 workload",
    rooted: "nothing",
    target: "Service cart: 1 workload",
    tried: "the whole mesh: 2 workloads",
    typo: "nothing",
  });
  expect(Object.fromEntries(policies.map(({ name, effect }) => [name, effect]))).toMatchObject({
    target: "allows every call",
    tried: "dry run, not enforced: denies every call",
    typo: "allows no call; other calls need another ALLOW policy",
  });
  const titles = async (name: string) =>
    (await view<ServiceView>(`../service?host=${name}.default.mesh`)).body.policies.map(
      ({ title }) => title,
    );
  expect(await titles("cart")).toContain("default/target");
  for (const name of ["cart", "orders"])
    expect(await titles(name)).not.toContain("istio-system/rooted");
  expect(await titles("orders")).not.toContain("default/target");
  expect(new Set(policies.map(({ author }) => author?.user))).toEqual(new Set(["admin"]));
  expect((await resource("AuthorizationPolicy", "typo")).stored?.warnings.join()).toContain(
    "did you mean `app: orders`",
  );
  const { yaml = "", hasHiddenValues } =
    (await resource("AuthorizationPolicy", "tried", "istio-system")).stored ?? {};
  expect<unknown>([hasHiddenValues, readResources(yaml, "page").resources]).toEqual([
    false,
    [documents[0]],
  ]);
});

test("the explain form gives the API's result, and its command is quoted for a shell", async () => {
  const query = "from=cart&to=orders&method=POST&path=/b'$(id)&header=x-a%3D1&claim=sub%3Dal";
  const page = (await view<ExplainPage>(`explain?${query}`)).body;
  const request = {
    from: "cart",
    to: "orders",
    method: "POST",
    path: "/b'$(id)",
    headers: [
      ["x-a", "1"],
      ["request.auth.claims[sub]", '"al"'],
    ],
  };
  const { results } = (await mesh.request<ExplainResponse>("POST", "/v1/explain", request)).body;
  const expected = JSON.stringify(results.map(({ explanation }) => explanation));
  expect(expected).toContain("s3cret-api");
  expect(page.verdicts).toMatchObject(JSON.parse(expected.replace("s3cret-api", "(hidden)")));
  expect(page.command).toBe(
    "meshctl explain --from cart --to orders --method POST --path '/b'\\''$(id)' --header x-a=1 --claim sub=al",
  );
  for (const wrong of ["port=99999", "port=x", "header=a", "to=again", "isTcp=1", "tcp=0"])
    expect(await view(`explain?from=cart&to=orders&${wrong}`)).toMatchObject({
      status: 400,
      body: { error: { message: expect.stringMatching(new RegExp(`^${wrong.split("=")[0]}: `)) } },
    });
});

test("no view shows a header's value or a URL's query", async () => {
  const grpc = { initialMetadata: [{ name: "x-key", value: "s3cret-otlp" }] };
  const opentelemetry = { service: "orders.default.mesh", port: 80, grpc };
  await mesh.apply([
    {
      apiVersion: "ironmesh.dev/v1",
      kind: "MeshConfig",
      metadata: { name: "mesh", namespace: "istio-system" },
      spec: { extensionProviders: [{ name: "otel", opentelemetry }] },
    },
  ]);
  expect(JSON.stringify((await mesh.request("GET", "/v1/audit")).body)).not.toContain("s3cret");
  const pages = [
    await resource("VirtualService", "orders"),
    await resource("AuthorizationPolicy", "readers"),
    await resource("MeshConfig", "mesh", "istio-system"),
  ];
  expect(pages.map(({ stored }) => stored?.hasHiddenValues)).toEqual([true, true, true]);
  const others = [
    "explain?from=vm3&to=orders",
    "changes",
    `change?version=${pages[0]?.changes[0]?.version}`,
  ];
  const texts = await Promise.all(others.map(async (path) => (await view(path)).text));
  expect(texts[0]).toContain("x-api-key");
  expect(texts[2]).toContain("authorization: (hidden)");
  expect(JSON.stringify([pages, texts])).not.toContain("s3cret");
});
