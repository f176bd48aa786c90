// Error responses in one common JSON shape.
import type { Context, TypedResponse } from "hono";
import type { ClientErrorStatusCode, ServerErrorStatusCode } from "hono/utils/http-status";
import type { ApiError } from "#agent/api/session/session.ts";
import type { Problem } from "#agent/base/result.ts";

type ErrorStatus = ClientErrorStatusCode | ServerErrorStatusCode;
/** A handler that returns a plain Response would lose its types in the client and in OpenAPI. */
export type ErrorResponse = Response & TypedResponse<unknown, ErrorStatus, "json">;

export function refuse(
  c: Context,
  status: ErrorStatus,
  code: string,
  message: string,
  more: { readonly hint?: string; readonly problems?: readonly Problem[] } = {},
): ErrorResponse {
  return c.json({ error: { code, message, ...more } } satisfies ApiError, status);
}

/**
 * Responds with 429 and Retry-After, and closes the connection. Reconnecting needs a handshake,
 * which has its own rate limit.
 */
export function tooSoon(c: Context, waitMs: number, what: string): ErrorResponse {
  const seconds = Math.ceil(waitMs / 1_000);
  c.header("retry-after", String(seconds));
  c.header("connection", "close");
  return refuse(c, 429, "too_many_requests", `${what}: retry in ${seconds} s`);
}

export const noSuchRoute = (c: Context) =>
  refuse(c, 404, "no_such_route", `there is no ${c.req.method} ${c.req.path}`);

export const noVersion = (c: Context) =>
  refuse(c, 503, "no_version", "the server has not published a configuration yet", {
    hint: "try again",
  });
