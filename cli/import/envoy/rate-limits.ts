// Translates Envoy's local and global rate limit filters to RateLimits.
// https://istio.io/latest/docs/tasks/policy-enforcement/rate-limit/
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import { BURST_MAX, denialHeader } from "#agent/api/ironmesh/rate-limit.ts";
import type { Mapping } from "#agent/api/schema/document.ts";
import { readGrpcService } from "./clusters.ts";
import { bucketsBy, type Descriptor, readDescriptors, withValue } from "./descriptors.ts";
import type { Draft } from "./draft.ts";
import { type Patch, readPercent, Untranslatable, unlessEmpty, unsupported } from "./patch.ts";
import { and, not, type Requests, toRules, toSingleRule } from "./requests.ts";
import { readInboundTarget, readVariants, reportProxyHeaders } from "./scope.ts";

const ADD_PARTS = "import all EnvoyFilters of this rate limit together, with the same selector";

function addRateLimit(
  patch: Patch,
  draft: Draft,
  limits: readonly Mapping[],
  external?: Mapping,
): void {
  const selector = readSelector(patch, draft);
  reportProxyHeaders([limits, external], patch, draft);
  const named = limits.map((limit, i) => ({ name: `limit-${i + 1}`, ...limit }));
  draft.add(patch, "RateLimit", { selector, limits: unlessEmpty(named), external });
}

/** A RateLimit has no targetRefs, so a label selects the target's Workloads. */
function readSelector(patch: Patch, draft: Draft) {
  const [target, other] = patch.filter.targetRefs ?? [];
  if (patch.context === "SIDECAR_OUTBOUND")
    throw new Untranslatable("it limits outgoing requests", "write a RateLimit with `outbound`");
  if (target === undefined) return readInboundTarget(patch, draft).selector;
  if (other || target.kind !== "Gateway")
    throw new Untranslatable(
      "a RateLimit has no targetRefs",
      "select the target's Workload with workloadSelector",
    );
  const label = "gateway.networking.k8s.io/gateway-name";
  draft.report(patch, [
    "todo",
    "the RateLimit selects the Gateway by a label",
    `give its Workload the label \`${label}: ${target.name}\``,
  ]);
  return { matchLabels: { [label]: target.name } };
}

const readResponseHeaders = (config: ProtoMessage) =>
  config.oneOf("enable_x_ratelimit_headers", ["OFF", "DRAFT_VERSION_03"]) === "DRAFT_VERSION_03" ||
  undefined;

export function translateLocalRateLimit(patch: Patch, draft: Draft): void {
  const variants = readVariants(patch, draft);
  // The filter's own settings are unused if routes replace them everywhere, or if it has no bucket.
  if (variants.every(({ override }) => override) || !patch.config.has("token_bucket"))
    for (const key of patch.config.keys()) patch.config.value(key);
  const limits = variants.flatMap(({ requests, override: config = patch.config }) =>
    config.has("token_bucket") ? localLimits(config, requests, patch, draft) : [],
  );
  if (limits.length === 0)
    throw new Untranslatable("the input has no token_bucket for this filter", ADD_PARTS);
  addRateLimit(patch, draft, limits);
}

