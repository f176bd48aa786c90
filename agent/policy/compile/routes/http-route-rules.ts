// Compiles HTTPRoute rules into data path routes.

import type { HttpRouteRuleSpec, HttpRouteSpec } from "#agent/api/gateway-api/http-route.ts";
import type {
  CorsFilterSpec,
  FilterSpec,
  MirrorFilterSpec,
  PathModifierSpec,
  RedirectFilterSpec,
} from "#agent/api/gateway-api/route-filters.ts";
import { milliseconds } from "#agent/api/schema/duration.ts";
import { compileExternalAuth } from "#agent/policy/compile/workloads/ext-authz.ts";
import { DEFAULT_RETRY, NO_HEADERS } from "#agent/policy/default-route.ts";
import type {
  CorsPolicy,
  Destination,
  Fault,
  ForwardAction,
  HeaderEdit,
  HeaderField,
  HeaderOps,
  HttpRoute,
  MirrorPolicy,
  RedirectAction,
  RetryPolicy,
  Rewrite,
  StringMatch,
} from "#agent/policy/routing.ts";
import type { Route } from "./attached-routes.ts";
import type { BackendClient, Backends } from "./backends.ts";
import {
  rankOf,
  type SegmentMatch,
  segmentMatches,
  withoutTrailingSlash,
} from "./http-route-match.ts";

export interface RankedRoute {
  readonly rank: readonly number[];
  readonly route: HttpRoute;
}

/** The client and port that routes are compiled for. */
export interface RouteTarget extends BackendClient {
  /** The port that the client called. */
  readonly port: number;
  /** Index of the called Service. Absent if a Gateway was called. */
  readonly service?: number;
}

/** Returns the routes in written order, each with its rank. */
export function rankedRoutes(
  rule: Route<HttpRouteSpec>,
  backends: Backends,
  at: RouteTarget,
): RankedRoute[] {
  return (rule.spec.rules ?? [{}]).flatMap((spec, i) => {
    const compiler = new RuleCompiler(rule, spec, `spec.rules[${i}]`, backends, at);
    const name = `${rule.namespace}/${rule.name}:${spec.name ?? i}`;
    const matches = spec.matches === undefined || spec.matches.length === 0 ? [{}] : spec.matches;
    const authorizer = findAuthorizer(rule, i, name, backends, at);
    return matches.flatMap((one) =>
      segmentMatches(one).map((segment) => ({
        rank: rankOf(one),
        route: {
          name,
          matches: Object.keys(segment.match).length === 0 ? [] : [segment.match],
          action: authorizer === "unusable" ? noBackend(500) : compiler.actionFor(segment),
          ...(typeof authorizer === "object" && { authorizer }),
          headers: compiler.headers,
          ...(rule.kind === "GRPCRoute" ? { isGrpc: true as const } : {}),
        },
      })),
    );
  });
}

/** Undefined if the rule has no ExternalAuth filter. */
function findAuthorizer(
  route: Route<HttpRouteSpec>,
  rule: number,
  name: string,
  backends: Backends,
  at: RouteTarget,
): HttpRoute["authorizer"] | "unusable" {
  const filters = route.spec.rules?.[rule]?.filters ?? [];
  const i = filters.findIndex(({ externalAuth }) => externalAuth);
  const spec = filters[i]?.externalAuth;
  if (spec === undefined) return undefined;
  const path = `spec.rules[${rule}].filters[${i}].externalAuth.backendRef`;
  const cluster = backends.find(route, spec.backendRef, path, at, spec.protocol === "GRPC");
  if (cluster === undefined || at.service !== undefined) return "unusable";
  const host = backends.hostOf(cluster);
  return compileExternalAuth(spec, { name, namespace: route.namespace, cluster, host });
}

class RuleCompiler {
  readonly headers: HeaderOps;
  readonly #filters: readonly FilterSpec[];
  /** Redirect and rewrite filters, which may also come from the rule's only backend. */
  readonly #urls: readonly Pick<FilterSpec, "requestRedirect" | "urlRewrite">[];
  readonly #at: RouteTarget;
  /** The cluster of a rule without backends. Undefined at a Gateway. */
  readonly #parent: number | undefined;
  readonly #forward: HttpRoute["action"];
  /**
   * The status when no backend is usable: 500, as the Gateway API requires, or 503 (UNAVAILABLE)
   * for gRPC.
   */
  readonly #noBackendStatus: number;

