// Tests the Consul import: edge cases of intentions, the list of losses, input formats, and the
// comparison with a config server.

import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import fc from "fast-check";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import {
  authorizerOf,
  CALLS,
  type Call,
  importEntries,
  permissions,
  runImport,
} from "#test/support/policy/imported-mesh.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";
import { parseHcl } from "./consul/hcl.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-import-"));
afterAll(() => rmSync(directory, { recursive: true }));

const intentions = (Name: string, ...Sources: object[]) => ({
  Kind: "service-intentions",
  Name,
  Sources,
});
const [allow, deny] = ["allow", "deny"].map((Action) => (Name: string, more = {}) => ({
  Name,
  Action,
  ...more,
})) as [Source, Source];
type Source = (name: string, more?: object) => object;
const get = (path: string, headers = {}): Call => ({ method: "GET", path, headers });
const fromText = (stdin: string, ...words: string[]) =>
  meshctl(["resource", "import", "consul", "-f", "-", "--default-policy", "deny", ...words], {
    stdin,
  });
const importAuthorizer = async (entries: object[], verdict = "deny", ...words: string[]) =>
  authorizerOf((await importEntries(entries, verdict, ...words)).resources, ["db", "later"]);

/** Envoy's matching, which test/e2e/platforms/import-consul.test.ts observes on the real program. */
function matches(http: object, { method, path, headers }: Call): boolean {
  const holds = (match: object, stem: string, text: string): boolean =>
    Object.entries(match).every(([name, value]) => {
      if (name === `${stem}Exact`) return text === value;
      if (name === `${stem}Prefix`) return text.startsWith(value);
      if (name === `${stem}Suffix`) return text.endsWith(value);
      return name !== `${stem}Regex` || new RegExp(`^(?:${value})$`).test(text);
    });
  const { Methods, Header } = http as {
    Methods: string[];
    Header: { Name: string; Invert: boolean }[];
  };
  return (
    holds(http, "Path", path.split("?")[0] ?? "") &&
    (Methods.length === 0 || Methods.includes(method)) &&
    Header.every((one) => {
      const value = headers[one.Name.toLowerCase()];
      return value === undefined
        ? one.Invert && "Present" in one
        : holds(one, "", value) !== one.Invert;
    })
  );
}

test("the first matching permission wins, then the default; an approximation only denies more", async () => {
  const verdict = fc.constantFrom("allow", "deny");
  const lists = fc.boolean().chain(permissions);
  const property = fc.asyncProperty(
    lists,
    verdict,
    verdict,
    async (Permissions, otherwise, wide) => {
      const entries = [
        intentions("db", { Name: "web", Permissions }),
        intentions("*", { Name: "*", Action: wide }),
      ];
      const { resources, exitCode } = await importEntries(entries, otherwise);
      const admits = authorizerOf(resources, ["db"]);
      const wrong = CALLS.filter((call) => {
        const meant = Permissions.find(({ HTTP }) => matches(HTTP, call))?.Action ?? otherwise;
        return admits("web", "db", call) ? meant === "deny" : meant === "allow" && exitCode === 0;
      });
      expect(wrong).toEqual([]);
    },
  );
  await fc.assert(property, { numRuns: isFullTier ? 2_000 : 25 });
});

test("a permission that two earlier ones cover together gives no rule", async () => {
  const of = (Action: string, ...Methods: string[]) => ({ Action, HTTP: { Methods } });
  const Permissions = [of("deny", "POST"), of("deny", "GET"), of("allow", "GET", "POST")];
  for (const otherwise of ["allow", "deny"]) {
    const admits = await importAuthorizer(
      [intentions("db", { Name: "web", Permissions })],
      otherwise,
    );
    const results = ["GET", "POST", "PUT"].map((method) =>
      admits("web", "db", { ...get("/"), method }),
    );
    expect(results).toEqual([false, false, otherwise === "allow"]);
  }
});

test("a deny that policies cannot express denies more, and is listed as a loss", async () => {
  const denying = (HTTP: object) => [
    intentions("db", { Name: "web", Permissions: [{ Action: "deny", HTTP }] }),
  ];
  const { resources, lost, exitCode } = await importEntries(
    denying({ PathRegex: "/u/[0-9]+" }),
    "allow",
  );
  const admits = authorizerOf(resources, ["db"]);
  expect(["/u/7", "/u/x", "/v"].map((path) => admits("web", "db", get(path)))).toEqual([
    false,
    false,
    true,
  ]);
  expect(lost).toContain("refuses service-intentions/db Sources[0].Permissions[0].HTTP.PathRegex");
  expect(exitCode).toBe(1);
  expect(
    (await importEntries(denying({ PathRegex: "/u+" }), "allow", "--accept-losses")).exitCode,
  ).toBe(0);
  for (const match of [
    { Exact: "red", IgnoreCase: true },
    { Contains: "E" },
    { Exact: "red", Fold: true },
  ]) {
    const other = await importAuthorizer(denying({ Header: [{ Name: "x", ...match }] }), "allow");
    expect(other("web", "db", get("/", { x: "RED" }))).toBe(false);
  }
});

