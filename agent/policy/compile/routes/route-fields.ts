// Compiles the fields of a VirtualService route into the data path's form.

import type { CorsPolicySpec } from "#agent/api/networking/cors-policy.ts";
import type { HttpMatchSpec, StringMatchSpec } from "#agent/api/networking/http-match.ts";
import type { HttpRouteSpec } from "#agent/api/networking/virtual-service.ts";
import { milliseconds } from "#agent/api/schema/duration.ts";
import type { HeaderOperationsSpec } from "#agent/api/schema/http-fields.ts";
import {
  isHostHeader,
  MATCH_ANY,
  RETRY_NEVER,
  routeClaimOf,
} from "#agent/api/schema/policy-values.ts";
import { GRPC_STATUSES } from "#agent/base/net/grpc-status.ts";
import { DEFAULT_RETRY, NO_HEADERS } from "#agent/policy/default-route.ts";
import type {
  ClaimMatch,
  CorsPolicy,
  DirectAction,
  Fault,
  HeaderEdit,
  HeaderOps,
  HttpMatch,
  HttpRoute,
  NamedMatch,
  RedirectAction,
  RetryCondition,
  RetryPolicy,
  Rewrite,
  StringMatch,
  TcpRoute,
} from "#agent/policy/routing.ts";

/**
 * Port and gateways are resolved when the route is compiled for a port, so they are dropped here.
 */
export function compileMatch(spec: HttpMatchSpec): HttpMatch {
  const match: { -readonly [K in keyof HttpMatch]: HttpMatch[K] } = {};
  if (spec.uri !== undefined) match.uri = compileString(spec.uri);
  if (spec.uri !== undefined && spec.ignoreUriCase === true) match.ignoreUriCase = true;
  if (spec.scheme !== undefined) match.scheme = compileString(spec.scheme);
  if (spec.method !== undefined) match.method = compileString(spec.method);
  if (spec.authority !== undefined) match.authority = compileString(spec.authority);
  Object.assign(
    match,
    compileHeaderMatches(spec.headers, "headers", "claims"),
    compileHeaderMatches(spec.withoutHeaders, "withoutHeaders", "withoutClaims"),
  );
  if (spec.queryParams !== undefined) match.queryParams = compileNamed(spec.queryParams, false);
  if (spec.sourceLabels !== undefined) match.sourceLabels = spec.sourceLabels;
  if (spec.sourceNamespace) match.sourceNamespace = spec.sourceNamespace;
  return match;
}

function compileString(spec: StringMatchSpec): StringMatch {
  if (spec.exact !== undefined) return { is: "exact", value: spec.exact };
  if (spec.prefix !== undefined) return { is: "prefix", value: spec.prefix };
  if (spec.regex !== undefined && spec.regex !== MATCH_ANY)
    return { is: "regex", value: spec.regex };
  return { is: "present" };
}

/** Separates claim matches, which the resource writes among the headers. */
function compileHeaderMatches<H extends string, C extends string>(
  specs: HttpMatchSpec["headers"],
  headers: H,
  claims: C,
): { [name in H]?: NamedMatch[] } & { [name in C]?: ClaimMatch[] } {
  if (specs === undefined) return {};
  const isClaim = (name: string): boolean => routeClaimOf(name) !== undefined;
  const all = Object.entries(specs);
  const found = all.flatMap(([name, spec]) => {
    const path = routeClaimOf(name);
    return path === undefined ? [] : [{ path, match: compileString(spec) }];
  });
  const others = Object.fromEntries(all.filter(([name]) => !isClaim(name)));
  return {
    ...(found.length === all.length && found.length > 0
      ? {}
      : { [headers]: compileNamed(others, true) }),
    ...(found.length === 0 ? {} : { [claims]: found }),
  } as { [name in H]?: NamedMatch[] } & { [name in C]?: ClaimMatch[] };
}

const compileNamed = (
  specs: { readonly [name: string]: StringMatchSpec },
  isHeader: boolean,
): NamedMatch[] =>
  Object.entries(specs).map(([name, spec]) => ({
    name: isHeader ? name.toLowerCase() : name,
    match: compileString(spec),
  }));

export function compileHeaders(spec: HeaderOperationsSpec | undefined): HeaderOps {
  if (spec === undefined) return NO_HEADERS;
  return { request: compileEdit(spec.request), response: compileEdit(spec.response) };
}

/** The authority that the request's header edits set, if any. */
export function authorityIn(spec: HeaderOperationsSpec | undefined): string | undefined {
  const { set = {}, add = {} } = spec?.request ?? {};
  return [...Object.entries(set), ...Object.entries(add)].find(([name]) => isHostHeader(name))?.[1];
}

function compileEdit(spec: HeaderOperationsSpec["request"]): HeaderEdit {
  if (spec === undefined) return NO_HEADERS.request;
  // Envoy skips a header with an empty value: it neither replaces nor adds anything.
  const lower = (fields: { readonly [name: string]: string } | undefined): [string, string][] =>
    Object.entries(fields ?? {}).flatMap(([name, value]) =>
      value === "" || isHostHeader(name) ? [] : [[name.toLowerCase(), value]],
    );
  const [set, add] = [lower(spec.set), lower(spec.add)];
  return {
    ...([...set, ...add].some(([, value]) => value.includes("%")) ? { isFormat: true } : {}),
    set,
    add,
    remove: (spec.remove ?? []).map((name) => name.toLowerCase()),
  };
}

