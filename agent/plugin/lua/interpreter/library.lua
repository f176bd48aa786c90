-- Gives the standard library the names that it has in LuaJIT. Run build.sh after a change.
local bind = ...
local debug, error, ipairs, next, select, tonumber, tostring, type = debug, error, ipairs, next, select, tonumber, tostring, type
local concat, gmatch, globals = table.concat, string.gmatch, _G
local log, uptime, raise = bind("log", 2, 1), bind("uptime", 0, 0), bind("unsupported", 0, 1)

-- Adds functions that Envoy has and Ironmesh lacks. If their error is not caught, the request fails.
local function unsupported(object, prefix, names)
  for name in gmatch(names, "%S+") do
    object[name] = function() raise(nil, prefix .. name) end
  end
  return object
end

_VERSION = "Lua 5.1"
_G.debug = unsupported({ traceback = debug.traceback, getinfo = debug.getinfo }, "debug.",
  "getlocal getmetatable getregistry getupvalue sethook setlocal setmetatable setupvalue")
io = unsupported({}, "io.", "close flush input lines open output popen read tmpfile type write")
for _, name in ipairs({ "stdin", "stdout", "stderr" }) do
  io[name] = unsupported({}, "io." .. name .. ":", "close flush lines read setvbuf write")
end
jit = unsupported({}, "jit.", "flush off on status")
unsupported(_G, "", "dofile loadfile module newproxy")
unsupported(string, "string.", "dump")
-- A getenv that returned nil would make `key == os.getenv("KEY")` true for a request without a key.
unsupported(os, "os.", "execute exit getenv remove rename setlocale tmpname")

function os.clock() return tonumber(uptime()) / 1000 end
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
package = { loaded = loaded, preload = preload, path = "", cpath = "" }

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

function require(name)
  if loaded[name] == nil then
    if not preload[name] then raise(nil, "require of '" .. name .. "'") end
    loaded[name] = preload[name](name) or true
  end
  return loaded[name]
end

return bind, unsupported
