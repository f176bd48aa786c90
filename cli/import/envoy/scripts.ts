// Writes Lua: a condition around a script for some routes, and scripts that edit headers. A script
// applies to the patch's workloads whatever their routes are, which a VirtualService cannot.
import { ROUTER_FILTER } from "#agent/api/extensions/envoy-patches.ts";
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import type { Mapping } from "#agent/api/schema/document.ts";
import type { Draft } from "./draft.ts";
import { type Patch, Untranslatable } from "./patch.ts";
import { type Condition, isAll, type Requests } from "./requests.ts";
import { readEnabled, readRequests } from "./scope.ts";

export const luaFilter = (name: string, source: string): Mapping => ({
  name,
  typed_config: {
    "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
    default_source_code: { inline_string: source },
  },
});

const quoted = (text: string): string =>
  `"${Buffer.from(text)
    .toString("latin1")
    .replace(/[^ -~]|["\\]/g, (byte) => `\\${String(byte.charCodeAt(0)).padStart(3, "0")}`)}"`;

const header = (name: string): string => `handle:headers():get(${quoted(name)})`;

const ATTRIBUTES: Record<string, string> = {
  hosts: `(${header(":authority")} or ""):lower():gsub("%.$", ""):gsub("%.:", ":")`,
  methods: header(":method"),
  paths: `(${header(":path")} or ""):match("^[^?]*")`,
  ports: 'handle:streamInfo():downstreamLocalAddress():match("%d+$")',
  "connection.sni": "handle:streamInfo():requestedServerName():lower()",
};

function luaCondition({ key, values, isNegated }: Condition): string {
  const patterns = values.map((value) =>
    quoted(`^${value.replace(/[\^$()%.[\]+?-]/g, "%$&").replace("*", ".*")}$`),
  );
  const attribute = ATTRIBUTES[key] ?? header(key.slice("request.headers[".length, -1));
  return `${isNegated ? "not " : ""}matches(${attribute}, {${patterns.join(", ")}})`;
}

/** Appends code that runs the script only for these requests and their responses. */
export function restricted(source: string, requests: Requests, patch: Patch, variant = 0): string {
  if (isAll(requests)) return source;
  const id = quoted([patch.filter.title, patch.root.path.at(-1), variant].join(" "));
  return `${source}
-- Added by the import: runs the functions above only for the patched routes.
local on_request, on_response = envoy_on_request, envoy_on_response
local function matches(value, patterns)
  for _, pattern in ipairs(patterns) do
    if value and value:find(pattern) then return true end
  end
end
function envoy_on_request(handle)
  if ${requests.map((conditions) => conditions.map(luaCondition).join("\n    and ")).join("\n  or ") || "false"} then
    handle:streamInfo():dynamicMetadata():set(${id}, "matched", true)
    if on_request then on_request(handle) end
  end
end
function envoy_on_response(handle)
  if on_response and handle:streamInfo():dynamicMetadata():get(${id}) then on_response(handle) end
end
`;
}

/** Plug-ins cannot change these. */
const PROTECTED =
  /^(?:x-forwarded-(?:for|client-cert)|x-ironmesh-.*|(?:proxy-)?connection|keep-alive|te|transfer-encoding|upgrade|expect|:.*)$/;
const OPERATORS: Record<string, string> = {
  "%%": '"%"',
  "%PROTOCOL%": "handle:streamInfo():protocol()",
  "%REQUESTED_SERVER_NAME%": "handle:streamInfo():requestedServerName()",
  "%DOWNSTREAM_REMOTE_ADDRESS%": "handle:streamInfo():downstreamRemoteAddress()",
  "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%":
    'handle:streamInfo():downstreamRemoteAddress():match("^%[?(.-)%]?:%d+$")',
};
type Direction = "request" | "response";

function editableName(name = ""): string {
  if (name === "" || PROTECTED.test(name.toLowerCase().replaceAll("_", "-")))
    throw new Untranslatable(
      `a plug-in cannot change the header \`${name}\``,
      "write `headers` in a VirtualService",
    );
  return quoted(name);
}

