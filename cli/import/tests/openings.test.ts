// Tests inputs for which an import could allow requests that Consul denies, or drop a setting
// silently.
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { authorizerOf, importEntries, runImport } from "#test/support/policy/imported-mesh.ts";

const toDb = (...Sources: object[]) => ({ Kind: "service-intentions", Name: "db", Sources });
const permitting = (Action: string, HTTP: object) => [
  toDb({ Name: "web", Permissions: [{ Action, HTTP }] }),
];
const get = (path: string, headers = {}) => ({ method: "GET", path, headers });
const DOOR = {
  Kind: "ingress-gateway",
  Name: "door",
  Listeners: [{ Port: 81, Services: [{ Name: "api" }] }],
};

test("the targets of routes and gateways get the default verdict under --scope services", async () => {
  const alias = { Kind: "service-resolver", Name: "alias", Redirect: { Service: "db" } };
  const { resources } = await importEntries([alias, DOOR], "deny", "--scope", "services");
  const admits = authorizerOf(resources, ["db", "api", "wiki"]);
  expect(["db", "api", "wiki"].map((to) => admits("web", to))).toEqual([false, false, true]);
});

test.each([
  [
    "allow",
    { Header: [{ Name: "X-Forwarded-Client-Cert", Suffix: "/svc/ops" }] },
    get("/", { "x-forwarded-client-cert": "/svc/ops" }),
  ],
  ["deny", { Header: [{ Name: "x-forwarded-proto", Present: true }] }, get("/")],
  ["deny", { PathPrefix: "/home/%7Eroot" }, get("/home/~root")],
  ["deny", { PathExact: "/caf%c3%a9" }, get("/caf%C3%A9")],
  ["deny", { PathPrefix: "/a/../admin" }, get("/admin")],
])(
  "the %s of %j is not bypassed where Envoy and Ironmesh see the request differently",
  async (action, http, call) => {
    const { resources, exitCode } = await importEntries(
      permitting(action, http),
      action === "deny" ? "allow" : "deny",
    );
    expect([authorizerOf(resources, ["db"])("web", "db", call), exitCode]).toEqual([false, 1]);
  },
);

test.each([{ PathRegex: ".*" }, { PathPrefix: "/.well-known/a%20b" }])(
  "%j translates exactly",
  async (http) => {
    const { resources, exitCode } = await importEntries(permitting("allow", http));
    expect([
      authorizerOf(resources, ["db"])("web", "db", get("/.well-known/a%20b")),
      exitCode,
    ]).toEqual([true, 0]);
  },
);

test("Consul protections that the import cannot preserve are listed", async () => {
  const guarded = {
    ...toDb({ Name: "web", Action: "allow" }),
    JWT: { Providers: [{ Name: "okta" }] },
  };
  const RequestNormalization = { PathWithEscapedSlashesAction: "REJECT_REQUEST" };
  const entries = [
    guarded,
    DOOR,
    { ...toDb({ Name: "*", Action: "deny" }), Name: "door" },
    { Kind: "mesh", HTTP: { Incoming: { RequestNormalization } } },
    { Kind: "proxy-defaults", Config: { protocol: "http" } },
  ];
  const { lost, err } = await importEntries(entries, "allow");
  expect(lost).toContain("opens service-intentions/db JWT");
  expect(lost).toContain("unused service-intentions/door");
  expect(lost).toContain(
    "opens mesh/mesh HTTP.Incoming.RequestNormalization.PathWithEscapedSlashesAction",
  );
  expect(err).toContain("admits plaintext, unlike its sidecar");
  expect((await importEntries([guarded])).lost).not.toContain("opens service-intentions/db JWT");
});

test("skipped files, an agent's default deny and its misspelt entries are listed", async () => {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-import-"));
  const agent = 'acl { default_policy = "deny" }\nconfig_entries { boostrap { kind = "mesh" } }';
  try {
    for (const name of ["agent.hcl", "deny.hcl.j2", "README.md"])
      writeFileSync(join(directory, name), agent);
    const { lost } = await runImport(["-f", directory, "--default-policy", "allow"], {});
    expect(lost.filter((one) => !one.startsWith("todo"))).toEqual([
      `opens ${join(directory, "deny.hcl.j2")}`,
      "opens agent",
      "differs agent config_entries[0].boostrap",
    ]);
  } finally {
    rmSync(directory, { recursive: true });
  }
});