  constructor(
    rule: Route<HttpRouteSpec>,
    spec: HttpRouteRuleSpec,
    path: string,
    backends: Backends,
    at: RouteTarget,
  ) {
    this.#filters = spec.filters ?? [];
    const [only] = spec.backendRefs ?? [];
    this.#urls = [...this.#filters, ...(only?.weight === 0 ? [] : (only?.filters ?? []))];
    this.#at = at;
    if (only === undefined && at.service !== undefined)
      this.#parent = backends.findParent(rule, at.service, at.port, at);
    this.#noBackendStatus = rule.kind === "GRPCRoute" ? 503 : 500;
    this.headers = headersOf(this.#filters);
    const find = (ref: Parameters<Backends["find"]>[1], field: string): number | undefined =>
      backends.find(rule, ref, `${path}.${field}`, at);
    this.#forward = this.#url("requestRedirect")
      ? noBackend(this.#noBackendStatus)
      : this.#forwardTo(spec, find);
  }

  #one<F extends keyof FilterSpec>(field: F): FilterSpec[F] | undefined {
    return this.#filters.find((filter) => filter[field] !== undefined)?.[field];
  }

  #url<F extends "requestRedirect" | "urlRewrite">(field: F): FilterSpec[F] | undefined {
    return this.#urls.find((filter) => filter[field] !== undefined)?.[field];
  }

