// Reads the `rate_limits` of routes, which derive descriptors from a request.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/config/route/v3/route_components.proto#config-route-v3-ratelimit
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import type { Draft } from "./draft.ts";
import { headerIn, literal, readHeaderMatchers } from "./matchers.ts";
import { type Patch, Untranslatable, unsupported } from "./patch.ts";
import { ALL, and, not, type Requests, where } from "./requests.ts";
import { readRequests, routePatchesOf } from "./scope.ts";

/** As in a RateLimit's `external`. */
interface Entry {
  readonly key: string | undefined;
  readonly value?: string | undefined;
  readonly header?: string;
  readonly claim?: string;
  readonly address?: true;
}

export interface Descriptor {
  readonly requests: Requests;
  readonly entries: readonly Entry[];
}

function readClaim(action: ProtoMessage): Entry {
  const source = action.message("metadata_key");
  if (source.text("key") !== "envoy.filters.http.jwt_authn") unsupported(action);
  const [, ...path] = source.list("path").map((segment) => `[${segment.text("key")}]`);
  return { key: action.text("descriptor_key"), claim: path.join("") };
}

const ACTIONS: Record<string, (action: ProtoMessage) => Entry & { requests?: Requests }> = {
  remote_address: () => ({ key: "remote_address", address: true }),
  request_headers: (action) => ({
    key: action.text("descriptor_key"),
    header: action.text("header_name") ?? unsupported(action),
  }),
  generic_key: (action) => ({
    key: action.text("descriptor_key") ?? "generic_key",
    value: action.text("descriptor_value") ?? unsupported(action),
  }),
  header_value_match: (action) => ({
    key: action.text("descriptor_key") ?? "header_match",
    value: action.text("descriptor_value") ?? unsupported(action),
    requests:
      action.flag("expect_match") === false
        ? not(readHeaderMatchers(action))
        : readHeaderMatchers(action),
  }),
  metadata: readClaim,
  dynamic_metadata: readClaim,
};

function readRateLimits(holder: ProtoMessage, scope: Requests, stage: number): Descriptor[] {
  return holder
    .list("rate_limits")
    .filter((limit) => (limit.count("stage") ?? 0) === stage)
    .flatMap((limit) =>
      limit.list("actions").reduce(withAction, [{ requests: scope, entries: [] }]),
    )
    .filter(({ entries }) => entries.length > 0);
}

const DESCRIPTORS_MAX = 16;

/** An optional header doubles the descriptors: one has its entry, and one is for requests without it. */
function withAction(descriptors: Descriptor[], action: ProtoMessage): Descriptor[] {
  if (descriptors.length > DESCRIPTORS_MAX)
    throw new Untranslatable("too many actions have skip_if_absent");
  const [name, read] =
    Object.entries(ACTIONS).find(([field]) => action.has(field)) ?? unsupported(action);
  const fields = action.message(name);
  const { requests: own = ALL, ...entry } = read(fields);
  return descriptors.flatMap(({ requests, entries }) => [
    { requests: and(requests, own), entries: [...entries, entry] },
    ...(fields.flag("skip_if_absent")
      ? [{ requests: and(requests, not(withValue(entry, undefined))), entries }]
      : []),
  ]);
}

/** The message of a route patch that can have `rate_limits`. */
const actionsHolder = ({ applyTo, value }: Patch): ProtoMessage =>
  applyTo === "HTTP_ROUTE" ? value.message("route") : value;

export function readDescriptors(
  filter: Patch,
  config: ProtoMessage,
  scope: Requests,
  draft: Draft,
): Descriptor[] {
  const withAddress = (entry: Entry): Entry => {
    // Envoy writes the client's address into these headers before a gateway's filters run.
    if (
      filter.context !== "GATEWAY" ||
      !/^x-(?:forwarded-for|envoy-external-address)$/i.test(entry.header ?? "")
    )
      return entry;
    draft.report(filter, [
      "todo",
      `the client's address replaces the header ${entry.header}`,
      "behind a load balancer, set `numTrustedProxies` in the gateway's Workload",
    ]);
    return { key: entry.key, address: true };
  };
  return readActions(filter, config, scope, draft).map(({ requests, entries }) => ({
    requests,
    entries: entries.map(withAddress),
  }));
}

/** The actions of `config` replace those of a route, which replace those of its virtual host. */
function readActions(
  filter: Patch,
  config: ProtoMessage,
  scope: Requests,
  draft: Draft,
): Descriptor[] {
  // A route's settings of the global filter have no stage.
  const stage = (filter.type === "ratelimit" ? filter.config : config).count("stage") ?? 0;
  const inheritance = config.oneOf("vh_rate_limits", ["OVERRIDE", "INCLUDE", "IGNORE"]);
  if (config.has("rate_limits")) return readRateLimits(config, scope, stage);
  let inheriting = inheritance === "IGNORE" ? [] : scope;
  return routePatchesOf(filter, draft).flatMap((patch) => {
    const isRoute = patch.applyTo === "HTTP_ROUTE";
    const holder = actionsHolder(patch);
    if (!holder.has("rate_limits")) return [];
    const requests = readRequests(patch, draft);
    if (isRoute && !holder.flag("include_vh_rate_limits") && inheritance !== "INCLUDE")
      inheriting = and(inheriting, not(requests));
    return readRateLimits(holder, and(requests, isRoute ? scope : inheriting), stage);
  });
}

/** The requests in which an entry has this value. Without a value: those in which it has any. */
export function withValue(entry: Entry, value: string | undefined): Requests {
  if (entry.value !== undefined) return (value ?? entry.value) === entry.value ? ALL : [];
  if (entry.address) return value === undefined ? ALL : where("remote.ip", value);
  const pattern = value === undefined ? "*" : literal(value);
  return entry.header === undefined
    ? where(`request.auth.claims${entry.claim}`, pattern)
    : headerIn(entry.header, pattern);
}

/** The `by` of a limit that has one bucket for each value of these entries. */
export function bucketsBy(entries: readonly Entry[]) {
  const sources = entries.flatMap(({ key: _key, value: _value, ...source }) =>
    Object.entries(source),
  );
  if (new Map(sources).size < sources.length)
    throw new Untranslatable("a limit counts by at most one header and one claim");
  return sources.length === 0 ? undefined : Object.fromEntries(sources);
}
