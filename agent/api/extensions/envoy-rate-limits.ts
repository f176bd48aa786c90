// Prints the RateLimit that corresponds to an EnvoyFilter with Envoy's local or global HTTP rate
// limit. A comment names each setting that has no equivalent, so that none is lost silently.
// https://istio.io/latest/docs/tasks/policy-enforcement/rate-limit/
import { stringify } from "yaml";
import { typeOf } from "#agent/api/kinds.ts";
import { canonicalJson } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import {
  type Descriptor,
  type Operation,
  operationOfEntries,
  readDescriptor,
} from "./envoy-descriptors.ts";
import { readPatches } from "./envoy-patches.ts";
import { ProtoMessage } from "./proto-json.ts";

const LOCAL_FILTER = "envoy.filters.http.local_ratelimit";
const GLOBAL_TYPE = /\.http\.rate_?limit\.v\d\.RateLimit$/;
const PROVIDER = "ratelimit";
/** Bounds the patches and descriptors that are compared with each other. */
const ITEMS_MAX = 64;

interface LimitPatch {
  readonly root: ProtoMessage;
  readonly scope: Operation;
  readonly local: ProtoMessage | undefined;
  readonly global: ProtoMessage | undefined;
  readonly descriptors: readonly Descriptor[];
}

/**
 * Returns a RateLimit in YAML for each set of workloads that these EnvoyFilters limit, with the first
 * of its filters. One limit often spans two EnvoyFilters. The documents need not be valid.
 */
export function equivalentRateLimits<T extends { readonly document: unknown }>(
  filters: readonly T[],
): (readonly [first: T, yaml: string])[] {
  const limiting = filters
    .map((origin) => ({ origin, ...readFilter(origin.document) }))
    .filter(({ patches }) => patches.flatMap(readLimitPatch).length > 0);
  return [...Map.groupBy(limiting, ({ targets }) => targets).values()].flatMap((group) =>
    group.slice(0, 1).map((first) => [first.origin, translate(first, group)] as const),
  );
}

type Filter = ReturnType<typeof readFilter>;

function translate(own: Filter, group: readonly Filter[]): string {
  const written = group.flatMap(({ patches }) => patches).slice(0, ITEMS_MAX);
  const patches = written.flatMap(readLimitPatch);
  const notes = new Set(own.hasTargetRefs ? ["Add a selector in place of targetRefs."] : []);
  const descriptors = patches.flatMap((one) => one.descriptors).slice(0, ITEMS_MAX);
  const limits = patches
    .flatMap(({ local, scope }) => (local ? localLimits(local, scope, descriptors, notes) : []))
    .map((limit, i) => ({ name: `limit-${i + 1}`, ...limit }));
  const global = patches.find((one) => one.global)?.global;
  if (global ? descriptors.length === 0 : limits.length === 0)
    return "# This is only a part of a rate limit. Put all of its EnvoyFilters into one file to get the RateLimit.";
  if (patches.some(({ scope }) => scope.ports !== undefined))
    notes.add(
      "`ports` are those of the app or the gateway: replace a service's port by its targetPort.",
    );
  const spec = {
    selector: own.labels && { matchLabels: own.labels },
    limits: limits.length === 0 ? undefined : limits,
    external: global && externalLimit(global, descriptors),
  };
  const metadata = { name: own.name, namespace: own.namespace };
  const documents = [
    { ...typeOf("RateLimit"), metadata, spec },
    ...(global ? [meshConfig(global, written, notes)] : []),
  ];
  for (const { root } of patches)
    for (const path of [...root.unread(), ...root.findings.map((one) => one.path)])
      notes.add(`Not translated: ${path.join(".").replace(/[^ -~]/g, "?")}`);
  const yaml = documents
    .map((one) => stringify(one, { aliasDuplicateObjects: false }))
    .join("---\n");
  return [...[...notes].map((note) => `# ${note}`), yaml.trimEnd()].join("\n");
}

function readFilter(document: unknown) {
  const root = new ProtoMessage(document);
  const [metadata, spec] = [root.message("metadata"), root.message("spec")];
  const namespace = metadata.text("namespace") ?? "default";
  const labels = spec.message("workload_selector").value("labels");
  return {
    name: metadata.text("name"),
    namespace,
    labels,
    hasTargetRefs: spec.has("target_refs"),
    targets: canonicalJson([namespace, labels, spec.value("target_refs")]),
    patches: [spec.value("config_patches")].flat().slice(0, ITEMS_MAX),
  };
}

function readLimitPatch(written: unknown): LimitPatch[] {
  const root = new ProtoMessage(written);
  const patch = root.message("patch");
  const value = patch.message("value");
  if (root.text("apply_to") === "NETWORK_FILTER" || patch.text("operation") === "REMOVE") return [];
  const scope = readScope(root.message("match"));
  const perRoute = value.message("typed_per_filter_config");
  const { type, message } = perRoute.has(LOCAL_FILTER)
    ? perRoute.any(LOCAL_FILTER)
    : value.any("typed_config");
  const isLocal =
    value.text("name") === LOCAL_FILTER || type.endsWith(".http.local_ratelimit.v3.LocalRateLimit");
  const global = GLOBAL_TYPE.test(type) ? message : undefined;
  const actions = [value, value.message("route"), message].flatMap((one) =>
    one.list("rate_limits"),
  );
  const descriptors = actions
    .map((one) => readDescriptor(one, scope))
    .filter(({ entries }) => entries.length > 0);
  message.text("stat_prefix");
  return isLocal || global || actions.length > 0
    ? [{ root, scope, local: isLocal ? message : undefined, global, descriptors }]
    : [];
}

