// Writes the timeouts, retries, CORS policies and faults of patches into VirtualServices.
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { Mapping } from "#agent/api/schema/document.ts";
import { seconds } from "./clusters.ts";
import { type Draft, isEmpty, merged } from "./draft.ts";
import { type Patch, readDuration, readPercent, Untranslatable, unlessEmpty } from "./patch.ts";
import { missingRoutes, patchesService, readRouteScope } from "./scope.ts";

interface Retries {
  readonly attempts?: number | undefined;
  readonly retryOn?: string | undefined;
}
const DEFAULT_RETRIES = {
  attempts: 2,
  retryOn: "connect-failure,refused-stream,unavailable,cancelled",
};

export function translateRouteSettings(patch: Patch, draft: Draft): void {
  readRouteScope(patch);
  const isRoute = patch.applyTo === "HTTP_ROUTE";
  const route = isRoute ? patch.value.message("route") : patch.value;
  const configs = patch.value.message("typed_per_filter_config");
  const cors = route.has("cors")
    ? route.message("cors")
    : configs.any("envoy.filters.http.cors").message;
  editRoutes(patch, draft, (retries) => ({
    timeout: readDuration(route, "timeout"),
    rewrite: { authority: route.text("host_rewrite_literal") },
    retries:
      isRoute && route.has("retry_policy")
        ? readRetries(route.message("retry_policy"), retries)
        : undefined,
    corsPolicy: readCors(cors),
    fault: readFault(configs.any("envoy.filters.http.fault").message),
  }));
}

export function translateFault(patch: Patch, draft: Draft): void {
  editRoutes(patch, draft, () => ({ fault: readFault(patch.config) }));
}

function editRoutes(patch: Patch, draft: Draft, changesOf: (retries?: Retries) => Mapping): void {
  if (isEmpty(changesOf())) return;
  const { context, filter } = patch;
  if (context === "SIDECAR_INBOUND" || context === "ANY" || filter.targetRefs)
    throw new Untranslatable(
      "only the VirtualServices of clients and gateways have this setting",
      "select them with workloadSelector, and the context SIDECAR_OUTBOUND or GATEWAY",
    );
  const { host, port, routeName } = readRouteScope(patch);
  const isOutbound = context === "SIDECAR_OUTBOUND";
  if (
    isOutbound &&
    host !== "*" &&
    !draft
      .all("VirtualService")
      .some(({ spec, metadata }) => patchesService(patch, spec, metadata.namespace))
  )
    draft.add(patch, "VirtualService", {
      hosts: [host],
      http: [{ name: "default", route: [{ destination: { host } }] }],
    });
  const isEdited = draft.edit("VirtualService", (spec, { namespace }) => {
    const { http = [], gateways = [] } = spec;
    const isPatched = (rule: (typeof http)[number]) =>
      rule.route !== undefined && (routeName ?? rule.name) === rule.name;
    if (!patchesService(patch, spec, namespace) || !http.some(isPatched)) return false;
    const own = gateways.filter((name) => (name === "mesh") === isOutbound);
    const scope = merged(
      {},
      {
        port,
        gateways: own.length < gateways.length ? own : undefined,
        ...(isOutbound && {
          sourceLabels: filter.labels,
          sourceNamespace: filter.namespace === ROOT_NAMESPACE ? undefined : filter.namespace,
        }),
      },
    );
    return {
      http: http.flatMap((rule): object[] => {
        if (!isPatched(rule)) return [rule];
        const changed = merged(rule, changesOf(rule.retries));
        const matches: readonly Mapping[] = rule.match ?? [{}];
        const match = matches.map((entry) => merged(entry, scope));
        if (JSON.stringify(match) === JSON.stringify(matches)) return [changed];
        if (matches.some((entry) => Object.keys(scope).some((field) => field in entry)))
          throw new Untranslatable("a patched route already selects ports or clients");
        // Other ports and clients keep the original rule.
        return [{ ...changed, match }, rule];
      }),
    };
  });
  if (!isEdited) throw missingRoutes();
  draft.report(patch, [
    isOutbound && host === "*" && !routeName ? "differs" : "todo",
    "the setting applies only to the VirtualServices in the result",
    "check that the input has those of the patched routes, and no others",
  ]);
}

function readRetries(policy: ProtoMessage, before: Retries = DEFAULT_RETRIES): Mapping {
  const conditions = policy.text("retry_on") ?? before.retryOn ?? DEFAULT_RETRIES.retryOn;
  const statuses = [policy.value("retriable_status_codes") ?? []].flat();
  const readsStatuses = !policy.has("retry_on") || conditions.includes("retriable-status-codes");
  return {
    attempts: policy.count("num_retries") ?? before.attempts,
    retryOn: [conditions, ...(readsStatuses ? statuses : [])].join(),
    perTryTimeout: readDuration(policy, "per_try_timeout"),
    backoff: readDuration(policy.message("retry_back_off"), "base_interval"),
  };
}

function readCors(cors: ProtoMessage): Mapping {
  const names = (field: string) => cors.text(field)?.match(/[^\s,]+/g) ?? undefined;
  const origins = cors.list("allow_origin_string_match").map((origin) => ({
    exact: origin.text("exact"),
    prefix: origin.text("prefix"),
    regex: origin.message("safe_regex").text("regex"),
  }));
  return {
    allowOrigins: unlessEmpty(origins),
    allowMethods: names("allow_methods"),
    allowHeaders: names("allow_headers"),
    exposeHeaders: names("expose_headers"),
    maxAge: seconds(cors.count("max_age")),
    allowCredentials: cors.flag("allow_credentials"),
  };
}

function readFault(fault: ProtoMessage): Mapping {
  // Without its condition, a fault would affect all requests.
  if (fault.keys().some((key) => /^(?:headers|upstream|downstream)/.test(key)))
    throw new Untranslatable(
      "the fault has a condition",
      "write a VirtualService rule with `match` and `fault`",
    );
  const percentage = (kind: string) => ({ value: readPercent(fault.at(`${kind}.percentage`)) });
  const fixedDelay = readDuration(fault.message("delay"), "fixed_delay");
  const httpStatus = fault.message("abort").count("http_status");
  return {
    delay: fixedDelay && { fixedDelay, percentage: percentage("delay") },
    abort: httpStatus && { httpStatus, percentage: percentage("abort") },
  };
}
