// Tests predictions, warnings and `policy suggest` through the CLI and a real config server.
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { NOTHING_CHECKED } from "#cli/output/prediction-text.ts";
import { from, getting, istio, RECORDING_HELLO, recordOf } from "#test/support/replay/records.ts";
import { admitting, app, input, openRepository } from "#test/support/server/resource-repository.ts";

let repo: Awaited<ReturnType<typeof openRepository>>;
const policy = (spec: object) => istio("security", "AuthorizationPolicy", spec);
const denying = (path: string) =>
  policy({ action: "DENY", rules: [{ to: [{ operation: { paths: [path] } }] }] });
const routes = (...http: object[]) =>
  istio("networking", "VirtualService", { hosts: ["hello"], http });
const to = (subset?: string, weight = 100, host = "hello") => ({
  destination: { host, subset },
  weight,
});
const subsets = [
  { name: "v2", labels: { app: "hello" } },
  { name: "empty", labels: { app: "none" } },
];
const dryRun = async (...documents: object[]) =>
  (await repo.admin("apply --dry-run -f -", input(...documents))).err;
const atHello = (...groups: Parameters<typeof recordOf>) =>
  repo.mesh.callRecords.set("hello", recordOf(...groups));

beforeAll(async () => {
  repo = await openRepository();
  await repo.mesh.joinAs("hello", "10.0.0.2", RECORDING_HELLO, "hello");
  await repo.mesh.joinAs("shop", "10.0.0.3", RECORDING_HELLO, "shop");
});
afterAll(() => repo.close());
beforeEach(async () => {
  await repo.reset();
  await repo.mesh.apply([
    app("hello"),
    app("shop"),
    istio("networking", "DestinationRule", { host: "hello", subsets }),
  ]);
  atHello(getting(from("shop"), "/BSD"));
  const outbound = from("shop", { side: "outbound", workload: "default/shop", port: 80 });
  repo.mesh.callRecords.set("shop", recordOf(getting(outbound, "/BSD")));
});

test("a mistyped account is named, with the calls that it refuses", async () => {
  const typo = policy(admitting("shpo"));
  const { err } = await repo.admin("diff -f -", input(typo));
  expect(err).toContain(
    "refuses shop -> hello, GET /BSD, 12 a second (not allowed by default/hello)",
  );
  expect(err).toContain("did you mean `default/shop`?");
  expect(await dryRun(policy(admitting("shop")))).toStartWith("no recorded call changes");
  await repo.mesh.apply([typo]);
  const { version } = await repo.stored();
  expect((await repo.admin(`resource undo ${version} --dry-run`)).err).toContain(
    "admits shop -> hello",
  );
  expect((await repo.admin("delete workload hello --dry-run")).err).toContain(
    "fails 100 % of shop -> hello",
  );
});

test("a rare client is refused with the time of its last call, until its Workload is deleted", async () => {
  const { connection, calls } = getting(from("job"), "/report");
  const rare = calls.map((call) => ({ ...call, count: 2, perSecond: 0, idleMs: 30 * 86_400_000 }));
  atHello({ connection, calls: rare });
  await repo.mesh.apply([app("job")]);
  const onlyShop = policy(admitting("shop"));
  expect(await dryRun(onlyShop)).toContain(
    "refuses job -> hello, GET /report, 2 in all, the last 30 days ago",
  );
  await repo.admin("delete workload job --yes");
  expect(await dryRun(onlyShop)).not.toContain("refuses");
  atHello({ connection: { ...connection, caller: "spiffe://other.test/ns/a/sa/b" }, calls: rare });
  expect(await dryRun(onlyShop)).not.toContain("refuses"); // its trust domain is no partner
});

test.each([
  [
    "moves 10 % of hello to v2, from shop, GET /BSD, 1.2 a second",
    { route: [to(undefined, 90), to("v2", 10)] },
  ],
  ["subset empty of hello.default.mesh has no endpoints", { route: [to("empty")] }],
  ["no route matches", { match: [{ uri: { prefix: "/api" } }], route: [to()] }],
  ["did you mean `v2`?", { route: [to("v3")] }],
  ["did you mean `hello.default.mesh`?", { route: [to(undefined, 100, "helo")] }],
])("the dry run of a route prints: %s", async (text, route) => {
  expect(await dryRun(routes(route))).toContain(text);
});

test("STRICT refuses plaintext, unless an agent sent it because of DISABLE", async () => {
  const mode = (mode: string) => istio("security", "PeerAuthentication", { mtls: { mode } });
  const plaintext = (source: string) => from("", { caller: undefined, source });
  atHello(getting(plaintext("192.0.2.1"), "/outside"), getting(plaintext("10.0.0.3"), "/agent"));
  await repo.mesh.apply([mode("DISABLE")]);
  const text = await dryRun(mode("STRICT"));
  expect(text).toContain("refuses plaintext clients -> hello, GET /outside, 12");
  expect(text).toContain("cannot predict plaintext clients -> hello, GET /agent, 12");
});

test("REGISTRY_ONLY refuses calls to external destinations", async () => {
  const external = from("shop", {
    side: "outbound",
    workload: "default/shop",
    port: 443,
    service: undefined,
    destination: "192.0.2.1",
  });
  repo.mesh.callRecords.set("shop", recordOf(getting(external, "/")));
  const sidecar = istio("networking", "Sidecar", {
    outboundTrafficPolicy: { mode: "REGISTRY_ONLY" },
  });
  expect(await dryRun(sidecar)).toContain("refuses shop -> external:443");
});