/** An absent field gives Istio's default. `{}` and `attempts: 0` disable retries. */
export function compileRetry(spec: HttpRouteSpec["retries"]): RetryPolicy | undefined {
  if (spec === undefined) return DEFAULT_RETRY;
  const { attempts = 0 } = spec;
  if (attempts === 0) return undefined;
  const values = (spec.retryOn ?? "").split(",").map((word) => word.trim());
  const named = values.filter(
    (word) => word !== "" && !isStatus(word) && !RETRY_NEVER.includes(word),
  ) as RetryCondition[];
  const statusCodes = values.filter(isStatus).map(Number);
  if (statusCodes.length > 0 && !named.includes("retriable-status-codes"))
    named.push("retriable-status-codes");
  return {
    attempts,
    countsResends: true,
    perTryTimeoutMs: milliseconds(spec.perTryTimeout, undefined),
    on: spec.retryOn === undefined || spec.retryOn === "" ? DEFAULT_RETRY.on : named,
    statusCodes,
    backoffBaseMs: milliseconds(spec.backoff, DEFAULT_RETRY.backoffBaseMs),
    ...(spec.retryIgnorePreviousHosts === false ? { mayRepeat: true } : {}),
    ...(spec.retryRemoteLocalities === true ? { retriesRemoteLocalities: true } : {}),
  };
}

const isStatus = (word: string): boolean => /^[0-9]{3}$/.test(word);

export function compileRewrite({ rewrite, headers }: HttpRouteSpec): Rewrite | undefined {
  const authority = rewrite?.authority ?? authorityIn(headers);
  if (rewrite === undefined && authority === undefined) return undefined;
  return { uri: rewrite?.uri, authority, uriRegex: rewrite?.uriRegexRewrite };
}

export function compileFault(spec: HttpRouteSpec["fault"]): Fault | undefined {
  if (spec === undefined) return undefined;
  const { delay, abort } = spec;
  return {
    delay: delay && {
      ms: milliseconds(delay.fixedDelay, 0),
      percent:
        delay.percentage === undefined ? (delay.percent ?? 0) : (delay.percentage.value ?? 0),
    },
    abort: abort && { ...abortStatus(abort), percent: abort.percentage?.value ?? 0 },
  };
}

function abortStatus({ httpStatus, grpcStatus = "UNKNOWN" }: AbortSpec): Omit<Abort, "percent"> {
  if (httpStatus !== undefined) return { status: httpStatus };
  const { http = 500, code = 2 } = GRPC_STATUSES.get(grpcStatus) ?? {};
  return { status: http, grpcStatus: code };
}
type AbortSpec = NonNullable<NonNullable<HttpRouteSpec["fault"]>["abort"]>;
type Abort = NonNullable<Fault["abort"]>;

export function compileCors(spec: CorsPolicySpec | undefined): CorsPolicy | undefined {
  if (spec === undefined) return undefined;
  const { allowOrigins, allowOrigin = [], maxAge } = spec;
  const text = (values: readonly string[] | undefined): string => (values ?? []).join(",");
  return {
    origins: (allowOrigins ?? allowOrigin.map((exact) => ({ exact }))).map(compileString),
    methods: text(spec.allowMethods),
    headers: text(spec.allowHeaders),
    exposed: text(spec.exposeHeaders),
    maxAge: maxAge === undefined ? "" : `${Math.floor(milliseconds(maxAge, 0) / 1_000)}`,
    credentials: spec.allowCredentials === true,
    forwardsUnmatched: spec.unmatchedPreflights !== "IGNORE",
  };
}

export const compileDirectResponse = ({
  status,
  body: { string = "", bytes } = {},
}: NonNullable<HttpRouteSpec["directResponse"]>): DirectAction => ({
  is: "direct",
  status,
  body: string,
  ...(bytes === undefined ? {} : { bytes }),
});

/** `called` is the port that the client called. */
export const compileRedirect = (
  spec: NonNullable<HttpRouteSpec["redirect"]>,
  called: number,
): RedirectAction => ({
  is: "redirect",
  status: spec.redirectCode ?? 301,
  uri: spec.uri,
  ...(spec.prefixRewrite === undefined ? {} : { prefixRewrite: spec.prefixRewrite }),
  authority: spec.authority,
  scheme: spec.scheme,
  port: spec.derivePort === undefined ? spec.port : DERIVED[spec.derivePort](called),
});

const DERIVED = {
  FROM_PROTOCOL_DEFAULT: () => "from_protocol_default",
  FROM_REQUEST_PORT: (called) => called,
} satisfies Record<string, (called: number) => RedirectAction["port"]>;

/** Drops the routes after the first catch-all. */
export function reachable<R extends HttpRoute | TcpRoute>(routes: R[]): R[] {
  const last = routes.findIndex(({ matches }) => matches.length === 0);
  return last < 0 ? routes : routes.slice(0, last + 1);
}
