// Error responses in one common JSON shape, and request body limits and validation.
import type { Context } from "hono";
import { bodyLimit } from "hono/body-limit";
import type { ContentfulStatusCode } from "hono/utils/http-status";
import type * as z from "zod";
import type { ApiError } from "#agent/api/session/session.ts";
import { err, ok, type Problem, type Result } from "#agent/base/result.ts";

/**
 * Body limit for joins, certificates and tokens. An operator's apply uses OPERATOR_BODY_BYTES_MAX.
 */
export const BODY_BYTES_MAX = 1_048_576;

export function refuse(
  c: Context,
  status: ContentfulStatusCode,
  code: string,
  message: string,
  more: { readonly hint?: string; readonly problems?: readonly Problem[] } = {},
): Response {
  return c.json({ error: { code, message, ...more } } satisfies ApiError, status);
}

/**
 * Responds with 429 and Retry-After, and closes the connection. Reconnecting needs a handshake,
 * which has its own rate limit.
 */
export function tooSoon(c: Context, waitMs: number, what: string): Response {
  const seconds = Math.ceil(waitMs / 1_000);
  c.header("retry-after", String(seconds));
  c.header("connection", "close");
  return refuse(c, 429, "too_many_requests", `${what}: retry in ${seconds} s`);
}

export const bounded = (bytesMax: number) =>
  bodyLimit({
    maxSize: bytesMax,
    onError: (c) =>
      refuse(c, 413, "body_too_large", `the body is larger than ${bytesMax} bytes`, {
        hint: "split it into several requests",
      }),
  });

/** Parses and validates a JSON body. The error is a ready 400 response. */
export async function readBody<T>(c: Context, schema: z.ZodType<T>): Promise<Result<T, Response>> {
  let value: unknown;
  try {
    value = await c.req.json();
  } catch {
    return err(refuse(c, 400, "not_json", "the body is not JSON"));
  }
  const parsed = schema.safeParse(value);
  if (parsed.success) return ok(parsed.data);
  const problems = parsed.error.issues.slice(0, 20).map((issue) => ({
    path: issue.path.map(String).join("."),
    reason: issue.message,
    severity: "error" as const,
  }));
  return err(refuse(c, 400, "invalid_body", "the request body is invalid", { problems }));
}
