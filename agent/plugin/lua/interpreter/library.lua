-- Gives the standard library the names that it has in LuaJIT. Run build.sh after a change.
local bind, random_bytes, load_json = ...
local debug, error, ipairs, next, select, tonumber, tostring, type = debug, error, ipairs, next, select, tonumber, tostring, type
local concat, gmatch, globals = table.concat, string.gmatch, _G
local log, uptime_us, raise = bind("log", 2, 1), bind("uptimeUs", 0, 0), bind("unsupported", 0, 1)
local function nothing() end

-- stream.lua adds the functions that ../api.ts lists as unavailable.
_VERSION = "Lua 5.1"
_G.debug = { traceback = debug.traceback, getinfo = debug.getinfo, getmetatable = getmetatable }
jit = { version = "LuaJIT 2.1.ROLLING", version_num = 20199, os = "Linux", flush = nothing, off = nothing, on = nothing }
function jit.status() return false end

-- These act as in an Envoy without files. Standard output and error are the log.
local output = { flush = function() return true end, setvbuf = function() return true end }
function output:write(...)
  log(nil, concat({ ... }))
  return self
end
io = { stdout = output, stderr = output, flush = output.flush }
function io.write(...) return output:write(...) end
function loadfile(path) return nil, "cannot open " .. path .. ": No such file or directory" end
local getenv = bind("getenv", 0, 1)
function os.getenv(name) return (getenv(nil, name)) end
function os.setlocale(name) return (name == nil or name == "" or name == "C") and "C" or nil end

-- Version 4 of RFC 9562.
local function random_uuid()
  local bytes = { random_bytes(16):byte(1, 16) }
  bytes[7], bytes[9] = 64 + bytes[7] % 16, 128 + bytes[9] % 64
  return ("xxxx-xx-xx-xx-xxxxxx\n"):gsub("x", "%%02x"):format(unpack(bytes))
end

-- The only files are Linux's random sources, which the sandbox serves. `unread` is false for a device.
local file = { close = output.flush, flush = output.flush, setvbuf = output.flush }
function file:read(format, ...)
  local kind = type(format) == "number" and "count" or (format or "l"):match("^%*?([alL])")
  if not kind or not self.unread and kind ~= "count" then raise(nil, "this format of read") end
  local text = self.unread or random_bytes(format)
  if self.unread then
    if text == "" and kind ~= "a" then return nil end
    self.unread = kind == "count" and text:sub(format + 1) or ""
    text = text:sub(1, kind == "count" and format or kind == "l" and -2 or -1)
  end
  if ... then return text, self:read(...) end
  return text
end
function file:lines(format) return function() return self:read(format) end end
function file:seek() raise(nil, "seek") end

function io.open(path, mode)
  local unread = path == "/proc/sys/kernel/random/uuid" and random_uuid()
  if not unread and path ~= "/dev/urandom" and path ~= "/dev/random" then return nil, path .. ": No such file or directory", 2 end
  if mode and mode:find("[wa+]") then return nil, path .. ": Permission denied", 13 end
  return setmetatable({ unread = unread }, { __index = file })
end

-- LuaJIT uses all bits of a seed, such as the fraction of os.clock(). Lua 5.2 truncates it to 32 bits.
-- This is L'Ecuyer's combined generator (CACM 31, 1988), whose products fit into a double.
local floor, frexp = math.floor, math.frexp
local first_state, second_state = math.random(2147483562), math.random(2147483398)

local function random(low, high)
  first_state, second_state = first_state * 40014 % 2147483563, second_state * 40692 % 2147483399
  local unit = (first_state - second_state) % 2147483562 / 2147483562
  if not low then return unit end
  if not high then return floor(unit * low) + 1 end
  return floor(unit * (high - low + 1)) + low
end
math.random = random

function math.randomseed(seed)
  local fraction, exponent = frexp(seed or random())
  local bits = fraction - fraction == 0 and fraction * 2 ^ 53 or 0
  first_state, second_state = bits % 2147483562 + 1, (bits % 2147483398 + exponent * 1000003) % 2147483398 + 1
  for _ = 1, 3 do random() end
end

function os.clock() return tonumber(uptime_us()) / 1e6 end
function coroutine.isyieldable() return not select(2, coroutine.running()) end
function gcinfo() return math.floor(collectgarbage("count")) end
function table.getn(list) return #list end

function print(...)
  local texts = { ... }
  for i = 1, select("#", ...) do texts[i] = tostring(texts[i]) end
  log(nil, concat(texts, "\t"))
end

local function foreach(iterate)
  return function(list, visit)
    for key, value in iterate(list) do
      local result = visit(key, value)
      if result ~= nil then return result end
    end
  end
end
table.foreach, table.foreachi = foreach(pairs), foreach(ipairs)

function table.move(from, first, last, at, to)
  to = to or from
  local shift, step = at - first, 1
  if shift > 0 then first, last, step = last, first, -1 end
  for i = first, last, step do to[i + shift] = from[i] end
  return to
end

-- Returns a function, or that of a stack level, with the index and value of its upvalue _ENV.
local function environment(f)
  if type(f) ~= "function" then f = debug.getinfo((f or 1) + 2, "f").func end
  for index = 1, debug.getinfo(f, "u").nups do
    local name, value = debug.getupvalue(f, index)
    if name == "_ENV" then return f, index, value end
  end
  return f
end

function getfenv(f) return select(3, environment(f)) or globals end

function setfenv(level, variables)
  local f, index = environment(level)
  if index then debug.upvaluejoin(f, index, function() return variables end, 1) end
  return f
end

local loaded, preload = {}, {}
for name in gmatch("_G bit coroutine debug io jit math os string table", "%S+") do loaded[name] = _G[name] end
package = { loaded = loaded, preload = preload, path = "", cpath = "", config = "/\n;\n?\n!\n-\n" }
loaded.package = package

preload["table.new"] = function()
  function table.new() return {} end
  return table.new
end

preload["table.clear"] = function()
  function table.clear(map)
    for key in next, map do map[key] = nil end
  end
  return table.clear
end

for name in gmatch("cjson cjson.safe json", "%S+") do
  preload[name] = function() return load_json(name, raise) end
end

function require(name)
  if loaded[name] == nil then
    if not preload[name] then raise(nil, "require of '" .. name .. "'") end
    loaded[name] = preload[name](name) or true
  end
  return loaded[name]
end

return bind, raise
