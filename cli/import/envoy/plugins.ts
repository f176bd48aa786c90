// Rewrites the patches that add Lua and Wasm filters into the form that `meshctl apply` accepts.

import {
  AFTER_ROUTER,
  CONNECTION_MANAGER,
  EXT_AUTHZ_FILTER,
  JWT_FILTER,
  RBAC_FILTER,
  ROUTER_FILTER,
  readPatches,
  STATS_FILTER,
} from "#agent/api/extensions/envoy-patches.ts";
import { qualifiedUrl, REGISTRY_ADVICE } from "#agent/api/extensions/module-source.ts";
import { pluginCodesOf } from "#agent/api/extensions/plugin-resources.ts";
import { titleOf } from "#agent/api/resource.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import type { Mapping } from "#agent/api/schema/document.ts";
import { NO_ACTION } from "#cli/import/losses.ts";
import { declareCluster } from "./clusters.ts";
import { type Draft, merged } from "./draft.ts";
import { readProcessorFilter } from "./ext-proc.ts";
import { type Patch, shortType, Untranslatable, unsupported } from "./patch.ts";
import { ALL, isAll } from "./requests.ts";
import { equivalentPorts, readListenerPort, readVariants } from "./scope.ts";

export const isPlugin = ({ type, value }: Patch): boolean =>
  type === "lua" || type === "wasm" || type === "extproc" || value.has("config_discovery");

export function translatePlugin(patch: Patch, draft: Draft): void {
  const { applyTo } = patch;
  const filterClass = patch.root.message("patch").value("filter_class");
  // The listener's name, which the result omits, can imply the context.
  const context = patch.context === "SIDECAR_INBOUND" ? patch.context : patch.match.text("context");
  const { operation, name } = readPosition(patch, draft);
  const filter = name ? { name: CONNECTION_MANAGER, subFilter: { name } } : undefined;
  const port = readListenerPort(patch);
  const isScript = patch.type === "lua" && !patch.value.has("config_discovery");
  const value = isScript ? readScript(patch, draft) : readModule(patch, draft);
  for (const portNumber of port ? equivalentPorts(patch, port) : [undefined]) {
    const listener = { portNumber, filterChain: { filter } };
    patch.replacements.push({
      applyTo,
      match: merged({}, { context, listener }),
      patch: { operation, filterClass, value },
    });
  }
  const { findings } = readPatches(JSON.parse(JSON.stringify(patch.replacements)));
  if (findings.some(({ reason }) => reason === AFTER_ROUTER)) {
    patch.replacements.length = 0;
    patch.reportsFields = false;
    draft.report(patch, [
      "differs",
      "left out: the filter follows the router, where Envoy passes it no request either",
      "remove the patch, or write INSERT_BEFORE to run it",
    ]);
    return;
  }
  for (const { path, reason } of findings.filter(
    (finding) => finding.severity === "warning" && finding.path.includes("value"),
  ))
    draft.report(patch, ["unused", reason, NO_ACTION], [...patch.root.path, ...path.slice(2)]);
}

export const luaFilter = (name: string, source: string): Mapping => ({
  name,
  typed_config: {
    "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
    default_source_code: { inline_string: source },
  },
});

function readScript(patch: Patch, draft: Draft): Mapping {
  const { config } = patch;
  rejectRouteSettings(patch, draft);
  const source =
    config.message("default_source_code").text("inline_string") ?? config.text("inline_code");
  return luaFilter(patch.name, source ?? unsupported(config));
}

function rejectRouteSettings(patch: Patch, draft: Draft): void {
  const variants = readVariants(patch, draft, ALL);
  if (!variants.some(({ requests, override }) => isAll(requests) && override === undefined))
    throw new Untranslatable(
      "a script or module cannot be restricted to routes",
      "remove the routes' settings, and test the host and the path in the plug-in",
    );
}

