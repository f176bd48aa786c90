// Tests PolicyTests offline, and on the write paths of a real server.
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { policy } from "#test/support/server/dashboard-mesh.ts";
import { admitting, app, input, openRepository } from "#test/support/server/resource-repository.ts";

let repo: Awaited<ReturnType<typeof openRepository>>;
beforeAll(async () => {
  repo = await openRepository();
});
afterAll(() => repo.close());
const ending = (exitCode: number, text: string) => ({
  exitCode,
  err: expect.stringContaining(text),
});
const readers = policy("readers", admitting("shop"));
const resource = (kind: string, name: string, namespace: string, spec: object) => ({
  apiVersion: "ironmesh.dev/v1",
  kind,
  metadata: { name, namespace },
  spec,
});
const testOf = (namespace: string, ...cases: object[]) =>
  resource("PolicyTest", "access", namespace, { cases });
const SHOP = { from: "shop", to: "hello", expect: "ALLOW" };
const VISITOR = { from: "visitor", to: "hello", expect: "DENY" };
const APPS = [app("shop"), app("hello"), app("visitor")];
const access = testOf("default", SHOP, VISITOR);
const typo = policy("readers", admitting("shpo"));
const offline = (...documents: object[]) =>
  repo.admin("policy test -f -", input(...APPS, ...documents));
const BLOCKED = ending(1, "a PolicyTest fails");

beforeEach(async () => {
  await repo.reset();
  await repo.mesh.apply(APPS);
  for (const one of [readers, access])
    expect(await repo.admin("apply -f - --applyset mesh", input(one))).toMatchObject({
      exitCode: 0,
    });
});

test("the documented example passes offline, and files without a test fail", async () => {
  const files = ["workloads", "authorize-reviews", "policy-test"].map(
    (one) => `-f docs/examples/${one}.yaml`,
  );
  expect(await repo.admin(`policy test ${files.join(" ")}`)).toMatchObject({
    exitCode: 0,
    out: "4 of 4 cases passed",
  });
  expect(await offline(typo, access)).toMatchObject(
    ending(1, "expects ALLOW from shop to hello, but it is denied"),
  );
  expect(await offline(readers)).toMatchObject(ending(1, "no PolicyTest"));
});

test.each([
  [{ from: "visitro" }, "did you mean visitor?"],
  [{ from: "defualt/visitor" }, "namespace defualt declares no"],
  [{ to: "helo" }, "did you mean hello?"],
  [{ port: 81 }, "has no port 81"],
  [{ method: "GTE" }, "method"],
  [{ path: "admin" }, "400 target_invalid"],
])("a DENY case with the typo %j fails", async (wrong, text) => {
  const broken = testOf("default", { ...VISITOR, ...wrong });
  expect(await offline(readers, broken)).toMatchObject(ending(1, text));
  expect(await repo.admin("apply -f -", input(broken))).toMatchObject(ending(1, text));
});

test("a case covers every workload behind a service", async () => {
  const versions = Array.from({ length: 20 }, (_, i) => ({
    ...app(`v${i + 10}`, "default", i === 19 ? "other" : "hello"),
    spec: app("hello").spec,
  }));
  expect(await offline(readers, access, ...versions)).toMatchObject(
    ending(1, "allowed at workload v29"),
  );
});

