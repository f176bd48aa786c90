// Tests the served OpenAPI document, and the input checks that it describes.
import { afterAll, expect, test } from "bun:test";
import * as z from "zod";
import { from, getting, istio, recordOf } from "#test/support/replay/records.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { rowSample, sample } from "#test/support/server/reporting-mesh.ts";
import { admitting, app, openRepository } from "#test/support/server/resource-repository.ts";

const repo = await openRepository();
const { mesh } = repo;
afterAll(() => repo.close());

interface Operation {
  readonly operationId: string;
  readonly parameters?: object;
  readonly requestBody?: object;
  readonly responses: { 200: { content: { "application/json": { schema: object } } } };
}
interface OpenApi {
  readonly paths: Record<string, Record<string, Operation>>;
  readonly components: { readonly schemas: object };
}
const { paths, components } = (await mesh.request<OpenApi>("GET", "/v1/openapi.json")).body;
const operations = Object.values(paths).flatMap((methods) => Object.values(methods));

test("the document gives a route's role, parameters, body and response", () => {
  const json = (schema: object) => ({ content: { "application/json": { schema } } });
  expect(paths["/v1/hosts/{name}/grants"]).toMatchObject({
    post: {
      operationId: "postHostsByNameGrants",
      security: [{ token: ["admin"] }],
      parameters: [
        { in: "path", name: "name" },
        { in: "query", name: "confirm" },
      ],
      requestBody: json({ required: ["change", "serviceAccounts"] }),
      responses: { 200: json({ $ref: "#/components/schemas/GrantResponse" }) },
    },
  });
  expect(paths["/v1/decisions/{id}"]).toMatchObject({
    get: { security: [{ token: ["tap"] }] },
  });
  const window = { in: "query", name: "window", schema: { maximum: 3_600 } };
  expect(paths["/v1/graph"]).toMatchObject({ get: { parameters: [window, { name: "by" }] } });
});

test("each operation has its own id", () => {
  const ids = operations.map(({ operationId }) => operationId);
  for (const id of ids) expect(id).toMatch(/^[a-z]+[A-Z][A-Za-z]+$/);
  expect(ids).toEqual([...new Set(ids)]);
});

test("times and counts are int64, rates are doubles, and no request has a fraction", () => {
  const int64 = { type: "integer", format: "int64" };
  const double = { type: "number", format: "double" };
  expect(components.schemas).toMatchObject({
    TokenView: { properties: { expiresAtMs: int64 } },
    Figures: { properties: { requests: int64, requestsPerSecond: double, p95Ms: double } },
  });
  for (const { parameters, requestBody } of operations)
    expect(JSON.stringify([parameters, requestBody])).not.toContain('"double"');
});

test("a misspelled or repeated dryRun stores nothing", async () => {
  const body = { documents: [app("hello")] };
  for (const query of ["dryRun=true", "dryrun=1"])
    expect((await mesh.request("POST", `/v1/apply?${query}`, body)).status).toBe(400);
  const reader = { name: "reader", roles: ["read"] };
  const operator = (await mesh.request<{ token: string }>("POST", "/v1/operators", reader)).body
    .token;
  for (const query of ["dry%52un=0&dryRun=1", "dryRun=1&dryRun=0"])
    await apiRequest(mesh.registry, "POST", `/v1/apply?${query}`, body, { operator });
  expect(await repo.names()).toEqual([]);
});

test("the CLI escapes a path parameter", async () => {
  const { err } = await repo.admin("resource secret delete ../operators/team?$&");
  expect(err).toContain('there is no secret "../operators/team?$&"');
});

/** Sends the request, checks the response against the document, and returns it as JSON text. */
async function checkedResponse(method: string, target: string, body?: object): Promise<string> {
  const response = await mesh.request(method.toUpperCase(), target, body);
  const text = JSON.stringify(response.body);
  expect(response.status, `${target}: ${text}`).toBe(200);
  const operation = paths[target.replace(/\?.*/, "")]?.[method] as Operation;
  const { schema } = operation.responses[200].content["application/json"];
  const source = JSON.stringify({ ...schema, $defs: components.schemas });
  const shape = z.fromJSONSchema(JSON.parse(source.replaceAll("#/components/schemas", "#/$defs")));
  expect(shape.safeParse(response.body).error?.issues, target).toBeUndefined();
  return text;
}

// Schemathesis checks all operations in the full tier, but without recorded calls and absent hosts.
test("responses conform to the document, although clocks and agents give fractions", async () => {
  await mesh.join("hello", "10.0.0.1", "hello");
  await mesh.join("shop", "10.0.0.2", "shop");
  await mesh.apply([app("hello"), app("shop")]);
  const edge = sample("shop", "hello", { requests: 601, failed: 7 });
  await mesh.steady({ shop: [edge] });
  await mesh.report("shop", [edge], 47_001, [rowSample(edge, "route", "main")]);
  const group = getting(from("shop"), "/");
  const calls = group.calls.map((call) => ({ ...call, perSecond: 0.3, idleMs: 0.5 }));
  mesh.callRecords.set("hello", { ...recordOf({ ...group, calls }), overMs: 60_000.5 });
  mesh.callRecords.set("shop", { ...recordOf(), overMs: 60_000.5 });

  const documents = [istio("security", "AuthorizationPolicy", admitting("other"))];
  expect(await checkedResponse("post", "/v1/apply?dryRun=1", { documents })).toContain("idleMs");
  const traffic = { hosts: ["shop"], windowSeconds: 35 };
  expect(await checkedResponse("post", "/v1/upgrades/traffic", traffic)).toMatch(/"calls":\d+\./);
  expect(await checkedResponse("get", "/v1/graph")).toContain("p95Ms");
  for (const name of ["status", "servers", "operators", "audit", "resources"])
    await checkedResponse("get", `/v1/${name}`);

  const settings = { labels: {}, removeAfterSeconds: 3_600, isDryRun: false };
  expect((await mesh.request("POST", "/v1/hosts/shop/settings", settings)).status).toBe(200);
  mesh.agent("shop").socket.terminate();
  while (!/"disconnectedMs":[1-9]/.test(await checkedResponse("get", "/v1/hosts")))
    await Bun.sleep(500);
});