  actionFor(segment: SegmentMatch): HttpRoute["action"] {
    const redirect = this.#url("requestRedirect");
    if (redirect !== undefined) return redirectOf(redirect, segment, this.#at.port);
    const rewrite = this.#url("urlRewrite");
    if (rewrite === undefined || this.#forward.is !== "forward") return this.#forward;
    const path = rewrite.path && rewriteOf(rewrite.path, segment);
    return { ...this.#forward, rewrite: { authority: rewrite.hostname, ...path } };
  }

  #forwardTo(
    spec: HttpRouteRuleSpec,
    find: (ref: Parameters<Backends["find"]>[1], field: string) => number | undefined,
  ): HttpRoute["action"] {
    const { destinations, fault } = this.#destinations(spec, find);
    if (destinations.length === 0) return noBackend(this.#noBackendStatus);
    const { request, backendRequest } = spec.timeouts ?? {};
    const cors = this.#one("cors");
    const mirrors = this.#filters.flatMap(({ requestMirror }, i) =>
      requestMirror === undefined
        ? []
        : mirrorOf(requestMirror, find(requestMirror.backendRef, mirrorPath(i))),
    );
    return {
      is: "forward",
      destinations,
      timeoutMs: milliseconds(request, 0) || undefined,
      retry: retryOf(spec.retry, milliseconds(backendRequest, 0) || undefined),
      rewrite: undefined,
      fault,
      ...(mirrors.length === 0 ? {} : { mirrors }),
      ...(cors === undefined ? {} : { cors: corsOf(cors) }),
    };
  }

  /** Returns the usable backends, and a fault that fails the share of the others. */
  #destinations(
    { backendRefs = [] }: HttpRouteRuleSpec,
    find: (ref: Parameters<Backends["find"]>[1], field: string) => number | undefined,
  ): Pick<ForwardAction, "fault"> & { readonly destinations: readonly Destination[] } {
    if (this.#parent !== undefined)
      return { destinations: [everythingTo(this.#parent)], fault: undefined };
    const found = backendRefs.map((ref, i) => ({
      cluster: find(ref, `backendRefs[${i}]`),
      weight: ref.weight ?? 1,
      headers: headersOf(ref.filters ?? []),
    }));
    const destinations = found.filter(({ cluster, weight }) => cluster !== undefined && weight > 0);
    const sum = (all: readonly Destination[]) => all.reduce((total, one) => total + one.weight, 0);
    const lost = 1 - sum(destinations) / sum(found);
    const fault: Fault | undefined =
      lost > 0 ? { abort: { status: this.#noBackendStatus, percent: lost * 100 } } : undefined;
    return { destinations, fault };
  }
}

/**
 * GEP-1731: a `retry` stanza also retries an expired `backendRequest`, but not a reset, after which
 * the app may have processed the request. GEP-1742: that timeout lasts until the response is complete.
 */
function retryOf(
  spec: HttpRouteRuleSpec["retry"],
  perTryTimeoutMs: number | undefined,
): RetryPolicy | undefined {
  const base: RetryPolicy =
    perTryTimeoutMs === undefined
      ? DEFAULT_RETRY
      : { ...DEFAULT_RETRY, perTryTimeoutMs, perTryCoversBody: true };
  if (spec === undefined) return base;
  const { attempts = 1, codes: statusCodes = [], backoff } = spec;
  return {
    ...base,
    attempts,
    ...(attempts > 0 ? { countsResends: true } : {}),
    retriesAppRefusals: true,
    statusCodes,
    on: [
      ...DEFAULT_RETRY.on,
      "per-try-timeout",
      ...(statusCodes.length > 0 ? ["retriable-status-codes" as const] : []),
    ],
    // `backoff` is a minimum, and jitter shortens a wait by up to half.
    backoffBaseMs: 2 * milliseconds(backoff, 0) || DEFAULT_RETRY.backoffBaseMs,
  };
}

const mirrorPath = (filter: number): string => `filters[${filter}].requestMirror.backendRef`;
const everythingTo = (cluster: number): Destination => ({
  cluster,
  weight: 100,
  headers: NO_HEADERS,
});
const noBackend = (status: number): HttpRoute["action"] => ({
  is: "direct",
  status,
  body: "this route has no valid backend",
});

type Modifier = FilterSpec["requestHeaderModifier"];
type HeaderFilters = readonly Pick<
  FilterSpec,
  "requestHeaderModifier" | "responseHeaderModifier"
>[];

function headersOf(filters: HeaderFilters): HeaderOps {
  const request = filters.find((one) => one.requestHeaderModifier)?.requestHeaderModifier;
  const response = filters.find((one) => one.responseHeaderModifier)?.responseHeaderModifier;
  if (request === undefined && response === undefined) return NO_HEADERS;
  return { request: editOf(request), response: editOf(response) };
}

function editOf({ set = [], add = [], remove = [] }: NonNullable<Modifier> = {}): HeaderEdit {
  /** If a name appears twice, the first entry wins. */
  const fieldsOf = (all: typeof set): HeaderField[] => {
    const found = new Map<string, string>();
    for (const { name, value } of all)
      if (!found.has(name.toLowerCase())) found.set(name.toLowerCase(), value);
    return [...found];
  };
  return {
    set: fieldsOf(set),
    add: fieldsOf(add),
    remove: remove.map((name) => name.toLowerCase()),
  };
}

function redirectOf(
  { scheme, hostname, path, port, statusCode = 302 }: RedirectFilterSpec,
  { separator }: SegmentMatch,
  called: number,
): RedirectAction {
  const replaced = path?.replacePrefixMatch;
  return {
    is: "redirect",
    status: statusCode,
    authority: hostname,
    scheme,
    port: port ?? (scheme === undefined ? called : "from_protocol_default"),
    ...(path?.replaceFullPath === undefined ? {} : { uri: path.replaceFullPath }),
    ...(replaced === undefined ? {} : { prefixRewrite: prefixFor(replaced, separator) }),
  };
}

const rewriteOf = (path: PathModifierSpec, { separator }: SegmentMatch): Rewrite => {
  const { replaceFullPath: full, replacePrefixMatch: prefix = "" } = path;
  // A plain `uri` rewrite would replace only the prefix.
  return full === undefined
    ? { uri: prefixFor(prefix, separator) }
    : { uriRegex: { match: "^.*$", rewrite: full.replaceAll("\\", "\\\\") } };
};

/** The replacement for the matched prefix and the slash after it. */
const prefixFor = (written: string, separator: SegmentMatch["separator"]): string =>
  `${withoutTrailingSlash(written)}${separator ?? ""}` || "/";

function mirrorOf(
  { percent = 100, fraction }: MirrorFilterSpec,
  cluster: number | undefined,
): MirrorPolicy[] {
  const share = fraction && (fraction.numerator / (fraction.denominator ?? 100)) * 100;
  const copied = share ?? percent;
  return copied === 0 || cluster === undefined ? [] : [{ cluster, percent: copied }];
}

function corsOf(spec: CorsFilterSpec): CorsPolicy {
  const text = (values: readonly string[] | undefined): string => (values ?? []).join(",");
  return {
    origins: (spec.allowOrigins ?? []).map(originMatch),
    methods: text(spec.allowMethods),
    headers: text(spec.allowHeaders),
    exposed: text(spec.exposeHeaders),
    maxAge: `${spec.maxAge ?? 5}`,
    credentials: spec.allowCredentials === true,
    forwardsUnmatched: false,
  };
}

const originMatch = (origin: string): StringMatch =>
  origin === "*" || !origin.includes("*")
    ? { is: "exact", value: origin }
    : { is: "regex", value: origin.replaceAll(".", "\\.").replace("*", ".+") };
