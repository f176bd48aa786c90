// Tests the served OpenAPI document, and the input checks that it describes.
import { afterAll, expect, test } from "bun:test";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { app, openRepository } from "#test/support/server/resource-repository.ts";

const repo = await openRepository();
const { mesh } = repo;
afterAll(() => repo.close());

test("the document gives a route's role, parameters, body and response", async () => {
  const { body } = await mesh.request<{ paths: Record<string, object> }>("GET", "/v1/openapi.json");
  const json = (schema: object) => ({ content: { "application/json": { schema } } });
  expect(body.paths["/v1/hosts/{name}/grants"]).toMatchObject({
    post: {
      security: [{ token: ["admin"] }],
      parameters: [{ in: "path", name: "name" }],
      requestBody: json({ required: ["change", "serviceAccounts"] }),
      responses: { 200: json({ $ref: "#/components/schemas/GrantResponse" }) },
    },
  });
  expect(body.paths["/v1/decisions/{id}"]).toMatchObject({
    get: { security: [{ token: ["tap"] }] },
  });
  const window = { in: "query", name: "window", schema: { maximum: 3_600 } };
  expect(body.paths["/v1/graph"]).toMatchObject({ get: { parameters: [window, { name: "by" }] } });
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