function localLimits(config: ProtoMessage, scope: Requests, patch: Patch, draft: Draft): Mapping[] {
  const percent =
    (readPercent(config.at("filter_enabled.default_value")) *
      readPercent(config.at("filter_enforced.default_value"))) /
    100;
  if (percent === 0)
    draft.report(patch, [
      "todo",
      "Envoy enforces no limit without filter_enabled and filter_enforced, so the result is a dry run",
      "remove `dryRun` to enforce it",
    ]);
  else if (percent < 100)
    draft.report(patch, [
      "refuses",
      `Envoy limits ${percent} % of the requests, and the result limits all`,
      "raise the limit, or set `dryRun`",
    ]);
  if (percent === 100)
    config.withoutEffect(
      ["request_headers_to_add_when_not_enforced"],
      "the limit is always enforced",
    );
  const shared = {
    dryRun: percent === 0 || undefined,
    responseHeaders: readResponseHeaders(config),
    denialHeaders: unlessEmpty(config.list("response_headers_to_add").flatMap(readDenialHeader)),
  };
  const descriptors = readDescriptors(patch, config, scope, draft);
  const specific = config.list("descriptors").map((holder) => {
    const wanted = holder
      .list("entries")
      .map((entry) => ({ key: entry.text("key"), value: entry.text("value") || undefined }));
    const matching = descriptors.filter(
      ({ entries }) =>
        entries.length === wanted.length && entries.every(({ key }, i) => key === wanted[i]?.key),
    );
    const requests = matching.flatMap(({ entries, requests: own }) =>
      and(own, ...entries.map((entry, i) => withValue(entry, wanted[i]?.value))),
    );
    if (requests.length === 0)
      draft.report(patch, [
        "opens",
        "no action in the input produces one of its descriptors",
        ADD_PARTS,
      ]);
    return {
      holder,
      requests,
      by: bucketsBy(matching[0]?.entries.filter((_, i) => wanted[i]?.value === undefined) ?? []),
    };
  });
  const exempt =
    config.flag("always_consume_default_token_bucket") === false
      ? specific.flatMap(({ requests }) => requests)
      : [];
  return [
    { holder: config, requests: and(scope, not(exempt)), by: undefined },
    ...specific,
  ].flatMap(({ holder, requests, by }) => {
    const bucket = holder.message("token_bucket");
    const tokens = bucket.count("max_tokens") ?? unsupported(bucket);
    if (tokens > BURST_MAX)
      draft.report(patch, [
        "todo",
        `a bucket holds at most ${BURST_MAX} tokens`,
        "remove a limit that stands for no limit",
      ]);
    const rate = {
      requests: bucket.count("tokens_per_fill") ?? 1,
      per: bucket.duration("fill_interval"),
      burst: Math.min(tokens, BURST_MAX),
    };
    return toSingleRule(requests).map((rule) => ({ ...rule, by, ...rate, ...shared }));
  });
}

function readDenialHeader(option: ProtoMessage): Mapping[] {
  // Envoy's 429 has no header to append to.
  option.value("append");
  option.value("append_action");
  const header = option.message("header");
  const name = header.text("key");
  const value = header.text("value") ?? "";
  const fixed = { name, value: value.replaceAll("%%", "%") };
  if (/^%DYNAMIC_METADATA\([^:,]*local_?rate_?limit[^%]*%$/.test(value))
    header.withoutEffect(["value"], "the filter writes no metadata, so Envoy omits the header too");
  else if (value.replaceAll("%%", "").includes("%")) header.reject("value", "must be a fixed text");
  else if (denialHeader.safeParse(fixed).success) return [fixed];
  else header.reject("key", "is reserved for the agent, or has an invalid value");
  return [];
}

/** Joins the requests that have the same descriptor under different settings of their routes. */
function globalDescriptors(patch: Patch, draft: Draft): Descriptor[] {
  const all = readVariants(patch, draft).flatMap(({ requests, override = patch.config }) =>
    readDescriptors(
      patch,
      patch.config.has("rate_limits") && !override.has("rate_limits") ? patch.config : override,
      requests,
      draft,
    ),
  );
  return [
    ...Map.groupBy(all, ({ entries, requests }) =>
      JSON.stringify([entries, toRules(requests).map(({ when }) => when)]),
    ).values(),
  ].map((group) => ({
    entries: group[0]?.entries ?? [],
    requests: group.flatMap(({ requests }) => requests),
  }));
}

export function translateGlobalRateLimit(patch: Patch, draft: Draft): void {
  const { config } = patch;
  const descriptors = globalDescriptors(patch, draft);
  if (descriptors.length === 0)
    throw new Untranslatable("the input has no `rate_limits` for this filter", ADD_PARTS);
  const domain = config.text("domain");
  for (const field of ["filter_enabled", "filter_enforced"])
    if (config.has(field) && readPercent(config.at(`${field}.default_value`)) < 100)
      draft.report(patch, [
        "refuses",
        `the result limits all requests, regardless of ${field}`,
        "raise the limit, or set `dryRun`",
      ]);
  const failOpen = config.flag("failure_mode_deny") !== true;
  const responseHeaders = readResponseHeaders(config);
  const timeout = config.duration("timeout") ?? "20ms";
  const grpc = config.at("rate_limit_service.grpc_service");
  grpc.value("timeout"); // The filter's own timeout replaces it.
  const envoyRateLimit = { ...readGrpcService(grpc, patch, draft), timeout, failOpen };
  addRateLimit(patch, draft, [], {
    provider: draft.addProvider(patch, { envoyRateLimit }),
    domain,
    responseHeaders,
    descriptors: descriptors.flatMap(({ requests, entries }) =>
      toSingleRule(requests).map((rule) => ({ ...rule, entries })),
    ),
  });
}
