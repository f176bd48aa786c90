// Writes Lua: a condition around a script for some routes, and scripts that edit headers. A script
// applies to the patch's workloads whatever their routes are, which a VirtualService cannot.
import { CONNECTION_MANAGER, ROUTER_FILTER } from "#agent/api/extensions/envoy-patches.ts";
import type { ProtoMessage } from "#agent/api/extensions/proto-json.ts";
import type { Mapping } from "#agent/api/schema/document.ts";
import type { Draft } from "./draft.ts";
import { type Patch, Untranslatable, unsupported } from "./patch.ts";
import { type Condition, isAll, type Requests } from "./requests.ts";
import { readEnabled, readRequests } from "./scope.ts";

export const luaFilter = (name: string, source: string): Mapping => ({
  name,
  typed_config: {
    "@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
    default_source_code: { inline_string: source },
  },
});

export const quoted = (text: string): string =>
  `"${Buffer.from(text)
    .toString("latin1")
    .replace(/[^ -~]|["\\]/g, (byte) => `\\${String(byte.charCodeAt(0)).padStart(3, "0")}`)}"`;

export const header = (name: string): string => `handle:headers():get(${quoted(name)})`;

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
const withoutPort = (address: string): string =>
  `handle:streamInfo():${address}():match("^%[?(.-)%]?:%d+$")`;
const TLS = "handle:streamInfo():downstreamSslConnection()";
const ofTls = (method: string): string => `(${TLS} and ${TLS}:${method}() or "")`;
const listOfTls = (method: string): string =>
  `table.concat(${TLS} and ${TLS}:${method}() or {}, ",")`;
