// The check of a script's text at `apply`.
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { LUA_LIBRARIES } from "./api.ts";
import { checkScript } from "./script-check.ts";

const check = (code: string) =>
  checkScript(`function envoy_on_request(h)\n${code}\nend`, ["added"]);
const lines = (text: string): string[] => text.split(/\n */);

test.each(
  lines(`local yaml = require "lyaml"
  if h then local ffi = require("ffi") end
  require(h)
  loadfile("/a.lua")()
  local file = io.open("/a") file:read()
  if h:headers():get("key") == os.getenv("KEY") then end
  pcall(function() local key = os.getenv("KEY") if h == key then end end)
  print(os.getenv("POD_NAME" .. "_KEY"))
  h:setUpstreamOverrideHost("10.0.0.1")
  h:streamInfo():filterState():set("a", "envoy.network.ip", "b")
  h:httpCall("outbound|80|v1|a.mesh", {}, "", 1)
  h:logError("a")
  h:headers():set("a", "b")
  local headers = h:headers() headers:set("a", "b")
  json.decode("1")
  string.split("a")`),
)("a script is rejected for: %s", (code) => {
  expect(check(code)).toMatchObject([{ severity: "error", line: 2 }]);
});

test.each(
  lines(`local zone = os.getenv("ZONE") or "none"
  local ok, yaml = pcall(require, "lyaml") if ok then yaml.decode("1") end
  local limit = tonumber(os.getenv("LIMIT")) or 5
  local zone = os.getenv("ZONE") if zone == nil then return end
  local zone = os.getenv("ZONE") or os.getenv("AREA") if zone then print(zone) end
  local file, failure = io.open("/a") if file then file:close() end
  pcall(function() if h then require "lyaml" end end)
  local function try() require "lyaml" end pcall(try)
  local json = {} function json.use_lpeg() require("lpeg") end if h == 1 then json.use_lpeg() end
  local function unused() io.popen("date") end
  h:httpCall("other", {}, "", 1)
  h:streamInfo():dynamicMetadata():set("envoy.lb", "version", "v1")
  print(h:streamInfo():dynamicMetadata():get("envoy.filters.http.jwt_authn").jwt_payload)`),
)("a script gets a warning for: %s", (code) => {
  expect(check(code)).toMatchObject([{ severity: "warning", line: 2 }]);
});

test.each(
  lines(String.raw`local bit = require("bit") print(bit.band(1, 2))
  print("io.open() \" os.exit()", [==[ ]] dofile() ]==]) --[[ os.exit() ]] -- os.exit()
  local module = {} function module.inner:run() self:run() end
  function string.split() end string.split() h:split()
  goto done ::done:: print(0x1F, 1e3, ("a"):upper())
  assert(io.open("/dev/urandom", "rb")):read(8)
  require("cjson.safe").decode("1") require("json"):decode("1")
  print(os.getenv("POD_NAME") .. os.getenv('HOSTNAME'))
  print(h:streamInfo():dynamicMetadata():get("envoy.filters.http.jwt_authn")["https://login"])
  local jwt = h:streamInfo():dynamicMetadata():get("envoy.filters.http.jwt_authn") print(jwt["a.test"])
  local jwt = h:streamInfo():dynamicMetadata():get("envoy.filters.http.jwt_authn") print(pairs(jwt))
  if ngx then ngx.say() end
  h:httpCall("added", {}, "", 1) h:httpCall("outbound|80||" .. h, {}, "", 1)`),
)("a script passes with: %s", (code) => {
  expect(check(code)).toEqual([]);
});

test("the scripts that run as in Envoy pass", () => {
  expect(checkScript(readFileSync("test/differential/plugins/scripts.lua", "utf8"))).toEqual([]);
});

test("each gap of the library is named, with the line after multi-line strings", () => {
  for (const [library, members] of Object.entries(LUA_LIBRARIES))
    for (const [member, { is }] of Object.entries(members)) {
      const name = library === "_G" ? member : `${library}.${member}`;
      if (is !== "built_in")
        expect(check(`print([[\n]])\n${name}()`)).toEqual([
          { severity: "error", line: 4, message: expect.stringContaining(name) },
        ]);
    }
});