function readModule(patch: Patch, draft: Draft): unknown {
  if (patch.type === "extproc" && !patch.value.has("config_discovery"))
    return readProcessorFilter(patch, draft);
  if (patch.config.at("config.vm_config").text("runtime") === "envoy.wasm.runtime.null")
    throw new Untranslatable(
      "the module is compiled into Istio's proxy",
      "build it for proxy-wasm, and name it in a WasmPlugin",
    );
  rejectRouteSettings(patch, draft);
  if (
    patch.value.has("config_discovery") &&
    !draft.patches.some(
      (other) =>
        other.applyTo === "EXTENSION_CONFIG" && other.name === patch.name && isPlugin(other),
    )
  )
    throw new Untranslatable(
      "the input has no EXTENSION_CONFIG with a Lua or Wasm filter of this name",
      "add its EnvoyFilter to the input",
    );
  if (patch.config.at("config.vm_config.code.local").has("filename"))
    draft.report(patch, [
      "todo",
      "the config server reads the module's file",
      "put it into the server's --plugin-dir, and write that path",
    ]);
  return patch.root.message("patch").copy("value");
}

export function reportImagesWithoutRegistry(draft: Draft): void {
  const defaultRegistry = draft.all("MeshConfig")[0]?.spec.defaultImageRegistry;
  for (const resource of draft.resources)
    for (const code of pluginCodesOf(resource))
      if (code.is === "wasm" && qualifiedUrl(code.module, defaultRegistry) === undefined)
        draft.losses.push({
          entry: titleOf(resource),
          path: ["spec", ...code.path].join("."),
          effect: "todo",
          reason: "the image names no registry",
          hint: REGISTRY_ADVICE,
        });
}

const isInsertedFirst = ({ operation, neighbour }: Patch): boolean =>
  operation === "INSERT_FIRST" || (operation === "INSERT_BEFORE" && neighbour === "");

/** The HTTP filters of a patch's workloads in Envoy's order. A text is one of Istio's own filters. */
type Chain = readonly (Patch | string)[];

export function envoyChain(own: Patch, draft: Draft): Chain {
  const chain: (Patch | string)[] = [
    JWT_FILTER,
    RBAC_FILTER,
    "grpc_web",
    "grpc_stats",
    "istio.alpn",
    "fault",
    "cors",
    STATS_FILTER,
    ROUTER_FILTER,
  ];
  for (const patch of draft.patches) {
    if (
      patch.applyTo !== "HTTP_FILTER" ||
      !patch.isInsertion ||
      !(patch.covers(own) || own.covers(patch))
    )
      continue;
    const { operation, neighbour } = patch;
    const found = chain.findLastIndex(
      (filter) =>
        shortType(typeof filter === "string" ? filter : filter.name) === shortType(neighbour),
    );
    chain.splice(
      isInsertedFirst(patch) ? 0 : found + Number(found >= 0 && operation === "INSERT_AFTER"),
      0,
      patch,
    );
  }
  return chain;
}

interface Position {
  readonly operation: string;
  /** The neighbour. */
  readonly name?: string | undefined;
}

/** The agent's steps have a fixed order. This reports a plug-in that cannot keep its place among them. */
function readPosition(patch: Patch, draft: Draft): Position {
  const { operation } = patch;
  if (patch.applyTo !== "HTTP_FILTER") return { operation: patch.isInsertion ? "ADD" : operation };
  const chain = envoyChain(patch, draft);
  const precedes = (filter: Patch | string) => chain.indexOf(patch) < chain.indexOf(filter);
  const others = chain.filter((filter) => typeof filter !== "string");
  const seesRequests =
    patch.type !== "lua" || JSON.stringify(patch.written).includes("envoy_on_request");
  const position = seesRequests ? positionAtAuthorizer(patch, chain, draft) : undefined;
  const runsFirst = position !== undefined && position.operation !== "INSERT_AFTER";
  const runsBefore: Record<string, boolean> = {
    extauthz: runsFirst,
    jwtauthn: runsFirst || precedes(JWT_FILTER),
    rbac: runsFirst || precedes(RBAC_FILTER),
  };
  for (const other of others) {
    const isOwnNeighbour = other.type !== "extauthz" && other.type === shortType(patch.neighbour);
    if (seesRequests && !isOwnNeighbour && runsBefore[other.type] === !precedes(other))
      draft.report(patch, [
        "differs",
        `the plug-in and ${other.name} run in the opposite order`,
        "check that neither needs the other's result",
      ]);
  }
  return position ?? { operation, name: neighbourBeforeLimits(patch, chain) };
}