function readScope(match: ProtoMessage): Operation {
  // A RateLimit counts incoming requests, unless it names the called services.
  match.oneOf("context", ["SIDECAR_INBOUND", "GATEWAY"]);
  if (!match.has("context")) match.reject("context (ANY also counts outgoing requests)", "");
  const [listener, routes] = [match.message("listener"), match.message("route_configuration")];
  listener.message("filter_chain").value("filter");
  const host = routes.message("vhost");
  host.message("route").oneOf("action", ["ANY", "ROUTE"]);
  // Istio names a virtual host `inbound|http|PORT` or `HOST:PORT`.
  const name = host.text("name") || "*";
  const [, domain = "*", number] = /^(?:inbound\|http\||(.+):)(\d+)$/.exec(name) ?? [name, name];
  const port = listener.count("port_number") ?? routes.count("port_number") ?? number;
  return {
    ...(domain === "*"
      ? {}
      : { hosts: domain.startsWith("*") ? [domain] : [domain, `${domain}:*`] }),
    ...(port ? { ports: [String(port)] } : {}),
  };
}

const toOf = (operation: Operation) =>
  Object.keys(operation).length === 0 ? undefined : [{ operation }];
const headersOf = (filter: ProtoMessage) =>
  filter.text("enable_x_ratelimit_headers") === "DRAFT_VERSION_03" || undefined;

function localLimits(
  filter: ProtoMessage,
  scope: Operation,
  descriptors: readonly Descriptor[],
  notes: Set<string>,
) {
  if (!filter.has("token_bucket")) return [];
  const share =
    shareOf(filter.message("filter_enabled")) * shareOf(filter.message("filter_enforced"));
  if (share < 1)
    notes.add(
      `Envoy enforces this limit for ${share * 100} % of requests (filter_enabled, filter_enforced). Remove dryRun to enforce it for all.`,
    );
  const limitOf = (holder: ProtoMessage, operation: Operation) => {
    const bucket = holder.message("token_bucket");
    return {
      to: toOf(operation),
      requests: bucket.count("tokens_per_fill") ?? 1,
      per: bucket.text("fill_interval"),
      burst: bucket.count("max_tokens"),
      dryRun: share < 1 || undefined,
      responseHeaders: headersOf(filter),
    };
  };
  const specific = filter.list("descriptors").flatMap((one) => {
    const operation = operationOfEntries(one.list("entries"), descriptors);
    return operation === undefined ? [] : limitOf(one, { ...scope, ...operation });
  });
  return [limitOf(filter, scope), ...specific];
}

const DENOMINATORS = { HUNDRED: 100, TEN_THOUSAND: 10_000, MILLION: 1_000_000 };

/** A RuntimeFractionalPercent, which is 0 by default. */
function shareOf(percent: ProtoMessage): number {
  percent.text("runtime_key");
  const fraction = percent.message("default_value");
  const denominator =
    fraction.oneOf("denominator", ["HUNDRED", "TEN_THOUSAND", "MILLION"]) ?? "HUNDRED";
  return Math.min(1, (fraction.count("numerator") ?? 0) / DENOMINATORS[denominator]);
}

const externalLimit = (filter: ProtoMessage, descriptors: readonly Descriptor[]) => ({
  provider: { name: PROVIDER },
  domain: filter.text("domain"),
  responseHeaders: headersOf(filter),
  descriptors: descriptors.map(({ operation, entries }) => ({ to: toOf(operation), entries })),
});

function meshConfig(filter: ProtoMessage, patches: readonly unknown[], notes: Set<string>) {
  const service = filter.message("rate_limit_service");
  service.text("transport_api_version");
  const cluster = service.message("grpc_service").message("envoy_grpc").text("cluster_name") ?? "";
  const added = readPatches(patches)
    .patches.filter((one) => one.is === "cluster")
    .find(({ name }) => name === cluster);
  const [, port = added?.port, host = added?.host] =
    /^outbound\|(\d+)\|[^|]*\|(.+)$/.exec(cluster) ?? [];
  notes.add(
    "Add the provider to your MeshConfig, if you have one. `limits` with `scope: MESH` need no such service.",
  );
  if (host === undefined)
    notes.add("Set the provider's service and port: its cluster is defined elsewhere.");
  const envoyRateLimit = {
    service: host ?? PROVIDER,
    port: Number(port ?? 8081),
    timeout: filter.text("timeout") ?? "20ms",
    failOpen: filter.value("failure_mode_deny") !== true,
  };
  return {
    ...typeOf("MeshConfig"),
    metadata: { name: "mesh", namespace: ROOT_NAMESPACE },
    spec: { extensionProviders: [{ name: PROVIDER, envoyRateLimit }] },
  };
}
