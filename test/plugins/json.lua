-- Parses a JSON request body in plain Lua, byte by byte as common libraries do. Reports the length of
-- its list in the response header x-items.
local LITERALS, ENDS = { ["true"] = true, ["false"] = false }, { ["{"] = "}", ["["] = "]" }

local function skip_spaces(text, at)
  while text:sub(at, at) == " " do at = at + 1 end
  return at
end

local function parse(text, at)
  at = skip_spaces(text, at)
  local first = text:sub(at, at)
  if first == '"' then
    local last = at + 1
    while assert(text:byte(last)) ~= 34 do last = last + (text:byte(last) == 92 and 2 or 1) end
    return text:sub(at + 1, last - 1), last + 1
  end
  if not ENDS[first] then
    local word = assert(text:match("^[%w.+-]+", at))
    return tonumber(word) or LITERALS[word], at + #word
  end
  local items = {}
  repeat
    local key = #items + 1
    if first == "{" then key, at = parse(text, at + 1) end
    items[key], at = parse(text, at + 1)
    at = skip_spaces(text, at)
  until text:sub(at, at) == ENDS[first]
  return items, at + 1
end

function envoy_on_request(handle)
  local body = handle:body()
  local is_valid, items = pcall(parse, body:getBytes(0, body:length()), 1)
  handle:respond({ [":status"] = is_valid and "200" or "400", ["x-items"] = #items }, "")
end