test.each([
  { Peer: "eu" },
  { Partition: "eu" },
  { Namespace: "eu" },
  { SamenessGroup: "eu" },
  { Until: 1 },
])("an allow with %j grants the local service nothing", async (more) =>
  expect((await importAuthorizer([intentions("db", allow("web", more))]))("web", "db")).toBe(false),
);

test("a deny for a sameness group, or for all namespaces, applies to local services", async () => {
  const group = await importAuthorizer(
    [intentions("db", deny("web", { SamenessGroup: "all" }))],
    "allow",
  );
  expect([group("web", "db"), group("api", "db")]).toEqual([false, true]);
  const all = { ...intentions("*", deny("*", { Namespace: "*" })), Namespace: "*" };
  const wide = await importAuthorizer([all, intentions("*", allow("api"))], "allow");
  expect([wide("web", "later"), wide("api", "later")]).toEqual([false, true]);
});

test("L7 permissions on a TCP service deny, and plaintext passes only in permissive mode", async () => {
  const Permissions = [{ Action: "allow", HTTP: { PathPrefix: "/" } }];
  const defaults = { Kind: "service-defaults", Name: "db", Protocol: "tcp" };
  const entries = [intentions("db", { Name: "web", Permissions })];
  const strict = await importAuthorizer([defaults, ...entries], "allow");
  expect([strict("web", "db", get("/")), strict("api", "db"), strict(undefined, "db")]).toEqual([
    false,
    true,
    false,
  ]);
  const permissive = await importEntries([{ ...defaults, MutualTLSMode: "permissive" }]);
  expect(permissive.lost).toContain("opens service-defaults/db MutualTLSMode");
  const lax = authorizerOf(permissive.resources, ["db"]);
  expect([lax(undefined, "db"), lax("web", "db")]).toEqual([true, false]);
});

test("an Envoy extension that may deny requests makes its service fail closed", async () => {
  const EnvoyExtensions = [{ Name: "builtin/ext-authz" }];
  const admits = await importAuthorizer(
    [{ Kind: "service-defaults", Name: "db", EnvoyExtensions }],
    "allow",
  );
  expect([admits("web", "db"), admits("web", "later")]).toEqual([false, true]);
});

test("where Consul's precedence and its sidecars disagree, the stricter verdict applies", async () => {
  const entries = [intentions("db", allow("*")), intentions("*", deny("web"))];
  const { resources, lost } = await importEntries(entries, "allow");
  const admits = authorizerOf(resources, ["db"]);
  expect([admits("web", "db"), admits("api", "db")]).toEqual([false, true]);
  expect(lost).toContain("refuses service-intentions/* Sources[0]");
  expect((await importAuthorizer(entries, "deny"))("web", "db")).toBe(true);
  const reverse = await importEntries([intentions("db", deny("*")), intentions("*", allow("web"))]);
  expect(authorizerOf(reverse.resources, ["db"])("web", "db")).toBe(false);
  expect(reverse.lost).toContain("refuses service-intentions/* Sources[0]");
});

test("--scope services leaves unknown services alone", async () => {
  const admits = await importAuthorizer(
    [intentions("db", allow("web"))],
    "deny",
    "--scope",
    "services",
  );
  expect([admits("web", "db"), admits("api", "db"), admits(undefined, "later")]).toEqual([
    true,
    false,
    true,
  ]);
});

test("names become DNS labels, and a collision stops the import", async () => {
  const entries = [intentions("db", allow("Billing_API"), deny("billing-api"))];
  expect(
    (await importAuthorizer([intentions("db", allow("Billing_API"))]))("billing-api", "db"),
  ).toBe(true);
  expect((await fromText(JSON.stringify(entries))).err).toContain("would both be billing-api");
  const admits = await importAuthorizer(entries, "deny", "--rename", "Billing_API=old-billing");
  expect([admits("old-billing", "db"), admits("billing-api", "db")]).toEqual([true, false]);
});

