// Evaluates the same Lua fragments in Envoy's LuaJIT and in our interpreter.
import { expect, test } from "bun:test";
import { text } from "node:stream/consumers";
import { Exchange, Harness } from "#test/support/plugins/harness.ts";
import { Envoy } from "./envoy.ts";
import { typed } from "./envoy-config.ts";

const BIT_ARGUMENTS =
  `2^51+3 2^52+6 2^53+10 2^63+2^20 1e300 -2^51-3 -2^53-10 -1e19 0.5 2.5 -1.5 -2.7
  2^32-0.5 0/0 1/0 -1/0 "12" "0x1f" "2.5" "-3.5" "1e17" "a" nil true`.split(/\s+/);

/** Each line is a list of expressions, or a function's body. `h` is the stream handle. */
const FRAGMENTS = String.raw`
10/2, 1e15, 2^53, 1e100, -0.0, 0.1 + 0.2, 1/0, -1/0, 0/0, 1700000000123, 5 % -3, -5.5 % 2, "10" + 1
tonumber("0x1F"), tonumber(" 1e2 "), tonumber("z", 36), tonumber(""), tonumber("1a"), tonumber(".5"), tonumber(nil)
tonumber(11, 2), tonumber("1.5", 10), tonumber("0x1f", 16), tonumber("ff", 16), tonumber("8", 8)
tonumber(nil, 10)
tonumber("inf"), tonumber("nan"), tonumber("-Infinity"), tonumber("0b11")
("%d %5.2f %x %X %05d %c %g %i"):format(3.7, 1/3, 255, -1, -42, 65, 1e20, 1700000000123)
("%s %s %q %-4s| %.2s %a"):format(nil, true, "a\0\"b\r", "x", "xyz", 0.5)
("abcdef"):sub(1.9, 3.9), ("x"):rep(2.5), ("x"):rep(3, ","), ("x"):rep(-1), ("abc"):byte(-2, 10)
("a.b"):gsub("%.", "%-")
("abc"):gsub("", "-")
("a b"):gsub("(%w)", { a = 1, b = false })
("abc"):find("", 10)
("a\0b"):find("%z"), ("a\0b"):find("\0"), ("f(a(b))"):match("%b()"), ("THE x"):match("%f[%l]%g")
local n = 0 for _ in ("a,b"):gmatch("[^,]*") do n = n + 1 end return n
match_randomly(20000)
0, 1, 10, 99999999999999, 1e14, 123456789012346, 4294967296, 1.5, -7, 12 .. ""
"\x41\65\z   b", #"é", ("é"):upper(), "a" < "B"
"\u{e9}\u{20AC}\u{41}\u{1F600}", 0b101
bit.band(0xff, 0x0f, 7), bit.bor(2^31, 1), bit.bxor(-1, 5), bit.lshift(1, 33), bit.rshift(-1, 1), bit.arshift(-8, 1)
bit.tohex(255), bit.tohex(-1, -4), bit.tobit(2^40 + 1), bit.rol(1, 31), bit.ror(1, 1), bit.bswap(1), bit.bnot(0), bit.tobit(1.5)
bit.band(2166136261 * 16777619, 0xffffffff), bit.tohex(1, 2.5), bit.tohex(1, "3")
${BIT_ARGUMENTS.map((x) => `local x = ${x} return bit.tobit(x), bit.bnot(x), bit.bxor(1, x), bit.rshift(x, 1), bit.rol(1, x), bit.tohex(x)`).join("\n")}
local hash = 2166136261 for i = 1, 5000 do hash = bit.band(bit.bxor(hash, i % 256) * 16777619, 0xffffffff) end return hash
local f = io.open("/dev/urandom", "rb") return #f:read(70000), f:read(0), f:read(8) == f:read(8), #select(2, f:read(1, 2)), f:close()
local tail = io.open("/dev/random"):read(3000):sub(-1000) return #tail:gsub("%z", "") > 900
local f = io.open("/proc/sys/kernel/random/uuid") return f:read():find("^%x+%-%x+%-4%x+%-[89ab]%x+%-%x+$"), f:read(), f:read(1), f:read("*a")
local function f() return io.open("/proc/sys/kernel/random/uuid") end return #f():read("*all"), #f():read("*L"), #f():lines()(), #select(2, f():read(8, "*l"))
require("bit") == bit, require("table.new")(1, 1) ~= nil, (pcall(require, "lyaml")), _VERSION
unpack({ 1, 2 }), table.unpack({ 3 }), table.pack(1, nil).n, table.getn({ 1 }), table.maxn({ [9] = 1 }), select(-1, 1, 2)
local t = { 1 } table.insert(t, 5, "x") return t[5], table.remove(t, 9), select("#", table.remove({}))
local t = { 3, 1, 2 } table.sort(t) return table.concat(table.move(t, 1, 3, 2), ",")
math.pow(2, 3), math.log(8, 2), math.log10(100), math.fmod(-5, 3), math.floor(-0.5), math.ldexp(1, 4), math.modf(1.5)
math.random(1), math.random(3, 3), math.max(1, "2"), type(math.mod), type(string.gfind), type(rawlen), type(bit32), type(utf8)
local n = 0 for i = 1, 3 do if i == 2 then goto continue end n = n + i ::continue:: end return n
local f = loadstring("return x") setfenv(f, { x = 4 }) return f(), getfenv(f).x, getfenv() == _G
local function f() setfenv(1, { y = 2 }) return y end return f(), y
xpcall(function(a) error({ a }) end, function(e) return e[1] end, 7)
coroutine.wrap(function() pcall(coroutine.yield, 1) end)(), coroutine.isyieldable()
#setmetatable({}, { __len = function() return 3 end })
os.date("!%Y-%m-%dT%H:%M:%SZ %a %b %j %F %T", 4102444800), os.date("!*t", 86400).day, os.date("!%c", 0), os.difftime(5, 2)
os.time({ year = 2040, month = 1, day = 2 }) - os.time({ year = 2040, month = 1, day = 1 }), os.time() > 1e9
h:base64Escape("\255\0a"), #h:timestampString(), #h:timestampString(EnvoyTimestampResolution.MICROSECOND), type(h:timestamp())
select("#", h:headers():get("none")), h:headers():getNumValues("none"), h:headers():getAtIndex(":path", 1)
select("#", h:body()), select("#", h:trailers()), select("#", h:metadata():get("x"))
select("#", h:streamInfo():dynamicMetadata():get("none"))
local m = h:streamInfo():dynamicMetadata() m:set("f", "k", { 1, "a", { b = true } }) local k = m:get("f").k return #k, k[1], k[3].b
h:headers():add("a", nil)
h:headers():add("a", true)
h:respond({ [":status"] = "99" }, "")
h:httpCall("none", { [":method"] = "GET", [":path"] = "/", [":authority"] = "a" }, nil, 1)
h:body(true):length(), h:body(true):getBytes(0, 0)
h:body(true):getBytes(0, 1)
`
  .trim()
  .split("\n");

