// Tests what operators see of a partner, and what the server predicts, through the CLI and a real
// config server. The partner's address is that server, whose root it lacks, so no poll changes anything.
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { trustDomainStatusOf } from "#agent/api/schema/document.ts";
import { createRoot } from "#agent/pki/x509.ts";
import { ANNOUNCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { RECONNECT_MAX_MS } from "#registry/push/clone-detector.ts";
import { acme, allowing, billingAt, IMPORTED, PARTNER_WEB } from "#test/support/policy/partners.ts";
import { from, getting, istio, recordOf } from "#test/support/replay/records.ts";
import { sample } from "#test/support/server/reporting-mesh.ts";
import { app, input, openRepository } from "#test/support/server/resource-repository.ts";

let repo: Awaited<ReturnType<typeof openRepository>>;
let roots: string[];
const OURS = { principals: ["cluster.local/ns/default/sa/web"] };
const THEIRS = { principals: ["acme/ns/default/sa/web"] };
const POLICY = allowing("hello", OURS, THEIRS);

const partner = (exports = ["hello.default"], imports = [billingAt("10.9.0.1", "10.9.0.2")]) =>
  acme(exports, { server: repo.mesh.registry.url, roots, imports });
const written = ({ status: _, ...document }: ResourceDocument) => document;
async function run(command: string, ...documents: readonly object[]): Promise<string> {
  const { out, err } = await repo.admin(command, input(...documents));
  return `${out}\n${err}`;
}
const dryRun = (...documents: readonly object[]) => run("apply --dry-run -f -", ...documents);

/** Stores a TrustDomain with its status, as a poll does. */
async function store(document: ResourceDocument): Promise<void> {
  await repo.mesh.registry.close();
  await repo.mesh.changeStore(1, () => [], "partner/acme", [], [document]);
  await repo.mesh.restart();
  repo.mesh.pass(RECONNECT_MAX_MS);
}
const storedPartner = async () =>
  (await repo.stored()).resources.find(({ kind }) => kind === "TrustDomain") as ResourceDocument;

beforeAll(async () => {
  repo = await openRepository();
  const request = { trustDomain: "mesh.local", nowMs: Date.now(), lifetimeMs: 86_400_000 };
  roots = [(await createRoot(request)).certificatePem];
  await store(partner());
  await repo.mesh.joinAs("hello", "10.0.0.2", { capabilities: ANNOUNCED }, "hello");
  await repo.mesh.joinAs("web", "10.0.0.3", { capabilities: ANNOUNCED }, "web");
  await repo.mesh.apply([app("hello"), app("web"), app("shop", "team"), POLICY]);
});
afterAll(() => repo.close());
beforeEach(() => {
  const outbound = from("hello", { side: "outbound", service: IMPORTED, port: 80 });
  const inbound = from("", { caller: PARTNER_WEB, isServiceNamed: true });
  repo.mesh.callRecords.set("hello", recordOf(getting(inbound, "/"), getting(outbound, "/")));
});

test("get and describe show the imported services with their endpoints", async () => {
  expect(await run("get services")).toMatch(/istio-system +billing.shop.acme.partner +2 +v1/);
  expect(await run(`get endpoints ${IMPORTED}`)).toMatch(
    /10.9.0.2:15008 +- +ready +the partner lists it, as acme\/ns\/shop\/sa\/billing/,
  );
  expect(await run("get trustdomains")).toContain("1 export, 1 import");
  expect(await run("describe trustdomain acme -n istio-system")).toMatch(/Warnings:\n +none/);
});

test("explain decides a partner's call by the exports and the policies", async () => {
  expect(await run("explain --from acme/ns/default/sa/web --to hello")).toStartWith("ALLOWED");
  expect(await run("explain --from acme/ns/shop/sa/job --to hello")).toContain("hello-partners");
  expect(await run(`explain --from ${PARTNER_WEB} --to web`)).toContain("is not exported");
  expect(await run("explain --from other.example/job --to hello")).toContain("is no partner");
});

test("explain leaves a call to an imported service to the partner", async () => {
  const output = await run(`explain --from web --to ${IMPORTED}`);
  expect(output).toMatch(/^UNKNOWN.*NAME\/ns\/default\/sa\/web.*10.9.0.1 port 15008/s);
  expect(await run(`explain --from web --to ${IMPORTED} --port 81`)).toContain("no port 81");
});

test("a PolicyTest takes a partner's client, and a mistyped partner fails even a DENY case", async () => {
  const testing = (...cases: readonly (readonly string[])[]) =>
    dryRun({
      apiVersion: "ironmesh.dev/v1",
      kind: "PolicyTest",
      metadata: { name: "partner", namespace: "default" },
      spec: { cases: cases.map(([from, to, expect]) => ({ from, to, expect })) },
    });
  expect(
    await testing(
      [PARTNER_WEB, "hello", "ALLOW"],
      ["acme/billing", "hello", "DENY"],
      ["acme/ns/default/sa/web", "web", "DENY"],
    ),
  ).not.toContain("expects");
  expect(await testing([PARTNER_WEB, "web", "ALLOW"])).toContain("is not exported");
  expect(await testing(["acne/ns/default/sa/web", "web", "DENY"])).toContain("acne is no partner");
});

test("the graph has its own nodes for a partner's clients and services", async () => {
  const end = (identity: string) => ({ workload: "unknown", namespace: "acme.partner", identity });
  const inbound = (source: object) =>
    sample("web", "hello", { reporter: "destination", ...source });
  await repo.mesh.steady({
    hello: [
      inbound({}),
      inbound({ source: end(PARTNER_WEB) }),
      inbound({ source: end("spiffe://acme/billing") }),
      sample("hello", "", {
        service: IMPORTED,
        destination: end("spiffe://acme/ns/shop/sa/billing"),
      }),
    ],
  });
  const output = await run("edges");
  const rows = output.split("\n").map((line) => line.split(/ +/, 2).join(" "));
  expect(rows).toContainValues([
    "web hello",
    "acme/ns/default/sa/web hello",
    "acme/billing hello",
    `hello ${IMPORTED}`,
  ]);
  expect(output).not.toContain("were refused");
  expect(await run("stat")).toMatch(/billing.shop.acme.partner +2 +v1 +1 /);
});

test("the end of an export, a policy or a partner predicts the broken calls", async () => {
  const refused = "refuses acme/ns/default/sa/web -> hello, GET /, 12 a second";
  expect(await dryRun(written(partner([])))).toContain(`${refused} (not exported to the partner`);
  expect(await dryRun(allowing("hello", OURS))).toContain(refused);
  expect(await run("delete authorizationpolicy hello --dry-run")).toContain(refused);
  const disconnected = await run("delete trustdomain acme -n istio-system --dry-run");
  expect(disconnected).toContain(refused);
  expect(disconnected).toContain(`fails 100 % of hello -> ${IMPORTED}`);
  expect(await dryRun(allowing("hello", { trustDomains: ["acme"] }))).not.toContain("refuses");
});

test("another partner's export is no setting that the stages must verify", async () => {
  const spec = { bundleEndpoint: { url: "https://127.0.0.1:1/" }, exports: ["hello.default"] };
  const { metadata, ...type } = written(partner());
  const output = await dryRun({ ...type, metadata: { ...metadata, name: "beta.example" }, spec });
  expect(output).toContain("beta.example");
  expect(output).not.toContain("changes settings");
});

test("policy suggest names a partner's client whole", async () => {
  expect(await run("policy suggest hello")).toContain("- acme/ns/default/sa/web");
});

test.each([
  [{ principals: ["acme/ns/shop/sa/job", "spiffe://acme/billing"] }],
  [{ trustDomains: ["acme"], namespaces: ["theirs"] }],
  [{ trustDomains: ["acme"], serviceAccounts: ["theirs/job"] }],
])("the source %j has no unknown name in an ALLOW or DENY policy", async (source) => {
  const { spec, ...policy } = allowing("hello", source);
  const metadata = { name: "more", namespace: "default" };
  for (const action of ["ALLOW", "DENY"])
    expect(
      await dryRun({ ...policy, metadata, spec: { ...(spec as object), action } }),
    ).not.toMatch(/(warning|error): (Auth|.*firewall)|error:/);
});

test.each([[{ principals: ["acne/ns/shop/sa/job"] }], [{ trustDomains: ["acne"] }]])(
  "the source %j gets a warning that names the partner",
  async (source) => {
    expect(await dryRun(allowing("web", source))).toContain(
      "names the trust domain acne, which is not this mesh's or a partner's: did you mean `acme`?",
    );
  },
);

test("a partner's client does not count as the mesh's account of the same name", async () => {
  const limited = (...more: readonly object[]) => {
    const rule = { from: [{ source: OURS }], to: [{ operation: { methods: ["GET"] } }] };
    const policy = allowing("web");
    return { ...policy, spec: { ...(policy.spec as object), rules: [rule, ...more] } };
  };
  await repo.mesh.apply([limited()]);
  expect(await dryRun(limited({ from: [{ source: OURS }] }))).toContain("a restriction");
  expect(await dryRun(limited({ from: [{ source: THEIRS }] }))).not.toContain("a restriction");
});

test("a first policy for a whole partner does not count as one for all members", async () => {
  const policyFor = (domain: string) => ({
    ...allowing("shop", { trustDomains: [domain] }),
    metadata: { name: "shop", namespace: "team" },
  });
  expect(await dryRun(policyFor("cluster.local"))).toContain("firewall");
  expect(await dryRun(policyFor("acme"))).not.toMatch(/warning|error/);
});

test("an export that no ALLOW policy or Workload has gets a warning", async () => {
  const output = await dryRun(written(partner(["hello.default", "shop.team", "gone.team"])));
  expect(output).toContain("exports shop.team, but none of its ALLOW policies names acme");
  expect(output).toContain("names the service gone.team, which no Workload declares");
  expect(output).not.toContain("exports hello.default");
});

const routing = (hosts: readonly string[], host: string, more = {}) =>
  istio("networking", "VirtualService", {
    hosts,
    http: [{ route: [{ destination: { host } }] }],
    ...more,
  });

test("rules for an imported service raise no warning, and their routes are replayed", async () => {
  const http = [{ route: [{ destination: { host: IMPORTED, subset: "v1" } }] }];
  const output = await dryRun(
    istio("networking", "VirtualService", { hosts: [IMPORTED], http, exportTo: ["."] }),
    istio("networking", "DestinationRule", {
      host: IMPORTED,
      trafficPolicy: { tls: { mode: "ISTIO_MUTUAL" } },
      subsets: [{ name: "v1", labels: { version: "v1" } }],
    }),
    istio("networking", "Sidecar", { egress: [{ hosts: ["./*", `*/${IMPORTED}`] }] }),
  );
  expect(output).toContain(`moves 100 % of ${IMPORTED} to v1`);
  expect(output).not.toMatch(/warning|error/);
  expect(await dryRun(routing(["web"], IMPORTED))).not.toMatch(/warning|error|mTLS/);
});

test("a writer routes a partner's names only for its own clients", async () => {
  const write = async (document: { metadata: object }) => {
    const own = { ...document, metadata: { name: "rule", namespace: "team" } };
    return (await repo.writer("apply --now -f -", input(own))).err;
  };
  const forbidden = [IMPORTED, "*.partner", "*.team.acme.partner", "x.team.acme.partner"].flatMap(
    (host) => [
      routing([host], "shop"),
      istio("networking", "DestinationRule", { host }),
      istio("networking", "ServiceEntry", {
        hosts: [host],
        ports: [{ number: 80, name: "http", protocol: "HTTP" }],
      }),
    ],
  );
  const parentRefs = [{ group: "", kind: "Service", name: IMPORTED }];
  const attached = {
    apiVersion: "gateway.networking.k8s.io/v1",
    kind: "HTTPRoute",
    metadata: {},
    spec: { parentRefs },
  };
  for (const document of [...forbidden, routing(["shop"], IMPORTED), attached])
    expect(await write(document)).toContain("only an admin may write this");
  expect(await write(routing([IMPORTED], IMPORTED, { exportTo: ["."] }))).not.toContain("admin");
  expect(await repo.names()).toContain("rule");
});

test("new endpoints of a partner are no drift, and neither block nor change an undo", async () => {
  const edited = written(partner(["hello.default", "web.default"]));
  await run("apply --now -f -", edited);
  const { version } = await repo.stored();
  const { status } = partner([], [billingAt("10.9.0.3")]);
  await store({ ...(await storedPartner()), status } as ResourceDocument);
  expect((await repo.admin("diff -f -", input(edited))).out).toBe("");
  expect(await dryRun(await storedPartner())).toContain("unchanged");
  await run(`resource undo ${version} --now --yes`);
  expect(await storedPartner()).toMatchObject({ spec: { exports: ["hello.default"] }, status });
});

test("no route or test blocks a disconnection, whose undo restores the followed roots", async () => {
  const cases = [{ from: PARTNER_WEB, to: "hello", expect: "ALLOW" }];
  const metadata = { name: "partner", namespace: "default" };
  const policyTest = {
    apiVersion: "ironmesh.dev/v1",
    kind: "PolicyTest",
    metadata,
    spec: { cases },
  };
  await repo.mesh.apply([routing(["web"], IMPORTED), policyTest]);
  await run("delete trustdomain acme -n istio-system --now --yes");
  const { version } = await repo.stored();
  await run(`resource undo ${version} --now --yes`);
  const status = trustDomainStatusOf(await storedPartner());
  expect(status).toEqual({ id: "0123456789ab", roots, rootsSinceMs: 0 });
});