const MANY = [
  {
    Kind: "mesh",
    TransparentProxy: { MeshDestinationsOnly: true },
    Peering: { PeerThroughMeshGateways: true },
  },
  {
    Kind: "proxy-defaults",
    Name: "global",
    Config: { envoy_statsd_url: "udp://x" },
    MeshGateway: {},
  },
  {
    Kind: "service-defaults",
    Name: "web",
    Meta: { owner: "a" },
    ModifyIndex: 7,
    Protocl: "http",
    UpstreamConfig: { Overrides: [{ Name: "db", Limits: { MaxConnections: 9, MaxBytes: 1 } }] },
  },
  {
    Kind: "service-resolver",
    Name: "db",
    ConnectTimeout: 1_500_000_000,
    Subsets: { v1: { Filter: "Service.Meta.v != 1" } },
    Failover: { "*": { Datacenters: ["dc2"] } },
    LoadBalancer: {
      Policy: "maglev",
      HashPolicies: [{ Field: "header", FieldValue: "x-id" }, { SourceIP: true }],
    },
  },
  {
    Kind: "terminating-gateway",
    Name: "out",
    Services: [{ Name: "bank", CAFile: "/ca.pem", SNI: "bank.test" }],
  },
  { Kind: "inline-certificate", Name: "site", Certificate: "CERTIFICATE", PrivateKey: "SECRET" },
  { Kind: "exported-services", Name: "default", Services: [{ Name: "db" }] },
  { Kind: "service-firewall", Name: "db" },
];

test("every field is translated or listed by its path, and no value is shown", async () => {
  const { lost, resources, out, err } = await importEntries(MANY, "allow");
  expect(lost.filter((one) => !/^todo (Workloads|defaults|upstreams)/.test(one))).toEqual([
    "opens mesh/mesh TransparentProxy.MeshDestinationsOnly",
    "opens service-firewall/db",
    "refuses exported-services/default",
    "refuses service-resolver/db Subsets.v1.Filter",
    "differs mesh/mesh Peering",
    "differs proxy-defaults/global Config.envoy_statsd_url",
    "differs service-defaults/web Protocl",
    "differs service-defaults/web UpstreamConfig.Overrides[0].Limits.MaxBytes",
    "differs service-resolver/db Failover",
    "differs service-resolver/db LoadBalancer.HashPolicies[1]",
    "differs terminating-gateway/out",
    "todo inline-certificate/site",
    "todo mesh/mesh",
    "todo terminating-gateway/out Services[0].CAFile",
    "unused service-defaults/web Meta",
  ]);
  expect(out + err).not.toContain("SECRET");
  const ruleOf = (name: string) =>
    resources.find(({ kind, metadata }) => kind === "DestinationRule" && metadata.name === name)
      ?.spec;
  expect(ruleOf("consul-db.from.web")).toEqual({
    host: "db.default.mesh",
    workloadSelector: { matchLabels: { app: "web" } },
    trafficPolicy: {
      loadBalancer: { consistentHash: { httpHeaderName: "x-id" } },
      connectionPool: { tcp: { connectTimeout: "1500ms", maxConnections: 9 } },
    },
    subsets: [{ name: "v1", labels: { "consul-subset": "v1" } }],
  });
  const tls = { mode: "SIMPLE", caCertificates: "/ca.pem", sni: "bank.test" };
  expect(ruleOf("consul-bank")).toMatchObject({ trafficPolicy: { tls } });
});

test("the YAML is valid, is the same in any order of the entries, and no name breaks out of a comment", async () => {
  const entries = [...MANY, { Kind: "odd\n---\nkind: X\u001b[2J", Name: "x" }];
  const { out, err } = await fromText(JSON.stringify(entries));
  expect((await fromText(JSON.stringify(entries.toReversed()))).out).toBe(out);
  expect(out + err).not.toContain("\u001b");
  const validated = await meshctl(["resource", "validate", "-f", "-"], { stdin: out });
  expect([validated.exitCode, validated.err]).toEqual([0, ""]);
});

test("a directory may hold HCL, JSON, an agent's bootstrap entries and old intentions", async () => {
  const files = {
    "a.hcl":
      'kind = "service-intentions"\nname = "db"\nsources = [{ name = "web"\n action = "allow" },]',
    "b/c.json": '[{"SourceName": "api", "DestinationName": "db", "Action": "allow", "ID": "1"}]',
    "d.hcl":
      'config_entries { bootstrap { kind = "service-resolver" name = "db" subsets "v1" { filter = <<EOF\nService.Meta.v == 1\nEOF\n } } }',
  };
  mkdirSync(join(directory, "in/b"), { recursive: true });
  for (const [name, text] of Object.entries(files))
    writeFileSync(join(directory, "in", name), text);
  const { resources, out } = await runImport(
    ["-f", join(directory, "in"), "--default-policy", "deny"],
    {},
  );
  const admits = authorizerOf(resources, ["db"]);
  expect(["web", "api", "cron"].map((source) => admits(source, "db"))).toEqual([true, true, false]);
  expect(out).toContain('"v": "1"');
});

