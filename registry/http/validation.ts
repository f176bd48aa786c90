// Middleware that bounds and validates a request's input. The schemas also give the types of the
// CLI's client, and the parameters and bodies of the OpenAPI document.
import type { Context, MiddlewareHandler } from "hono";
import { bodyLimit } from "hono/body-limit";
import * as z from "zod";
import { err, ok, type Result } from "#agent/base/result.ts";
import { type ErrorResponse, refuse } from "./errors.ts";

/** The default limit of a body. An operator's apply uses OPERATOR_BODY_BYTES_MAX. */
export const BODY_BYTES_MAX = 1_048_576;

/** The schema that each middleware of this file validates. */
export const INPUT_SCHEMAS = new WeakMap<object, { json?: z.ZodType; query?: z.ZodObject }>();

type DeepReadonly<T> = T extends object ? { readonly [K in keyof T]: DeepReadonly<T[K]> } : T;
/** What a client sends. A schema that is declared as `z.ZodType<T>` has no input type. */
export type JsonInput<S> = unknown extends z.input<S> ? z.output<S> : DeepReadonly<z.input<S>>;
type Validator<Target extends string, S> = MiddlewareHandler<
  object,
  string,
  { in: Record<Target, JsonInput<S>>; out: Record<Target, z.output<S>> }
>;

/** Responds with 413 to a larger body, and otherwise acts as validBody(). */
export function jsonBody<S extends z.ZodType<object>>(schema: S, bytesMax = BODY_BYTES_MAX) {
  const limit = bounded(bytesMax);
  const validate = validBody(schema);
  const middleware: Validator<"json", S> = async (c, next) =>
    (await limit(c, () => Promise.resolve())) ?? validate(c, next);
  INPUT_SCHEMAS.set(middleware, { json: schema });
  return middleware;
}

/**
 * Provides `c.req.valid("json")`, or responds with 400. bounded() must come first. It authenticates
 * the sender again, because a slow sender could otherwise act with a token that was revoked meanwhile.
 */
export function validBody<S extends z.ZodType<object>>(schema: S) {
  const middleware: Validator<"json", S> = async (c: Context, next) => {
    const body = await readBody(c, schema);
    const denial: ErrorResponse | undefined = await c.get("admitAgain")?.();
    if (denial !== undefined) return denial;
    if (!body.ok) return body.error;
    c.req.addValidatedData("json", body.value);
    return next();
  };
  INPUT_SCHEMAS.set(middleware, { json: schema });
  return middleware;
}

/** Provides `c.req.valid("query")`, or responds with 400. */
export function queryParams<S extends z.ZodObject>(schema: S) {
  const middleware: Validator<"query", S> = async (c, next) => {
    // Reads by name as route-roles.ts does, so that both see the same copy of a repeated parameter.
    const named = Object.keys(schema.shape).map((name) => [name, c.req.query(name)]);
    const parsed = schema.safeParse({ ...c.req.query(), ...Object.fromEntries(named) });
    if (!parsed.success) return rejectInput(c, "query", parsed.error);
    c.req.addValidatedData("query", parsed.data);
    return next();
  };
  INPUT_SCHEMAS.set(middleware, { query: schema });
  return middleware;
}

export const queryFlag = z.enum(["0", "1"]).optional();
export const queryNumber = z.coerce.number<number>().int().min(0);

export const bounded = (bytesMax: number) =>
  bodyLimit({
    maxSize: bytesMax,
    onError: (c) =>
      refuse(c, 413, "body_too_large", `the body is larger than ${bytesMax} bytes`, {
        hint: "split it into several requests",
      }),
  });

/** For a handler whose authentication depends on the body. The error is a ready 400 response. */
export async function readBody<T>(
  c: Context,
  schema: z.ZodType<T>,
): Promise<Result<T, ErrorResponse>> {
  let value: unknown;
  try {
    value = await c.req.json();
  } catch {
    return err(refuse(c, 400, "not_json", "the body is not JSON"));
  }
  const parsed = schema.safeParse(value);
  return parsed.success ? ok(parsed.data) : err(rejectInput(c, "body", parsed.error));
}

function rejectInput(c: Context, part: "body" | "query", error: z.ZodError): ErrorResponse {
  const problems = error.issues.slice(0, 20).map((issue) => ({
    path: issue.path.map(String).join("."),
    reason: issue.message,
    severity: "error" as const,
  }));
  return refuse(c, 400, `invalid_${part}`, `the request ${part} is invalid`, { problems });
}
