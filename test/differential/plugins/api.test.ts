// Each entry of Envoy's Lua API, and each attribute, gives Envoy's value or is named at `apply`.
import { expect, test } from "bun:test";
import { generateKeyPairSync, type KeyObject, sign } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { ATTRIBUTES, FILTER_NAMESPACES } from "#agent/plugin/attributes.ts";
import { LOG_METHODS, LUA_LIBRARIES, LUA_OBJECTS } from "#agent/plugin/lua/api.ts";
import { checkScript } from "#agent/plugin/lua/script-check.ts";
import { propertyModule, readRecord } from "#test/support/plugins/property-module.ts";
import { startGateways } from "./gateways.ts";

const SSL = "h:connection():ssl()";
const RECEIVERS: Record<string, string> = {
  StreamInfo: "info",
  SslConnection: SSL,
  ParsedX509Name: `${SSL}:parsedSubjectPeerCertificate()`,
};
const entriesOf = (table: typeof LUA_OBJECTS) =>
  Object.entries(table).flatMap(([owner, members]) =>
    Object.entries(members).map(([name, { is }]) => ({ owner, name, is })),
  );

/** The headers with which a request supplies a public key, and its signature of `text`. */
function signatureFields({
  publicKey,
  privateKey,
}: Record<"publicKey" | "privateKey", KeyObject>): string {
  const key = publicKey.export({ format: "der", type: "spki" }).toString("base64");
  return `x-key: ${key}\r\nx-signature: ${sign("sha256", Buffer.from("text"), privateKey).toString("base64")}\r\n`;
}
const SIGNATURES = ["sha256 text", "SHA256 text!", "sha256 next", "sha512 text", "md5 text"].map(
  (words) => {
    const [hash, data] = words.split(" ");
    return `h:verifySignature("${hash}", key:get(), signature, #signature, "${data}", 4)`;
  },
);
/** `errors` counts the expressions that must raise one. */
const REQUESTS = [
  {
    isKnown: true,
    errors: 2,
    fields: signatureFields(generateKeyPairSync("rsa", { modulusLength: 2_048 })),
  },
  {
    isKnown: false,
    errors: 4,
    fields: signatureFields(generateKeyPairSync("ec", { namedCurve: "P-256" })),
  },
  { isKnown: true, errors: 7, fields: "x-key: AAAA\r\nx-signature: AAAA\r\n" },
];

/** Lua expressions. scripts.lua has the methods that change or hold a message. */
const EXPRESSIONS = [
  ...entriesOf(LUA_OBJECTS).flatMap(({ owner, name, is }) =>
    is === "value" ? `${RECEIVERS[owner]}:${name}()` : [],
  ),
  ...entriesOf(LUA_LIBRARIES).flatMap(({ owner, name }) => `${owner}.${name} ~= nil`),
  ...Object.keys(LOG_METHODS).map((name) => `${SSL}:${name}("text")`),
  ...SIGNATURES,
  ...String.raw`type(key:get())
    h:verifySignature("sha256", "a", "a", 1, "a", 1)
    h:base64Decode("YQ"), h:base64Decode("AP8="), h:base64Decode(""), h:base64Decode("!")
    h:base64Decode("-_-_"), h:base64Decode("Y Q=="), h:base64Decode("YQ="), h:base64Decode("YR==")
    h:requestHeaders():get(":path"), h:clearRouteCache()
    h:requestHeaders():add("x-a", "1"), h:headers():get("x-a")
    h:headers():getNumValues("accept"), h:headers():getAtIndex("accept", 0)
    #tostring(h:timestamp()), #h:timestampString(1)
    h:metadata():get("a"), h:filterContext():get("a"), h:route():metadata():get("a")
    h:virtualHost():metadata():get("a"), h:connectionStreamInfo():dynamicMetadata():get("a")
    info:dynamicTypedMetadata("a"), h:connectionStreamInfo():dynamicTypedMetadata("a")
    info:downstreamSslConnection():tlsVersion()
    info:dynamicMetadata():get("envoy.filters.http.jwt_authn")
    info:dynamicMetadata():get("envoy.filters.http.ext_authz")
    info:dynamicMetadata():set("a", "b", { { 0.1, "\"\\\n\255" }, {}, false }), info:dynamicMetadata():get("a")
    keys(info:dynamicMetadata())
    info:filterState():get("a")
    info:filterState():set("a", "envoy.string", "b"), info:filterState():get("a"), info:filterState():get("a", "c")
    counter:inc(), counter:add(2.5), h:stats():counter("c"):value()
    counter:add(-1)
    gauge:set(7), gauge:inc(), gauge:add(4), gauge:sub(2), gauge:dec(), h:stats():gauge("g"):value()
    h:stats():histogram("h", "ms"):recordValue(3)
    os.getenv("NO_SUCH_NAME") or "none", os.setlocale(), (pcall(require, "lyaml"))
    io.open("/no/such/file")
    loadfile("/no/such/file")
    io.write("") == io.stdout, jit.version, jit.version_num, jit.os, package.config`.split(/\n */),
];