const loop = (Name: string, Service: string) => ({
  Kind: "service-resolver",
  Name,
  Redirect: { Service },
});
test.each([
  ['Kind = "mesh"\nKey = SECRET', "stdin:2: cannot parse HCL"],
  ['{"PrivateKey": SECRET}', "stdin is not valid JSON"],
  ["apiVersion: consul.hashicorp.com/v1alpha1", "Kubernetes resources are not read"],
  ['service { name = "web" }', "Kind is missing"],
  [
    [intentions("db", { Name: "web", Action: "permit" })],
    "Sources[0].Action must be one of allow, deny",
  ],
  [[intentions("db", deny("web", { action: "allow" }))], "Sources[0].action is given twice"],
  [[intentions("db", allow("web"), deny("web"))], "contradicts"],
  [[intentions("db", allow("web-*"))], "has `*` inside a name"],
  ['{"Sources": [{"Name": "}"}],\n"Sources": []}', "stdin:2: a key is given twice"],
  [[intentions("db"), intentions("db")], "is also in stdin"],
  [[loop("a", "b"), loop("b", "a")], "Redirect forms a cycle"],
])("bad input %j is reported, and nothing is written", async (input, message) => {
  const { exitCode, out, err } = await fromText(
    typeof input === "string" ? input : JSON.stringify(input),
  );
  expect([exitCode, out]).toEqual([1, ""]);
  expect(err).toContain(message);
  expect(err).not.toContain("SECRET");
});

test("an import from files requires --default-policy", async () => {
  const { exitCode, err } = await meshctl(["resource", "import", "consul", "-f", "-"]);
  expect([exitCode, err.includes("--default-policy")]).toEqual([2, true]);
});

test("the HCL parser returns a result for any text", () => {
  const token = fc.constantFrom(...'{}[]=,"\\#\n a1'.split(""), "<<E\n", "E\n", "/*", "*/");
  fc.assert(fc.property(fc.array(token), (tokens) => "ok" in parseHcl(tokens.join(""))));
  expect(parseHcl(`a = ${"[".repeat(100_000)}`).ok).toBe(false);
});

if (isFullTier)
  test("the config server accepts the import, and --server finds stale policies and mismatched Workloads", async () => {
    const mesh = await ReportingMesh.start();
    try {
      const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
      const { url, caSha256, operatorTokenFile } = mesh.registry;
      await meshctl(
        ["auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile],
        {
          env,
        },
      );
      await mesh.declare("vm", "db", "wiki");
      const first = await fromText(JSON.stringify([...MANY, intentions("old", allow("web"))]));
      // The terminating gateway becomes a DestinationRule with TLS instead of mTLS, and most of the
      // services have no Workload yet.
      const apply = ["apply", "-f", "-", "--confirm", "weaker-security,no-effect"];
      const applied = await meshctl(apply, { env, stdin: first.out });
      expect([applied.exitCode, applied.out], applied.err).toEqual([
        0,
        expect.stringContaining("consul-old"),
      ]);
      const services = [{ name: "web", ports: [{ port: 80 }] }];
      const spec = { hosts: ["vm"], serviceAccount: "db", process: { user: "web" }, services };
      const door = { hosts: ["vm"], serviceAccount: "door", process: { agent: true } };
      await mesh.apply([
        { apiVersion: "ironmesh.dev/v1", kind: "Workload", metadata: { name: "door" }, spec: door },
        { apiVersion: "ironmesh.dev/v1", kind: "Workload", metadata: { name: "web" }, spec },
      ]);
      const stdin = JSON.stringify([...MANY, intentions("cache", allow("web"))]);
      const words = ["-f", "-", "--default-policy", "deny"];
      const alone = await runImport(words, { env, stdin });
      const { lost } = await runImport([...words, "--server"], { env, stdin });
      expect(lost.filter((one) => !alone.lost.includes(one))).toEqual([
        "opens AuthorizationPolicy default/consul-old",
        "opens Workload default/web spec.serviceAccount",
        "opens service/cache",
        "refuses Workload default/door spec.process",
        "refuses Workload default/wiki spec.services[0]",
      ]);
    } finally {
      await mesh.close();
    }
  });