function luaValue(format: string, direction: Direction): string {
  const parts = format
    .split(/(%[^%]*%)/)
    .filter(Boolean)
    .map((part) => {
      if (!part.includes("%")) return quoted(part);
      const [, name] =
        (direction === "request" ? /^%REQ\(([^?]+)\)%$/ : /^%RESP\(([^?]+)\)%$/).exec(part) ?? [];
      const value = name === undefined ? OPERATORS[part] : `(${header(name)} or "")`;
      if (value === undefined)
        throw new Untranslatable(
          "a header's value has an operator that scripts lack",
          "write `headers` in a VirtualService",
        );
      return value;
    });
  return parts.join(" .. ") || '""';
}

const removal = (name: string | undefined): string =>
  `handle:headers():remove(${editableName(name)})`;

/** Reads a HeaderValueOption. */
function addition(option: ProtoMessage, direction: Direction): string {
  const name = editableName(option.message("header").text("key"));
  const value = luaValue(option.message("header").text("value") ?? "", direction);
  const action = option.oneOf("append_action", [
    "APPEND_IF_EXISTS_OR_ADD",
    "ADD_IF_ABSENT",
    "OVERWRITE_IF_EXISTS_OR_ADD",
    "OVERWRITE_IF_EXISTS",
  ]);
  const method =
    option.flag("append") === false || action?.startsWith("OVERWRITE") ? "replace" : "add";
  const conditions = [
    !/^"[^"]/.test(value) && `${value} ~= ""`,
    action === "ADD_IF_ABSENT" && `not handle:headers():get(${name})`,
    action === "OVERWRITE_IF_EXISTS" && `handle:headers():get(${name})`,
  ].filter(Boolean);
  const statement = `handle:headers():${method}(${name}, ${value})`;
  return conditions.length === 0
    ? statement
    : `if ${conditions.join(" and ")} then ${statement} end`;
}

function addScript(
  patch: Patch,
  scope: () => Requests,
  statementsOf: (direction: Direction) => string[],
): void {
  const functions = (["request", "response"] as const).map((direction) => {
    const body = statementsOf(direction).join("\n  ");
    return body && `function envoy_on_${direction}(handle)\n  ${body}\nend\n`;
  });
  if (!functions.some(Boolean)) return;
  const isFilter = patch.applyTo === "HTTP_FILTER";
  const name = isFilter ? patch.neighbour || undefined : ROUTER_FILTER;
  patch.replacements.push({
    applyTo: "HTTP_FILTER",
    match: {
      context: patch.context,
      listener: name && { filterChain: { filter: { subFilter: { name } } } },
    },
    patch: {
      operation: isFilter ? patch.operation : "INSERT_BEFORE",
      value: luaFilter("headers", restricted(functions.join(""), scope(), patch)),
    },
  });
}

export function translateRouteHeaders(patch: Patch, draft: Draft): void {
  addScript(
    patch,
    () => readRequests(patch, draft),
    (direction) => [
      ...patch.value.texts(`${direction}_headers_to_remove`).map(removal),
      ...patch.value
        .list(`${direction}_headers_to_add`)
        .map((option) => addition(option, direction)),
    ],
  );
}

export function translateHeaderMutation(patch: Patch, draft: Draft): void {
  addScript(
    patch,
    () => readEnabled(patch, draft),
    (direction) =>
      patch.config
        .message("mutations")
        .list(`${direction}_mutations`)
        .map((mutation) =>
          mutation.has("remove")
            ? removal(mutation.text("remove"))
            : addition(mutation.message("append"), direction),
        ),
  );
}

export function translateServerName(patch: Patch, draft: Draft): void {
  const name = patch.config.text("server_name");
  const mode = patch.config.text("server_header_transformation");
  if (!name || mode === "PASS_THROUGH") return;
  const value =
    mode === "APPEND_IF_ABSENT" ? `${header("server")} or ${quoted(name)}` : quoted(name);
  addScript(
    patch,
    () => readRequests(patch, draft),
    (direction) =>
      direction === "response" ? [`handle:headers():replace("server", ${value})`] : [],
  );
}