test("cases evaluate STRICT mode, headers, addresses and CUSTOM policies", async () => {
  const strict = {
    ...policy("strict", { mtls: { mode: "STRICT" } }, "istio-system"),
    kind: "PeerAuthentication",
  };
  const plain = testOf("default", SHOP, { ...VISITOR, from: "plaintext" });
  expect([(await offline(plain)).exitCode, (await offline(plain, strict)).exitCode]).toEqual([
    1, 0,
  ]);
  const when = [
    { key: "request.headers[x-role]", values: ["a"] },
    { key: "source.ip", values: ["10.0.0.0/8"] },
  ];
  const office = policy("office", { rules: [{ when }] });
  const [headers, address] = [{ "X-Role": "a" }, "10.0.0.1"];
  expect(
    (
      await offline(
        office,
        testOf("default", { ...SHOP, headers, address }, { ...VISITOR, address }),
      )
    ).exitCode,
  ).toBe(0);
  expect(await offline(office, testOf("default", VISITOR))).toMatchObject(
    ending(1, "an `address`"),
  );
  const custom = policy("custom", { action: "CUSTOM", provider: { name: "opa" }, rules: [{}] });
  expect((await offline(readers, access, custom)).exitCode).toBe(1);
  for (const service of [
    "opa",
    "auth/opa",
    "opa.auth.svc.cluster.local",
    "opa.example.com",
    "opa.auth",
  ]) {
    const extensionProviders = [{ name: "opa", envoyExtAuthzHttp: { service, port: 9191 } }];
    const config = resource("MeshConfig", "mesh", "istio-system", { extensionProviders });
    expect(await offline(readers, access, custom, config)).toMatchObject(
      ending(1, "the ext_authz provider opa decides"),
    );
    const assumed = testOf("default", { ...SHOP, assume: ["EXT_AUTHZ"] }, VISITOR);
    expect(await offline(readers, assumed, custom, config)).toMatchObject({ exitCode: 0 });
  }
});

test("an ALLOW case behind a login fails, unless it assumes the login", async () => {
  const login = resource("OIDCAuthentication", "sso", "default", {
    selector: { matchLabels: { app: "hello" } },
    issuer: "https://id.example",
    clientId: "shop",
    credentialName: "sso",
    to: [{ operation: { paths: ["/admin*"] } }],
  });
  const run = (more: object) =>
    offline(readers, login, testOf("default", { ...SHOP, ...more }, VISITOR));
  expect(await run({})).toMatchObject({ exitCode: 0 });
  for (const more of [{}, { assume: ["EXT_AUTHZ"] }])
    expect(await run({ path: "/admin", ...more })).toMatchObject(
      ending(1, "default/sso requires a login"),
    );
  expect(await run({ path: "/admin", assume: ["LOGIN"] })).toMatchObject({ exitCode: 0 });
});

test("an ALLOW case fails where a JWT rule requires its token", async () => {
  const tokens = {
    ...resource("RequestAuthentication", "users", "default", {
      jwtRules: [{ issuer: "https://id.example", presence: "REQUIRED" }],
    }),
    apiVersion: "security.istio.io/v1",
  };
  const run = (more: object) => offline(readers, tokens, testOf("default", { ...SHOP, ...more }));
  expect(await run({})).toMatchObject(ending(1, "default/users requires a token"));
  expect(await run({ expect: "DENY" })).toMatchObject({ exitCode: 0 });
  const headers = { origin: "https://a.example", "access-control-request-method": "PUT" };
  expect(await run({ method: "OPTIONS", headers })).toMatchObject({ exitCode: 0 });
});

test("a stored test blocks apply, a staged apply, delete, prune and undo, even with --yes", async () => {
  const { version } = await repo.stored();
  expect(await repo.admin("diff -f -", input(typo))).toMatchObject({ ...BLOCKED, exitCode: 2 });
  for (const [command, document] of [
    ["apply -f -", typo],
    ["apply -f - --now", typo],
    ["apply -f -", policy("all", { action: "DENY", rules: [{}] }, "istio-system")],
    ["delete -f -", readers],
    ["delete -f -", app("visitor")],
    ["apply -f - --applyset mesh --prune", access],
    [`resource undo ${version - 1}`, {}],
  ] as const)
    expect(await repo.admin(`${command} --yes`, input(document))).toMatchObject(BLOCKED);
  const { body } = await repo.mesh.request("POST", "/v1/apply", { documents: [typo] });
  expect(body).toMatchObject({ error: { code: "tests_failed" } });
  const path = "/v1/resources/security.istio.io%2Fv1/AuthorizationPolicy/default/readers";
  expect((await repo.mesh.request("DELETE", path)).status).toBe(409);
  expect((await repo.stored()).version).toBe(version);
});

