// Builds the OpenAPI 3.1 document of the operator API. The inputs come from the routes' validators.
// The responses come from the handlers' types, which `npm run generate` writes as JSON Schema.

import { OpenApiGeneratorV31, type RouteConfig } from "@asteasolutions/zod-to-openapi";
import type { RouterRoute } from "hono/types";
import * as z from "zod";
import { assert } from "#agent/base/assert.ts";
import generated from "./response-schemas.json" with { type: "json" };
import { roleOfRoute } from "./route-roles.ts";
import { INPUT_SCHEMAS } from "./validation.ts";

const RESPONSES: Readonly<Record<string, object>> = generated.responses;

/** The handlers of these routes require more than route-roles.ts does. */
const STRICTER_ROLES: Readonly<Record<string, string>> = {
  "GET /v1/decisions/:id": "tap",
  "POST /v1/ca/rotation": "root on the config server",
};

const json = (schema: object) => ({ content: { "application/json": { schema } } });
const error = (description: string) => ({
  description,
  ...json({ $ref: "#/components/schemas/ApiError" }),
});

/** `operator` are the routes that need a token, and `open` those that need none. */
export function buildOpenApi(
  version: string,
  operator: readonly RouterRoute[],
  open: readonly RouterRoute[],
): object {
  const routes = [...describeRoutes(operator, true), ...describeRoutes(open, false)];
  const generator = new OpenApiGeneratorV31(routes.map((route) => ({ type: "route", route })));
  return withNumberFormats({
    ...generator.generateDocument({
      openapi: "3.1.0",
      info: { title: "Ironmesh operator API", version },
    }),
    components: {
      schemas: generated.schemas,
      securitySchemes: { token: { type: "http", scheme: "bearer" } },
    },
  });
}

/** Without a format, code generators choose 32 bits, which cannot hold a time in milliseconds. */
function withNumberFormats(document: object): object {
  return JSON.parse(JSON.stringify(document), (_, value) => {
    const types = [value?.type].flat();
    if (types.includes("integer")) return { ...value, format: "int64" };
    return types.includes("number") ? { ...value, format: "double" } : value;
  });
}

/** `GET /v1/hosts/:name/drain` is `getHostsByNameDrain`, so an id changes only with its route. */
const operationIdOf = (method: string, path: string): string =>
  method.toLowerCase() +
  path
    .replace("/v1", "")
    .replaceAll(":", "by-")
    .replace(/\W(\w)/g, (_, initial: string) => initial.toUpperCase());

function describeRoutes(routes: readonly RouterRoute[], needsToken: boolean): RouteConfig[] {
  // Hono lists a route once for each of its middleware.
  const steps = routes.filter(({ method }) => method !== "ALL");
  return [...Map.groupBy(steps, ({ method, path }) => `${method} ${path}`)].map(([route, own]) => {
    const [method = "", path = ""] = route.split(" ");
    const inputs = Object.assign({}, ...own.map(({ handler }) => INPUT_SCHEMAS.get(handler)));
    const params = [...path.matchAll(/:(\w+)/g)].map(([, name]) => [name, z.string().min(1)]);
    const response = RESPONSES[route];
    assert(response !== undefined, `${route} has no response schema: run \`npm run generate\``);
    return {
      method: method.toLowerCase() as RouteConfig["method"],
      path: path.replace(/:(\w+)/g, "{$1}"),
      operationId: operationIdOf(method, path),
      tags: path.split("/").slice(2, 3),
      security: needsToken ? [{ token: [STRICTER_ROLES[route] ?? roleOfRoute(route)] }] : [],
      request: {
        params: z.object(Object.fromEntries(params)),
        query: inputs.query,
        body: inputs.json && { required: true, ...json(inputs.json) },
      },
      responses: {
        200: { description: "Success.", ...json(response) },
        "4XX": error("The request was rejected or denied."),
        502: error("The OpenID provider failed."),
        503: error("The server cannot serve the request now."),
      },
    };
  });
}