const OPERATORS: Record<string, string> = {
  "%%": '"%"',
  "%PROTOCOL%": "handle:streamInfo():protocol()",
  "%REQUESTED_SERVER_NAME%": "handle:streamInfo():requestedServerName()",
  "%DOWNSTREAM_REMOTE_ADDRESS%": "handle:streamInfo():downstreamRemoteAddress()",
  "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%": withoutPort("downstreamRemoteAddress"),
  "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS%": "handle:streamInfo():downstreamDirectRemoteAddress()",
  "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT%": withoutPort("downstreamDirectRemoteAddress"),
  "%DOWNSTREAM_LOCAL_ADDRESS%": "handle:streamInfo():downstreamLocalAddress()",
  "%DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT%": withoutPort("downstreamLocalAddress"),
  "%DOWNSTREAM_LOCAL_PORT%": 'handle:streamInfo():downstreamLocalAddress():match("%d+$")',
  "%DOWNSTREAM_PEER_SUBJECT%": ofTls("subjectPeerCertificate"),
  "%DOWNSTREAM_PEER_ISSUER%": ofTls("issuerPeerCertificate"),
  "%DOWNSTREAM_PEER_SERIAL%": ofTls("serialNumberPeerCertificate"),
  "%DOWNSTREAM_PEER_FINGERPRINT_256%": ofTls("sha256PeerCertificateDigest"),
  "%DOWNSTREAM_PEER_CERT%": ofTls("urlEncodedPemEncodedPeerCertificate"),
  "%DOWNSTREAM_PEER_URI_SAN%": listOfTls("uriSanPeerCertificate"),
  "%DOWNSTREAM_PEER_DNS_SAN%": listOfTls("dnsSansPeerCertificate"),
  "%DOWNSTREAM_TLS_VERSION%": ofTls("tlsVersion"),
  "%DOWNSTREAM_TLS_CIPHER%": ofTls("ciphersuiteString"),
  "%ROUTE_NAME%": "handle:streamInfo():routeName()",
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

/** Reads `%REQ(NAME)%` or `%RESP(NAME)%`, also with a second name as in `(NAME?OTHER)`. */
function headerOperator(operator: string, direction: Direction): string | undefined {
  const [, of, names] = /^%(REQ|RESP)\((.+)\)%$/i.exec(operator) ?? [];
  const isRequest = of?.toUpperCase() === "REQ";
  if (names === undefined || (!isRequest && direction === "request")) return undefined;
  const map = isRequest && direction === "response" ? "requestHeaders" : "headers";
  return `(${names
    .split("?")
    .map((name) => `handle:${map}():get(${quoted(name)})`)
    .join(" or ")} or "")`;
}

function luaValue(format: string, direction: Direction): string {
  const parts = format
    .split(/(%[^%]*%)/)
    .filter(Boolean)
    .map((part) => {
      if (!part.includes("%")) return quoted(part);
      const value = OPERATORS[part] ?? headerOperator(part, direction);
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

/** The script runs in the place of the patch's filter, or else before the router or `isFirst`. */
export function addScript(
  patch: Patch,
  scope: () => Requests,
  statementsOf: (direction: Direction) => string[],
  { isFirst = false, before = ROUTER_FILTER } = {},
): void {
  const functions = (["request", "response"] as const).map((direction) => {
    const body = statementsOf(direction).join("\n  ");
    return body && `function envoy_on_${direction}(handle)\n  ${body}\nend\n`;
  });
  if (!functions.some(Boolean)) return;
  const isFilter = patch.applyTo === "HTTP_FILTER";
  const name = isFilter ? patch.neighbour || undefined : before;
  patch.replacements.push({
    applyTo: "HTTP_FILTER",
    match: {
      context: patch.context,
      listener:
        name && !isFirst
          ? { filterChain: { filter: { name: CONNECTION_MANAGER, subFilter: { name } } } }
          : undefined,
    },
    patch: {
      operation: isFilter ? patch.operation : "INSERT_BEFORE",
      value: luaFilter(
        "headers",
        restricted(functions.join(""), scope(), patch, patch.replacements.length),
      ),
    },
  });
}

export const readHeaderEdits = (route: ProtoMessage, direction: Direction): string[] => [
  ...route.texts(`${direction}_headers_to_remove`).map(removal),
  ...route.list(`${direction}_headers_to_add`).map((option) => addition(option, direction)),
];

export function translateRouteHeaders(patch: Patch, draft: Draft): void {
  addScript(
    patch,
    () => readRequests(patch, draft),
    (direction) => readHeaderEdits(patch.value, direction),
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

export function translateHeaderToMetadata(patch: Patch, draft: Draft): void {
  const store = (rule: ProtoMessage, field: string): string => {
    if (!rule.has(field)) return "";
    const pair = rule.message(field);
    const namespace = pair.text("metadata_namespace") || "envoy.filters.http.header_to_metadata";
    const fixed = pair.text("value");
    const text = fixed ? quoted(fixed) : "value";
    const value =
      pair.oneOf("type", ["STRING", "NUMBER"]) === "NUMBER" ? `tonumber(${text})` : text;
    return `if (${value} or "") ~= "" then handle:streamInfo():dynamicMetadata():set(${quoted(namespace)}, ${quoted(pair.text("key") ?? "")}, ${value}) end`;
  };
  addScript(
    patch,
    () => readEnabled(patch, draft),
    (direction) =>
      patch.config.list(`${direction}_rules`).flatMap((rule) => {
        const name = rule.text("header") ?? unsupported(rule);
        return [
          `local value = ${header(name)}`,
          `if value then ${store(rule, "on_header_present")} else ${store(rule, "on_header_missing")} end`,
          ...(rule.flag("remove") ? [removal(name)] : []),
        ];
      }),
  );
}

const REJECT = 'return handle:respond({[":status"] = "400"}, "")';
const UNDERSCORED = `local names = {}
  for name in pairs(handle:headers()) do if name:find("_") then names[#names + 1] = name end end`;
const ESCAPED = `local path, query = ${header(":path")}:match("^([^?]*)(.*)")
  local plain = path:gsub("%%2[fF]", "/"):gsub("%%5[cC]", "/")`;
const editHost = (pattern: string, replacement: string): string =>
  `handle:headers():replace(":authority", (${header(":authority")}:gsub(${pattern}, "${replacement}")))`;

/** Translates the connection manager's checks and edits of a request, which precede all filters. */
export function translateSanitizing(patch: Patch, draft: Draft): void {
  const { config } = patch;
  const underscores = config
    .message("common_http_protocol_options")
    .oneOf("headers_with_underscores_action", ["ALLOW", "REJECT_REQUEST", "DROP_HEADER"]);
  const slashes = config.text("path_with_escaped_slashes_action");
  const statements = {
    request: [
      underscores === "REJECT_REQUEST" && `${UNDERSCORED}\n  if names[1] then ${REJECT} end`,
      underscores === "DROP_HEADER" &&
        `${UNDERSCORED}\n  for _, name in ipairs(names) do handle:headers():remove(name) end`,
      slashes === "REJECT_REQUEST" && `${ESCAPED}\n  if plain ~= path then ${REJECT} end`,
      // A location that begins with two slashes would name another host.
      slashes === "UNESCAPE_AND_REDIRECT" &&
        `${ESCAPED}\n  if plain ~= path then return handle:respond({[":status"] = "307", location = plain:gsub("^[/\\\\]+", "/") .. query}, "") end`,
      config.flag("strip_trailing_host_dot") && editHost('"%.(:%d+)$"', "%1"),
      config.flag("strip_trailing_host_dot") && editHost('"%.$"', ""),
      config.flag("strip_any_host_port") && editHost('":%d+$"', ""),
      config.flag("strip_matching_host_port") &&
        editHost(`":" .. ${ATTRIBUTES["ports"]} .. "$"`, ""),
    ].filter((statement) => typeof statement === "string"),
    response: config.flag("always_set_request_id_in_response")
      ? [`handle:headers():replace("x-request-id", ${luaValue("%REQ(x-request-id)%", "response")})`]
      : [],
  };
  addScript(
    patch,
    () => readRequests(patch, draft),
    (direction) => statements[direction],
    { isFirst: true },
  );
}
