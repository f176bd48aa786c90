// Orders a workload's plug-ins as Istio does. TrafficExtensions and WasmPlugins take their places
// between the built-in filters by phase and priority. EnvoyFilters then patch that list.
import {
  CORS_FILTER,
  EXT_AUTHZ_FILTER,
  FAULT_FILTER,
  type FilterPatch,
  JWT_FILTER,
  RBAC_FILTER,
  ROUTER_FILTER,
  readPatches,
  STATS_FILTER,
} from "#agent/api/extensions/envoy-patches.ts";
import type { PluginCode } from "#agent/api/extensions/plugin-code.ts";
import { extensionCode } from "#agent/api/extensions/plugin-resources.ts";
import { targetingOf } from "#agent/api/resource.ts";
import type { ProblemList, Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { Sources } from "#agent/policy/compile/inputs/sources.ts";
import type { PluginConfig, PluginMatch } from "#agent/policy/plugins.ts";
import type { PolicyScope } from "#agent/policy/policy-scope.ts";
import type { Policy } from "./policy-targets.ts";

export interface ChainInputs {
  readonly sources: Pick<Sources, "TrafficExtension" | "EnvoyFilter">;
  readonly rootNamespace: string;
  readonly problems: ProblemList;
  /** Undefined: the resource does not apply. */
  scopeOf(policy: Policy): PolicyScope | undefined;
}

export interface ChainPlugin extends Pick<PluginConfig, "match" | "phase" | "followsCors"> {
  readonly rule: Rule<unknown>;
  readonly scope: PolicyScope;
  /** Undefined: its EXTENSION_CONFIG is missing. */
  readonly code: PluginCode | undefined;
  /** Those of the resource that has the code. */
  readonly annotations: Rule<unknown>["annotations"];
}

interface Entry {
  /** The filter's name in Envoy. */
  readonly name: string;
  /** For a built-in filter: the phase of the plug-ins before it. */
  readonly phase: PluginConfig["phase"];
  readonly plugin?: Omit<ChainPlugin, "phase">;
}

const ALL = ["inbound", "outbound", "gateway"] as const;
/** Istio counts a gateway as a client (`workloadModeForListenerClass`). */
const LISTENERS = {
  UNDEFINED: ALL,
  CLIENT_AND_SERVER: ALL,
  CLIENT: ["outbound", "gateway"],
  SERVER: ["inbound"],
  ANY: ALL,
  SIDECAR_INBOUND: ["inbound"],
  SIDECAR_OUTBOUND: ["outbound"],
  GATEWAY: ["gateway"],
} as const;
const PHASES = {
  AUTHN: "authn",
  AUTHZ: "authz",
  STATS: "stats",
  UNSPECIFIED: "router",
  UNSPECIFIED_PHASE: "router",
} as const;

/** The order of `buildHTTPConnectionManager` in Istio. A phase stands for its extensions. */
const BUILT_IN: readonly (Entry | Entry["phase"])[] = [
  { name: EXT_AUTHZ_FILTER, phase: "first" },
  "authn",
  { name: JWT_FILTER, phase: "authn" },
  "authz",
  { name: RBAC_FILTER, phase: "authz" },
  "stats",
  { name: "the end of the STATS phase", phase: "stats" },
  "router",
  { name: FAULT_FILTER, phase: "stats" },
  { name: CORS_FILTER, phase: "stats" },
  { name: STATS_FILTER, phase: "stats" },
  { name: ROUTER_FILTER, phase: "router" },
];

export function pluginChain(inputs: ChainInputs) {
  const extensions = extensionEntries(inputs);
  const chain = BUILT_IN.flatMap((step) =>
    typeof step === "string" ? extensions.filter(({ phase }) => phase === step) : step,
  );
  const patches = patchesOf(inputs);
  for (const patch of patches) {
    if (patch.is !== "filter" || isSpareVariant(patch, patches, chain)) continue;
    const { rule, scope, name } = patch;
    const warn = (reason: string) => inputs.problems.warn(rule.title, "spec.configPatches", reason);
    const origin = patch.code
      ? patch
      : patches.filter((one) => one.is === "extension").findLast((one) => one.name === name);
    if (origin === undefined)
      warn(`refer to the missing EXTENSION_CONFIG \`${name}\`, so requests fail: add it`);
    const match = matchOf(patch.context, patch.port === undefined ? [] : [patch.port]);
    const plugin = {
      rule,
      scope,
      match,
      code: withRoutes(origin?.code, patch, patches),
      annotations: origin?.rule.annotations,
    };
    const at = positionOf(patch, chain, warn);
    chain.splice(at, 0, { name, phase: chain[at]?.phase ?? "router", plugin });
  }
  return {
    plugins: pluginsIn(chain),
    clusters: patches.filter((one) => one.is === "cluster"),
  };
}

function pluginsIn(chain: readonly Entry[]): ChainPlugin[] {
  const cors = chain.findIndex(({ name, plugin }) => !plugin && name === CORS_FILTER);
  // A plug-in that runs before the rate limits takes all earlier ones with it.
  const lastBeforeLimits = chain.findLastIndex(({ plugin, phase }) => plugin && phase === "stats");
  return chain.flatMap(({ plugin, phase }, position): ChainPlugin[] =>
    plugin
      ? [
          {
            ...plugin,
            phase: phase === "router" && position < lastBeforeLimits ? "stats" : phase,
            followsCors: position > cors || undefined,
          },
        ]
      : [],
  );
}

const matchOf = (mode: keyof typeof LISTENERS, ports: readonly number[]): PluginMatch[] =>
  LISTENERS[mode].map((listener) => (ports.length === 0 ? { listener } : { listener, ports }));

/** istiod's default for an extension. An EnvoyFilter's default is 0. */
const LOWEST_PRIORITY = -(2 ** 31);

function extensionEntries({ sources, scopeOf, rootNamespace }: ChainInputs): Entry[] {
  const rankOf = ({ namespace }: Rule<unknown>): number => (namespace === rootNamespace ? 1 : 0);
  return sources.TrafficExtension.toSorted(
    (a, b) =>
      (b.spec.priority ?? LOWEST_PRIORITY) - (a.spec.priority ?? LOWEST_PRIORITY) ||
      rankOf(a) - rankOf(b),
  ).flatMap((rule) => {
    const scope = scopeOf(rule);
    if (scope === undefined) return [];
    const { spec, annotations } = rule;
    const match = (spec.match?.length ? spec.match : [{}]).flatMap(({ mode, ports = [] }) =>
      matchOf(
        mode ?? "UNDEFINED",
        ports.map(({ number }) => number),
      ),
    );
    const kind = "url" in spec ? "wasmplugin" : "trafficextension";
    return {
      name: `extensions.istio.io/${kind}/${rule.namespace}.${rule.name}`,
      phase: PHASES[spec.phase ?? "UNSPECIFIED"],
      plugin: { rule, scope, match, code: extensionCode(spec), annotations },
    };
  });
}

function patchesOf({ sources, scopeOf, rootNamespace }: ChainInputs) {
  const rankOf = ({ namespace }: Rule<unknown>): number => (namespace === rootNamespace ? 0 : 1);
  return sources.EnvoyFilter.toSorted(
    (a, b) => (a.spec.priority ?? 0) - (b.spec.priority ?? 0) || rankOf(a) - rankOf(b),
  ).flatMap((rule) => {
    const scope = scopeOf({ ...rule, spec: targetingOf({ ...rule, kind: "EnvoyFilter" }) });
    if (scope === undefined) return [];
    return readPatches(rule.spec.configPatches).patches.map((patch) => ({ ...patch, rule, scope }));
  });
}

type ScopedPatch = ReturnType<typeof patchesOf>[number];

/** Gives an external processor the overrides that name its filter, unless they have other `targetRefs`. */
function withRoutes(
  code: PluginCode | undefined,
  { name, scope }: ScopedPatch & FilterPatch,
  patches: readonly ScopedPatch[],
) {
  if (code?.is !== "ext_proc") return code;
  const routes = patches
    .filter((patch) => patch.is === "route")
    .filter(
      (patch) =>
        patch.scope.ports === undefined || JSON.stringify(patch.scope) === JSON.stringify(scope),
    )
    .toSorted((a, b) => a.level - b.level)
    .flatMap(({ overrides }) => overrides.get(name) ?? []);
  return { ...code, settings: { ...code.settings, routes } };
}

/**
 * A resource can insert one filter next to several neighbours, of which each installation has one.
 * The filter then runs once, also if all of them are missing.
 */
function isSpareVariant(
  patch: ScopedPatch & FilterPatch,
  patches: readonly ScopedPatch[],
  chain: readonly Entry[],
): boolean {
  const hasNeighbour = ({ neighbour }: FilterPatch) =>
    neighbour === undefined || chain.some(({ name }) => name === neighbour);
  if (hasNeighbour(patch)) return false;
  const keyOf = ({ name, context, port, code }: FilterPatch) =>
    JSON.stringify([name, context, port, { ...code, path: [] }]);
  const variants = patches
    .filter((other) => other.is === "filter")
    .filter((other) => other.rule === patch.rule && keyOf(other) === keyOf(patch));
  return variants[0] !== patch || variants.some(hasNeighbour);
}

function positionOf(
  { neighbour, isAfter }: FilterPatch,
  chain: readonly Entry[],
  warn: (reason: string) => void,
): number {
  if (neighbour === undefined) return 0;
  const at = chain.findIndex(({ name }) => name === neighbour);
  if (at >= 0) return isAfter ? at + 1 : at;
  // Istio drops such a patch. That would silently remove a plug-in that restricts access.
  warn(
    `name the filter \`${neighbour}\`, which is not in the chain: the plug-in runs just before routing`,
  );
  return chain.length - 1;
}
