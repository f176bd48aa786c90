-- The modules cjson, cjson.safe and json (RFC 8259). require() compiles this file, and runs it for each.
-- The first two follow the defaults of lua-cjson 2.1. Run build.sh after a change.
local name, raise, null = ...
local byte, char, find, format, gsub, match, sub = string.byte, string.char, string.find, string.format, string.gsub, string.match, string.sub
local concat, floor, error, next, pcall, tonumber, tostring, type = table.concat, math.floor, error, next, pcall, tonumber, tostring, type

local DEPTH_MAX = 1000
local UNESCAPED, ESCAPED = { b = "\b", f = "\f", n = "\n", r = "\r", t = "\t", ['"'] = '"', ["\\"] = "\\", ["/"] = "/" }, {}
for code = 0, 127 do ESCAPED[char(code)] = format("\\u%04x", code) end
for letter, character in next, UNESCAPED do ESCAPED[character] = "\\" .. letter end
-- The common libraries named json decode null as nil, leave slashes alone, and encode {} as a list.
local LITERALS, EMPTY = { ["true"] = true, ["false"] = false, null = null }, "{}"
if name == "json" then LITERALS.null, ESCAPED["/"], EMPTY = nil, nil, "[]" end

local function expected(what, at) error(format("invalid JSON: expected %s at character %d", what, at), 0) end

-- Each read function returns a value, and the position after it.
local function read_symbol(text, at) return match(text, "^[ \t\r\n]*(.?)()", at) end

local function read_escape(text, at)
  local simple = UNESCAPED[sub(text, at + 1, at + 1)]
  if simple then return simple, at + 2 end
  local point = tonumber(match(text, "^\\u(%x%x%x%x)", at) or expected("an escape", at), 16)
  if point >= 0xd800 and point < 0xe000 then
    local low = point < 0xdc00 and match(text, "^\\u([dD][c-fC-F]%x%x)", at + 6) or expected("a surrogate pair", at)
    point, at = 0x10000 + point % 1024 * 1024 + tonumber(low, 16) % 1024, at + 6
  end
  if point < 128 then return char(point), at + 6 end
  local tail, room = "", 64 -- the first byte of UTF-8 loses a bit for each further byte
  while point >= room do tail, point, room = char(128 + point % 64) .. tail, floor(point / 64), room / 2 end
  return char(256 - 2 * room + point) .. tail, at + 6
end

local function read_string(text, at)
  local parts
  while true do
    local stop = find(text, '["\\]', at) or expected("the end of a string", at)
    local run = sub(text, at, stop - 1)
    if byte(text, stop) == 34 then return parts and concat(parts) .. run or run, stop + 1 end
    parts = parts or {}
    parts[#parts + 1] = run
    parts[#parts + 1], at = read_escape(text, stop)
  end
end

local function read_value(text, start, depth)
  local first, at = read_symbol(text, start)
  if first == '"' then return read_string(text, at) end
  local closing = first == "{" and "}" or first == "[" and "]"
  if not closing then
    local word, after = match(text, "^([%w.+-]*)()", at - #first)
    if word == "null" or LITERALS[word] ~= nil then return LITERALS[word], after end
    return tonumber(word) or expected("a value", start), after
  end
  if depth > DEPTH_MAX then expected("less nesting", start) end
  local items, key, symbol, after = {}, 0, read_symbol(text, at)
  if symbol == closing then return items, after end
  repeat
    if first == "[" then
      key = key + 1
    else
      key, at = read_string(text, match(text, '^[ \t\r\n]*"()', at) or expected("a key", at))
      at = match(text, "^[ \t\r\n]*:()", at) or expected("a colon", at)
    end
    items[key], at = read_value(text, at, depth + 1)
    symbol, at = read_symbol(text, at)
  until symbol ~= ","
  return items, symbol == closing and at or expected(closing, at - #symbol)
end

local function decode(text)
  local value, at = read_value(text, 1, 1)
  if read_symbol(text, at) ~= "" then expected("the end", at) end
  return value
end

local function encode(value, depth)
  local kind = type(value)
  if value == nil or value == null then return "null" end
  if kind == "string" then return '"' .. gsub(value, '[%c"\\/]', ESCAPED) .. '"' end
  if kind == "boolean" or kind == "number" and value - value == 0 then return tostring(value) end
  if kind ~= "table" then error("cannot encode " .. tostring(value) .. " as JSON", 0) end
  if depth > DEPTH_MAX then error("cannot encode such deep nesting as JSON", 0) end
  local items, count, length = {}, 0, 0 -- the length is false unless the table is a list
  for key in next, value do
    count, length = count + 1, length and type(key) == "number" and key >= 1 and key % 1 == 0 and (key > length and key or length)
  end
  if length then
    if length > 10 and length > 2 * count then error("cannot encode a sparse list as JSON", 0) end
    for i = 1, length do items[i] = encode(value[i], depth + 1) end
    return count == 0 and EMPTY or "[" .. concat(items, ",") .. "]"
  end
  for key, item in next, value do items[#items + 1] = encode(key .. "") .. ":" .. encode(item, depth + 1) end
  return "{" .. concat(items, ",") .. "}"
end

local module = { null = null }
for key, convert in next, { decode = decode, encode = encode } do
  module[key] = function(input, method_input)
    if input == module then input = method_input end
    if name ~= "cjson.safe" then return convert(input, 1) end
    local ok, result = pcall(convert, input, 1)
    if ok then return result end
    return nil, result
  end
end
return setmetatable(module, { __index = function(_, key) raise(nil, name .. "." .. key) end })
