// Runs Schemathesis against a real config server with hosts, traffic, resources and a provider:
// `bun fuzz-api.ts DIRECTORY_OF_SCHEMATHESIS [ITS OPTIONS]`. Run it in an empty network namespace,
// because some routes make the server connect to a URL of the request.

import { readFileSync, writeFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { join } from "node:path";
import { rootOf } from "#agent/io/trust-anchor.ts";
import { from, getting, recordOf } from "#test/support/replay/records.ts";
import { startLoginIssuer } from "#test/support/security/login-issuer.ts";
import { rowSample, sample } from "./reporting-mesh.ts";
import { admitting, app, openRepository } from "./resource-repository.ts";

if (Object.keys(networkInterfaces()).join() !== "lo")
  throw new Error("run this in a network namespace that has only loopback");
const [installation = "", ...options] = process.argv.slice(2);
const repo = await openRepository();
const { mesh } = repo;
const issuer = await startLoginIssuer([mesh.registry.url], {}, true);

async function send<T = Record<string, string>>(
  method: string,
  path: string,
  body?: object,
): Promise<T> {
  const response = await mesh.request<T>(method, path, body);
  if (response.status !== 200) throw new Error(`${path}: ${JSON.stringify(response.body)}`);
  return response.body;
}

const resource = (apiVersion: string, kind: string, spec: object) => ({
  apiVersion,
  kind,
  metadata: { name: "hello" },
  spec,
});
const allowing = (account: string) =>
  resource("security.istio.io/v1", "AuthorizationPolicy", admitting(account));
for (const [index, name] of ["hello", "shop", "spare"].entries())
  await mesh.join(name, `10.0.0.${index + 1}`, name);
await mesh.apply([
  ...["hello", "shop", "unused"].map((name) => app(name)),
  allowing("shop"),
  resource("ironmesh.dev/v1", "Rollout", { from: { host: "hello" }, to: { host: "shop" } }),
]);
const edge = sample("shop", "hello", { failed: 60 });
await mesh.steady({ shop: [edge] });
await mesh.report("shop", [edge], 60_000, [rowSample(edge, "route", "main")]);
mesh.callRecords.set("hello", recordOf(getting(from("shop"), "/")));
const limit = resource("ironmesh.dev/v1", "RateLimit", { limits: [{ name: "all", requests: 9 }] });
const staging = "/v1/apply?stageMs=600000&confirm=unpredicted";
const { staged } = await send<{ staged: { id: string } }>("POST", staging, {
  documents: [limit],
});
// These agents reply to no query, so each one would wait for its timeout.
for (const name of ["hello", "shop", "spare"]) mesh.agent(name).socket.terminate();
const provider = issuer.settings;
await send("PUT", "/v1/oidc", provider);
const pipeline = {
  issuer: provider.issuer,
  caPem: provider.caPem,
  audience: "mesh",
  claims: { sub: ["a"] },
  roles: ["read"],
  sessionSeconds: 60,
};
await send("PUT", "/v1/pipelines/spare", pipeline);
await send("POST", "/v1/operators", { name: "spare", roles: ["admin"] });
await send("POST", "/v1/hosts/spare/grants", { change: "set", serviceAccounts: [] });
const secret = { authorities: mesh.registry.trustBundle.map(rootOf).join("") };
await send("PUT", "/v1/secrets/spare", secret);
const token = { host: "web-*", serviceAccounts: [], group: { name: "web", hostsMax: 3 } };
await send("POST", "/v1/tokens", token);
const rule = {
  method: "tpm",
  claims: { key: ["0"] },
  names: "metal-*",
  serviceAccounts: [],
  group: { name: "metal", hostsMax: 3 },
};
await send("PUT", "/v1/join-rules/spare", rule);
const { tokens } = await send<{ tokens: { id: string }[] }>("GET", "/v1/tokens");
const tap = { kind: "tap", target: "hello", nonce: "a", rate: 1, tail: 0 };
const { ticket } = await send("POST", "/v1/taps", tap);
const { version } = await send("POST", "/v1/apply?now=1", { documents: [app("undone")] });

/** Requests that succeed. Random ones would seldom name something that exists. */
const EXAMPLES: Record<string, Record<string, unknown>> = {
  "post /v1/apply": { dryRun: "1", body: { documents: [allowing("other")] } },
  "post /v1/stages/{id}": { id: staged.id, body: { action: "abort" } },
  "post /v1/validate": { body: { documents: [{ kind: "Unknown" }] } },
  "post /v1/changes/{id}/undo": { id: `${version}` },
  "delete /v1/resources/{apiVersion}/{kind}/{namespace}/{name}": {
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    namespace: "default",
    name: "unused",
  },
  "post /v1/explain": { body: { from: "plaintext", to: "hello" } },
  "post /v1/taps": { body: tap },
  "post /v1/taps/calls": { body: { ticket } },
  "post /v1/tokens": { body: token },
  "delete /v1/tokens/{id}": { id: tokens[0]?.id },
  "put /v1/join-rules/{name}": { name: "metal", body: rule },
  "delete /v1/join-rules/{name}": { name: "spare" },
  "post /v1/hosts/{name}/grants": {
    name: "shop",
    body: { change: "add", serviceAccounts: ["a/b"] },
  },
  "post /v1/hosts/{name}/settings": { name: "shop", body: { labels: { a: "b" }, isDryRun: false } },
  "post /v1/hosts/{name}/drain": { name: "shop", body: { isForced: true } },
  "post /v1/hosts/{name}/undrain": { name: "shop", body: { isForced: true } },
  "delete /v1/hosts/{name}": { name: "spare" },
  "post /v1/operators": { body: { name: "ann", roles: ["read"] } },
  "post /v1/operators/{name}/extend": { name: "team", body: {} },
  "put /v1/operators/{name}/roles": { name: "team", body: { roles: ["tap:team"] } },
  "delete /v1/operators/{name}": { name: "spare" },
  "put /v1/pipelines/{name}": { name: "shop", body: pipeline },
  "delete /v1/pipelines/{name}": { name: "spare" },
  "put /v1/oidc": { body: provider },
  "put /v1/oidc/bindings": { body: { subject: "group:a", roles: ["read"] } },
  "post /v1/oidc/start": { body: { isPasted: true } },
  "put /v1/secrets/{name}": { name: "shop", body: secret },
  "post /v1/secrets/{name}/order": {
    name: "web",
    body: { hosts: ["a.example.com"], agreesToTerms: true },
  },
  "delete /v1/secrets/{name}": { name: "spare" },
  "post /v1/rollouts/{namespace}/{name}": {
    namespace: "default",
    name: "hello",
    body: { action: "pause" },
  },
};

interface Operation {
  parameters?: { name: string; example?: unknown }[];
  requestBody?: { content: Record<string, { example?: unknown }> };
}
const document = await send<{ paths: Record<string, Record<string, Operation>> }>(
  "GET",
  "/v1/openapi.json",
);
for (const [route, example] of Object.entries(EXAMPLES)) {
  const [method = "", path = ""] = route.split(" ");
  const operation = document.paths[path]?.[method];
  if (operation === undefined) throw new Error(`the document lacks ${route}`);
  for (const parameter of operation.parameters ?? []) parameter.example = example[parameter.name];
  for (const media of Object.values(operation.requestBody?.content ?? {}))
    media.example = example["body"];
}
repo.write("openapi.json", document);
writeFileSync(
  join(repo.root, "schemathesis.toml"),
  '[checks.not_a_server_error]\nexpected-statuses = ["2xx", "4xx", "502", "503"]\n',
);

const CHECKS =
  "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance";
const statusFile = join(repo.root, "statuses");
const command = `python3 -m schemathesis.cli run openapi.json --url ${mesh.registry.url} --tls-verify false --checks ${CHECKS}`;
const exitCode = await Bun.spawn(
  [...command.split(" "), "-H", `Authorization: Bearer ${mesh.operatorToken}`, ...options],
  {
    cwd: repo.root,
    stdout: "inherit",
    env: {
      PATH: process.env["PATH"],
      PYTHONPATH: `${installation}:${import.meta.dir}`,
      PYTHONPYCACHEPREFIX: join(installation, "bytecode"),
      SCHEMATHESIS_HOOKS: "schemathesis_hooks",
      STATUS_FILE: statusFile,
    },
  },
).exited;

// A run that has lost its token or its role would pass without testing anything.
await send("GET", "/v1/oidc/sessions");
const statuses = new Set(readFileSync(statusFile, "utf8").trim().split("\n"));
const operations = new Set([...statuses].map((line) => line.slice(4)));
const failing = [...operations].filter((name) => !statuses.has(`200 ${name}`));
process.stdout.write(
  `${operations.size - failing.length} operations returned 200, but not: ${failing.join(", ")}\n`,
);
await repo.close();
process.exit(exitCode);
