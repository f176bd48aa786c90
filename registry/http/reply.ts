// The successful response of the operator API.
import type { Context, TypedResponse } from "hono";

/**
 * Like `c.json(body)`, but the CLI and the OpenAPI document see `Body` itself. Hono's copy of the
 * type loses its name, and is not assignable to it under exactOptionalPropertyTypes.
 */
export const reply = <Body extends object>(c: Context, body: Body) =>
  c.json(body as object) as Response as Response & TypedResponse<Body, 200, "json">;
