// Middleware that bounds and validates a request's input. The schemas also give the types of the
// CLI's client, and the parameters and bodies of the OpenAPI document.

import type { Context, MiddlewareHandler } from "hono";
import { bodyLimit } from "hono/body-limit";
import * as z from "zod";
import { parseBoundedJson } from "#agent/api/bounded-json.ts";
import { clip } from "#agent/api/problem-list.ts";
import { type Checked, parseWithFirstIssues } from "#agent/api/schema/first-issues.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { timeSlices } from "#registry/changes/check-documents.ts";
import { type ErrorResponse, refuse } from "./errors.ts";

/** The default limit of a body. An operator's apply uses OPERATOR_BODY_BYTES_MAX. */
export const BODY_BYTES_MAX = 1_048_576;
/** The default limit. An apply and a query of another server use INPUT_VALUES_MAX. */
const BODY_VALUES_MAX = 150_000;
const ISSUES_LISTED_MAX = 20;
/** In a longer body, the first error of a type ends the search, because millions could follow. */
const FULLY_CHECKED_CHARS_MAX = 32_768;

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
export function validBody<S extends z.ZodType<object>>(schema: S, valuesMax?: number) {
  const middleware: Validator<"json", S> = async (c: Context, next) => {
    const body = await readBody(c, schema, valuesMax);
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
    const query = { ...c.req.query(), ...Object.fromEntries(named) };
    const parsed = parseWithFirstIssues(schema, query, ISSUES_LISTED_MAX);
    if (parsed.issues.length > 0) return rejectInput(c, "query", parsed);
    c.req.addValidatedData("query", parsed.value);
    return next();
  };
  INPUT_SCHEMAS.set(middleware, { query: schema });
  return middleware;
}

export const queryFlag = z.enum(["0", "1"]).optional();
export const queryNumber = z.coerce.number<number>().int().min(0);

const tooLarge = (c: Context, reason: string): ErrorResponse =>
  refuse(c, 413, "body_too_large", `the body ${reason}`, {
    hint: "split it into several requests",
  });

export const bounded = (bytesMax: number) =>
  bodyLimit({ maxSize: bytesMax, onError: (c) => tooLarge(c, `is larger than ${bytesMax} bytes`) });

/**
 * The one parser of request bodies. It yields to the event loop between its steps. Call it directly
 * if the authentication depends on the body. The error is a ready 400 or 413 response.
 */
export async function readBody<T>(
  c: Context,
  schema: z.ZodType<T>,
  valuesMax = BODY_VALUES_MAX,
): Promise<Result<T, ErrorResponse>> {
  const text = await c.req.text().catch(() => "");
  const json = await parseBoundedJson(text, valuesMax, timeSlices());
  if (!json.ok) return err(tooLarge(c, json.error));
  if (json.value === undefined) return err(refuse(c, 400, "not_json", "the body is not JSON"));
  const abortEarly = text.length > FULLY_CHECKED_CHARS_MAX;
  const parsed = parseWithFirstIssues(schema, json.value, ISSUES_LISTED_MAX, { abortEarly });
  return parsed.issues.length === 0 ? ok(parsed.value) : err(rejectInput(c, "body", parsed));
}

function rejectInput(c: Context, part: "body" | "query", parsed: Checked<unknown>): ErrorResponse {
  const problems = parsed.issues.map((issue) => ({
    path: clip(issue.path.map(String).join(".")),
    reason: clip(issue.message),
    severity: "error" as const,
  }));
  const rest = parsed.unlisted > 0 ? `; errors not listed: ${parsed.unlisted}` : "";
  return refuse(c, 400, `invalid_${part}`, `the request ${part} is invalid${rest}`, { problems });
}