const SCRIPT = String.raw`
  local function keys(map)
    local names = {}
    for name in pairs(map) do names[#names + 1] = name end
    table.sort(names)
    return names
  end
  local function show(value)
    if type(value) ~= "table" then return (type(value) .. " " .. tostring(value):gsub("\n", " ")) end
    local items = {}
    for _, key in ipairs(keys(value)) do
      if key ~= "ext_authz_duration" then items[#items + 1] = key .. "=" .. show(value[key]) end
    end
    return "{" .. table.concat(items, ", ") .. "}"
  end
  local function results(ok, ...) return ok and select("#", ...) .. show({ ... }) or "error" end
  local function list_api(lines)
    for class, methods in pairs(debug.getregistry()) do
      local owner = tostring(class):match("Lua%d+(%w+)WrapperE$")
      for name in pairs(owner and methods or {}) do lines[#lines + 1] = owner .. "." .. name end
    end
    for owner, library in pairs(package.loaded) do
      for name in pairs(library) do lines[#lines + 1] = owner .. "." .. name end
    end
  end
  function envoy_on_request(h)
    local info, counter, gauge, lines = h:streamInfo(), h:stats():counter("c"), h:stats():gauge("g"), {}
    local der, signature = h:base64Decode(h:headers():get("x-key")), h:base64Decode(h:headers():get("x-signature"))
    local key = h:importPublicKey(der, #der)
    ${EXPRESSIONS.map((code) => `lines[#lines + 1] = results(pcall(function() return ${code} end))`).join("\n")}
    pcall(list_api, lines)
    h:respond({ [":status"] = "200" }, table.concat(lines, "\n"))
  end`;

test("the table lists Envoy's whole Lua API, and each available entry gives Envoy's value", async () => {
  using gateways = await startGateways(SCRIPT);
  for (const { isKnown, errors, fields } of REQUESTS) {
    const bodies = await gateways.send(`${fields}accept: a\r\naccept: b\r\n`, { isKnown });
    const [ours = [], envoy = []] = bodies.map((body) =>
      body.replace(/(?<=127\.0\.0\.1:)\d+/g, "PORT").split("\n"),
    );
    const differences = EXPRESSIONS.flatMap((code, i) =>
      ours[i] === envoy[i] ? [] : `${code.slice(0, 99)} is ${ours[i]}, and in Envoy ${envoy[i]}`,
    );
    expect(differences).toEqual([]);
    expect(ours.filter((line) => line === "error")).toHaveLength(errors);
    const listed = entriesOf({ ...LUA_OBJECTS, ...LUA_LIBRARIES }).map(
      ({ owner, name }) => `${owner}.${name}`,
    );
    const isEntry = (name: string): boolean => !/\.(?:__|log[A-Z]|envoy_on_|opt\.)/.test(name);
    expect(listed.sort()).toEqual(envoy.slice(EXPRESSIONS.length).filter(isEntry).sort());
  }
});

test("each Lua method is compared with Envoy, or named at apply", () => {
  const compared = SCRIPT + readFileSync(join(import.meta.dirname, "scripts.lua"), "utf8");
  const isNamed = (name: string) =>
    checkScript(`function envoy_on_request(h) h:${name}() end`).length > 0;
  expect(
    entriesOf(LUA_OBJECTS).filter(({ name }) => compared.includes(`:${name}(`) === isNamed(name)),
  ).toEqual([]);
});

const REPEATED = `accept accept-encoding accept-language access-control-allow-credentials
  access-control-allow-headers access-control-allow-methods access-control-allow-origin
  access-control-expose-headers access-control-max-age access-control-request-headers
  access-control-request-method access-control-request-private-network age authentication
  cache-control cdn-loop content-encoding content-type cookie etag expires grpc-accept-encoding
  grpc-message if-match if-modified-since if-none-match if-range if-unmodified-since last-modified
  location origin pragma referer set-cookie user-agent vary via x-other`.split(/\s+/);

/** Only Istio's build of Envoy has the others. policies.test.ts of the plug-in filter reads them. */
const PROPERTIES = [
  ...ATTRIBUTES.filter((name) => !/^(?:metadata|filter_state)\./.test(name)).map((name) =>
    name.replace(".", "/"),
  ),
  ...["name", "level", "admin", "groups", "groups/1", "org", "org/unit", "none"].flatMap((path) => [
    `metadata/filter_metadata/${FILTER_NAMESPACES[0]}/payload/${path}`,
    `metadata/filter_metadata/${FILTER_NAMESPACES[1]}/${path}`,
  ]),
  ...["plugin_name", "plugin_root_id", "plugin_vm_id", "connection/transport_failure_reason"],
  ...["request/headers/x-other", "response/headers/x-other"],
  ...REPEATED.flatMap((name) => [`request ${name}`, `response ${name}`]),
];
/** These depend on the time, the socket or the proxy's own headers. Both must have one of this form. */
const VARIES =
  /: source\/|\/(?:id|time|duration|backend_latency|local_address|headers_bytes|total_size)$/;
/** Envoy has no value yet, or none any more. The size before the body depends on the packets. */
const UNDEFINED_IN_ENVOY =
  /^request: request\/(?:duration|size)$|^response: request(?!\/(?:size|protocol|time))/;
const formOf = (value: string | undefined) =>
  value && (/^127\.0\.0\.1:\d+$/.test(value) ? "address" : value.length);

test("each attribute and each repeated header has Envoy's value, in each phase of a request", async () => {
  const repeated = REPEATED.map((name) => `${name}: 1\r\n${name}: 2\r\n`).join("");
  using gateways = await startGateways(await propertyModule(PROPERTIES), repeated);
  const differences: string[] = [];
  for (const isKnown of [true, false]) {
    await gateways.send(`${repeated}transfer-encoding: chunked\r\n`, {
      isKnown,
      body: "a\r\nten bytes.\r\n0\r\n\r\n",
    });
    const reports = await gateways.send("x-report: 1\r\n", { isKnown });
    const [ours, envoy] = reports.map((body) => readRecord(PROPERTIES, body));
    expect(ours?.get("log: request/size")).toBe("\x0a\0\0\0\0\0\0\0");
    for (const [name, value] of ours ?? []) {
      if (UNDEFINED_IN_ENVOY.test(name)) continue;
      const pair = [value, envoy?.get(name)].map((text) =>
        VARIES.test(name) ? formOf(text) : text,
      );
      if (pair[0] !== pair[1])
        differences.push(`${name}: ours and Envoy's are ${JSON.stringify(pair)}`);
    }
  }
  expect([...new Set(differences)]).toEqual([]);
});