test("without the tap role, no response depends on the recorded paths", async () => {
  const probe = async () => [
    await repo.writer("apply --dry-run -o json -f -", input(denying("/B*"))),
    await repo.writer("apply --dry-run -o json -f -", input(policy(admitting("shpo")))),
    await repo.writer("policy suggest"),
  ];
  const first = await probe();
  expect(first[0]?.err).toContain("cannot predict shop -> hello, GET, 12 a second");
  expect(first[1]?.err).toContain("refuses shop -> hello, GET, 12 a second");
  atHello(getting(from("shop"), "/other/{id}"));
  expect(await probe()).toEqual(first);
});

test("malformed and full records are named, and a host cannot report another's workload", async () => {
  atHello(getting(from("*"), "/"));
  repo.mesh.callRecords.set("shop", { ...recordOf(getting(from("shop"), "/BSD")), dropped: 1 });
  expect((await dryRun(denying("/BSD"))).split("\n")).toEqual([
    "not replayed: no call record arrived from hello",
    "not replayed: the call record lacks some calls or their paths on shop",
    NOTHING_CHECKED,
  ]);
});

test("a suggestion omits denied calls, lists unused rules, and refuses no recorded call", async () => {
  const { selector, rules } = admitting("shop");
  await repo.mesh.apply([policy({ selector, rules: [...rules, ...admitting("hello").rules] })]);
  atHello(getting(from("shop"), "/BSD", "/orders/{id}"), getting(from("visitor"), "/admin"));
  const { out } = await repo.admin("policy suggest hello");
  expect(out.match(/Unused.*/g)).toEqual([
    "Unused: AuthorizationPolicy default/hello, spec.rules[1] (ALLOW)",
  ]);
  expect(out).toContain("/orders/{*}");
  expect(out).not.toMatch(/visitor|admin/);
  await repo.admin("apply -f -", { stdin: out });
  expect((await repo.admin("delete authorizationpolicy hello --dry-run")).err).toStartWith(
    "no recorded call changes",
  );
});

const operation = (operation: object) => ({ to: [{ operation }] });

test.each([
  ["the client's address", { from: [{ source: { ipBlocks: ["10.0.0.9"] } }] }],
  ["the host", operation({ hosts: ["hello"] })],
  ["an id in the path", operation({ notPaths: ["/users/admin"] })],
  ["the header x-debug", { when: [{ key: "request.headers[x-debug]", notValues: ["1"] }] }],
])("a suggestion does not lift a restriction on %s", async (attribute, rule) => {
  await repo.mesh.apply([policy({ rules: [rule] })]);
  atHello(getting(from("shop"), "/users/{id}"));
  const { out, err } = await repo.admin("policy suggest hello");
  expect(out).not.toContain("hello-recorded");
  expect(err).toContain(`depend on ${attribute} are left out`);
});

test("a client cannot gain every path by calling many, or by `OPTIONS *`", async () => {
  await repo.mesh.apply([policy({ rules: [operation({ notPaths: ["/admin*"] })] })]);
  const paths = Array.from({ length: 70 }, (_, i) => `/p${i}/{id}`);
  atHello(getting(from("shop"), ...paths, "*"));
  const { policies } = JSON.parse((await repo.admin("policy suggest hello -o json")).out);
  expect(policies[0].spec.rules[0].to[0].operation.paths).toHaveLength(70);
});

test("only --no-prediction skips the replay", async () => {
  const apply = (flags: string) => repo.admin(`apply -f - ${flags}`, input(denying("/BSD")));
  expect(await apply("--no-prediction --dry-run")).toMatchObject({
    exitCode: 0,
    err: NOTHING_CHECKED,
  });
  expect((await apply("--no-prediction")).err).toContain("add --confirm unpredicted");
  expect((await apply("--now --yes")).err).toContain("refuses shop");
  expect(await apply("--no-prediction --yes")).toMatchObject({ exitCode: 0, err: "" });
});

test("a suggestion protects later versions of an app, or warns that it does not", async () => {
  const suggestWith = async (name: string, version: string) => {
    const metadata = { name, labels: { app: "hello", version } };
    await repo.mesh.apply([{ ...app(name), metadata }]);
    const { out, err } = await repo.admin("policy suggest hello -o json");
    return [JSON.parse(out).policies[0].spec.selector.matchLabels, err.includes("a new version")];
  };
  expect(await suggestWith("hello", "v1")).toEqual([{ app: "hello" }, false]);
  expect(await suggestWith("shop", "v2")).toEqual([{ app: "hello", version: "v1" }, true]);
});

test("policy suggest takes the name of a service", async () => {
  const hello = app("hello");
  const services = [...hello.spec.services, ...app("greeter").spec.services];
  await repo.mesh.apply([{ ...hello, spec: { ...hello.spec, services } }]);
  atHello(getting(from("shop"), "/BSD"));
  for (const name of ["greeter", "greeter.default", "greeter.default.mesh"])
    expect((await repo.admin(`policy suggest ${name}`)).out).toContain("/BSD");
  expect((await repo.admin("policy suggest greeter -n other")).exitCode).toBe(1);
});