const SCRIPT = `
local function show(ok, ...)
  local texts = { ... }
  for i = 1, select("#", ...) do texts[i] = tostring(texts[i]) end
  return ok and table.concat(texts, " | ") or "error"
end
-- Returns a checksum of the results of random patterns, some of which are malformed.
function match_randomly(count)
  local seed, sum = 1, 0
  local function random(limit) seed = seed * 16807 % 2147483647 return seed % limit + 1 end
  local function join(parts, count_max)
    local text = ""
    for _ = 2, random(count_max) do text = text .. parts[random(#parts)] end
    return text
  end
  local items = { "a", "b", ";", ".", "%d", "%W", "[^;]", "[a-b1]", "[^;]*", "(%w+)", "(.-)", ".-", "(", ")", "()",
    "*", "+", "-", "?", "^", "$", "%1", "%bab", "%f[%d]", "[", "%;", "[" .. ("x"):rep(60) .. "a]", "[" .. ("x"):rep(60) .. "b]" }
  local pieces = { "a", "b", "1", ";", " ", "$", "*", string.char(0), string.char(233), "aaaaaaaaa", "1234567" }
  local function all(text, pattern)
    local found = ""
    for first in text:gmatch(pattern) do found = found .. "," .. first end
    return found
  end
  for _ = 1, count do
    local text, pattern = join(pieces, 10), join(items, 6)
    local result = show(pcall(string.find, text, pattern)) .. show(pcall(all, text, pattern))
      .. show(pcall(string.gsub, text, pattern, "<%0>", random(4)))
    for i = 1, #result do sum = (sum * 31 + result:byte(i)) % 2147483647 end
  end
  return sum
end
function envoy_on_request(handle)
  h = handle
  local lines = {}
  for i, code in ipairs({ ${FRAGMENTS.map((code) => `[==[${code}]==]`).join(",\n")} }) do
    lines[i] = code .. " => " .. show(pcall(loadstring("return " .. code) or loadstring(code)))
  end
  handle:respond({ [":status"] = "200" }, table.concat(lines, "\\n"))
end`;

test("Lua fragments give the same results as in Envoy", async () => {
  const manager = typed("filters.network.http_connection_manager.v3.HttpConnectionManager", {
    stat_prefix: "lua",
    route_config: {},
    http_filters: [
      typed("filters.http.lua.v3.Lua", { default_source_code: { inline_string: SCRIPT } }),
      typed("filters.http.router.v3.Router"),
    ],
  });
  using envoy = await Envoy.start([{ name: "lua", filter_chains: [{ filters: [manager] }] }], []);
  const socket = await envoy.connect("lua", "10.0.0.1", "10.0.0.2", 80);
  socket.write("GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
  const wanted = (await text(socket)).split("\r\n\r\n")[1]?.split("\n");
  expect(wanted).toHaveLength(FRAGMENTS.length);
  expect(wanted).not.toContain("match_randomly(20000) => error");
  expect(new Exchange(await new Harness().lua(SCRIPT)).reply?.body.split("\n")).toEqual(wanted);
});