test("a refusal that suggests --force also lists the tests that it would override", async () => {
  await repo.mesh.joinAs("hello", "10.0.0.7", { capabilities: [] }, "hello");
  const { err } = await repo.admin("apply -f -", input(typo));
  await repo.mesh.request("DELETE", "/v1/hosts/hello?confirm=broken-calls");
  expect(err).toContain("--force");
  expect(err).toContain("expects ALLOW");
});

test("an admin can force a change, and the failing case then only warns", async () => {
  const warned = ending(0, "expects ALLOW");
  expect(await repo.admin("apply -f - --force", input(typo))).toMatchObject(warned);
  expect(await repo.admin("apply -f -", input(app("other")))).toMatchObject(warned);
  expect(await repo.admin("delete ap readers --yes")).toMatchObject(BLOCKED);
});

test("a stored test blocks neither a revocation nor a host's removal", async () => {
  await repo.mesh.join("hello", "10.0.0.1", "hello");
  const revoke = { change: "remove", serviceAccounts: ["default/hello"] };
  expect(
    (await repo.mesh.request("POST", "/v1/hosts/hello/grants?confirm=broken-calls", revoke)).status,
  ).toBe(200);
  expect((await repo.mesh.request("DELETE", "/v1/hosts/hello?confirm=broken-calls")).status).toBe(
    200,
  );
  expect(await repo.admin("apply -f -", input(typo))).toMatchObject(BLOCKED);
});

test("a writer's test neither targets nor blocks another namespace", async () => {
  await repo.mesh.apply([app("web", "team"), app("client")]);
  const write = (to: string) =>
    repo.writer("apply -f -", input(testOf("team", { ...SHOP, from: "default/client", to })));
  for (const to of ["hello", "hello.default.mesh"])
    expect(await write(to)).toMatchObject(ending(1, "namespace team declares no service"));
  expect(await write("web")).toMatchObject({ exitCode: 0 });
  expect(await repo.writer("apply -f -", input(policy("none", {}, "team")))).toMatchObject(BLOCKED);
  expect(await repo.admin("delete workload client")).toMatchObject(
    ending(0, "PolicyTest team/access"),
  );
});

test("tests that exceed their namespace's budget fail", async () => {
  const rules = Array.from(
    { length: 500 },
    (_, i) => admitting(`${i}`.padEnd(120, "s")).rules,
  ).flat();
  const many = testOf("default", ...Array.from({ length: 256 }, () => VISITOR));
  const documents = [policy("readers", { rules }), many];
  const { body } = await repo.mesh.request("POST", "/v1/apply", { documents });
  expect(JSON.stringify(body)).toContain("too expensive to run");
});

test("cases cover a gateway's listeners, and the tasks of a TaskWorkload", async () => {
  const door = resource("Workload", "door", "default", {
    hosts: ["a"],
    serviceAccount: "door",
    process: { agent: true },
  });
  const listeners = [{ name: "http", port: 8081, protocol: "HTTP" }];
  const group = "gateway.networking.k8s.io";
  const gateway = {
    ...resource("Gateway", "door", "team", { gatewayClassName: "ironmesh", listeners }),
    apiVersion: `${group}/v1`,
  };
  const closed = policy(
    "closed",
    { targetRefs: [{ kind: "Gateway", group, name: "door" }] },
    "team",
  );
  const services = [{ name: "jobs", ports: [{ port: 80 }] }];
  const jobs = resource("TaskWorkload", "jobs", "default", {
    source: "nomad",
    nomad: { namespace: "a", job: "b" },
    serviceAccount: "jobs",
    services,
  });
  const atPort = (port: number) => [
    door,
    gateway,
    closed,
    jobs,
    testOf("default", { ...VISITOR, from: "jobs", to: "door", port }, { ...SHOP, to: "jobs" }),
  ];
  expect(await offline(...atPort(8082))).toMatchObject(ending(1, "one of its listeners"));
  await repo.mesh.apply(atPort(8081));
  const { exitCode, err } = await repo.writer("delete ap closed -n team --yes");
  expect(exitCode).toBe(0);
  expect(err).toMatch(/allowed at workload door.*default\/door becomes open/s);
});