/** A plug-in often computes the header by which a later limit counts. */
function neighbourBeforeLimits(patch: Patch, chain: Chain): string | undefined {
  const later = chain.slice(chain.indexOf(patch));
  const precedesLimit = later.some(
    (filter) => typeof filter !== "string" && filter.type.endsWith("ratelimit"),
  );
  return precedesLimit && patch.operation === "INSERT_BEFORE" && !later.includes(STATS_FILTER)
    ? STATS_FILTER
    : patch.neighbour || undefined;
}

/** Keeps a plug-in on its side of ext_authz. Undefined if it needs no move, or cannot move. */
function positionAtAuthorizer(patch: Patch, chain: Chain, draft: Draft): Position | undefined {
  const { operation, neighbour } = patch;
  const own = chain.indexOf(patch);
  const authorizer = chain.findLastIndex(
    (filter) => typeof filter !== "string" && filter.type === "extauthz",
  );
  if (isInsertedFirst(patch) && authorizer >= 0)
    return own < authorizer ? { operation } : { operation: "INSERT_AFTER", name: EXT_AUTHZ_FILTER };
  const namesAuthorizer = operation === "INSERT_BEFORE" && shortType(neighbour) === "extauthz";
  if (!namesAuthorizer && !(own < authorizer && canRunFirst(patch, chain, draft))) return undefined;
  // An authorizer of the input reports its own use of metadata.
  if (authorizer < 0 && setsMetadata(patch))
    draft.report(patch, [
      "opens",
      "the script sets dynamic metadata, which an external authorizer does not get",
      "if the authorizer needs it, send it in a header that the script always replaces",
    ]);
  if (own > chain.indexOf(JWT_FILTER))
    draft.report(patch, [
      needsClaims(patch, draft) ? "differs" : "todo",
      "like external authorization, the plug-in runs before tokens are verified and policies apply",
      "check that it needs no verified claims, and that it may see denied requests",
    ]);
  return { operation: "INSERT_BEFORE", name: EXT_AUTHZ_FILTER };
}

function setsMetadata({ written }: Patch): boolean {
  const text = JSON.stringify(written);
  return text.includes("dynamicMetadata") && /:\s*set\s*\(/.test(text);
}

const needsClaims = ({ root, filter }: Patch, draft: Draft): boolean =>
  /(?:jwt|istio)_authn/.test(JSON.stringify(root.message("patch").value("value"))) ||
  draft
    .all("RequestAuthentication")
    .some(
      ({ metadata: { namespace } }) =>
        namespace === filter.namespace || [namespace, filter.namespace].includes(ROOT_NAMESPACE),
    );

/**
 * An added ext_authz filter becomes the chain's first step. A plug-in before it can move too, if it
 * passes no check on the way, and the moved plug-ins keep their order.
 */
function canRunFirst(patch: Patch, chain: Chain, draft: Draft): boolean {
  const earlier = chain.slice(0, chain.indexOf(patch) + 1);
  return earlier.every((filter, position) => {
    if (typeof filter === "string") return true;
    if (!isPlugin(filter)) return !["jwtauthn", "rbac", "oauth2"].includes(filter.type);
    if (position > chain.indexOf(JWT_FILTER) && needsClaims(filter, draft)) return false;
    return isInsertedFirst(filter) || draft.patches.indexOf(filter) <= draft.patches.indexOf(patch);
  });
}

/** Keeps the name of an added cluster for the calls of plug-ins, unless only built-in filters use it. */
export function translateAddedCluster(patch: Patch, draft: Draft): void {
  const users = draft.patches.filter(
    (other) => other.applyTo !== "CLUSTER" && JSON.stringify(other.written).includes(patch.name),
  );
  if (users.length > 0 && !users.some((user) => isPlugin(user) && user.type !== "extproc")) {
    // A filter that needs the cluster has read its address. The others have a URL, or need no service.
    patch.reportsFields = !patch.value
      .unread()
      .some((path) => /^(?:load_?assignment|hosts)$/i.test(String(path.at(-1))));
    if (!patch.reportsFields)
      draft.report(patch, ["unused", "the result does not use this cluster", NO_ACTION]);
    return;
  }
  const { service, port } = declareCluster(patch, draft);
  const endpoint = { address: { socket_address: { address: service, port_value: port } } };
  const value: Mapping = {
    name: patch.name,
    load_assignment: { endpoints: [{ lb_endpoints: [{ endpoint }] }] },
  };
  patch.replacements.push({ applyTo: "CLUSTER", patch: { operation: "ADD", value } });
}
