-- Envoy's stream API, on the operations of ../operations.ts. Run build.sh after a change.
-- The objects hold no state. They refer to the running request, so a request allocates none.
local each_pair, bind, raise = ...
local error, ipairs, next, pairs, setmetatable, tonumber, tostring, type = error, ipairs, next, pairs, setmetatable, tonumber, tostring, type
local byte, char, format, gmatch, gsub, sub = string.byte, string.char, string.format, string.gmatch, string.gsub, string.sub
local concat, floor = table.concat, math.floor

-- Lists of alternating names and values cross to the host in the format of ../../header-pairs.ts.
local function u32(n) return char(n % 256, floor(n / 256) % 256, floor(n / 65536) % 256, floor(n / 16777216)) end

local function pack(list)
  local lengths = {}
  for i, text in ipairs(list) do lengths[i] = u32(#text) end
  return u32(#list / 2) .. concat(lengths) .. concat(list, "\0") .. "\0"
end

local function text_of(value)
  if type(value) ~= "string" and type(value) ~= "number" then error("string expected, got " .. type(value), 0) end
  return tostring(value)
end

local function pack_headers(headers)
  local list = {}
  for name, values in pairs(headers) do
    for _, value in ipairs(type(values) == "table" and values or { values }) do
      list[#list + 1] = text_of(name)
      list[#list + 1] = text_of(value)
    end
  end
  return pack(list)
end

local logs = {}
for level, name in ipairs({ "Trace", "Debug", "Info", "Warn", "Err", "Critical" }) do
  logs["log" .. name] = bind("log", level - 1, 1)
end

-- Every object of Envoy has the log methods. `iterate` serves pairs().
local plain = { __index = logs }
local function object(methods, iterate) return setmetatable(methods, iterate and { __index = logs, __pairs = iterate } or plain) end

-- A value from the host is a letter for its type, and its content.
local function decode(bytes)
  local kind, content = sub(bytes, 1, 1), sub(bytes, 2)
  if kind == "s" then return content end
  if kind == "n" then return tonumber(content) end
  if kind == "-" then return nil end
  if kind ~= "l" and kind ~= "m" then return kind == "1" end
  local map = {}
  for key, item in each_pair(content) do map[kind == "l" and key + 1 or key] = decode(item) end
  return map
end

-- Adds the values and the unavailable functions that ../api.ts lists for a class or a library.
local members = bind("members", 0, 1)
local function complete(class, methods, prefix)
  for name, position in each_pair(members(nil, class)) do
    local read = position ~= "" and bind("value", tonumber(position), 0)
    methods[name] = read and function() return decode(read()) end or function() raise(nil, (prefix or "") .. name) end
  end
  return methods
end
for name, library in pairs(package.loaded) do complete(name, library, name ~= "_G" and name .. ".") end

local function returning(value) return function() return value end end

local function header_map(target)
  local count, entries = bind("count", target, 1), bind("entries", target, 0)
  return object({
    get = bind("get", target, 1),
    getAtIndex = bind("getAtIndex", target, 2),
    getNumValues = function(self, name) return tonumber(count(self, name)) end,
    add = bind("add", target, 2),
    replace = bind("replace", target, 2),
    remove = bind("remove", target, 1),
    setHttp1ReasonPhrase = bind("setReasonPhrase", target, 1),
  }, function() return each_pair(entries()) end)
end
local headers, trailers = header_map(0), header_map(1)

local body_length, set_bytes = bind("bodyLength", 0, 0), bind("setBytes", 0, 1)
local buffer = object({ getBytes = bind("getBytes", 0, 2) })
function buffer.length() return tonumber(body_length()) end
function buffer:setBytes(bytes)
  set_bytes(self, bytes)
  return tonumber(body_length())
end

local function escape(character) return format("\\u%04x", byte(character)) end

-- As in Envoy, a table with a first element is a list.
local function to_json(value)
  local kind = type(value)
  if kind == "string" then return '"' .. gsub(value, '[%c"\\]', escape) .. '"' end
  if kind == "number" then return value - value == 0 and format("%.17g", value) or "null" end
  if kind == "boolean" or kind == "nil" then return value == nil and "null" or tostring(value) end
  if kind ~= "table" then error("unexpected type '" .. kind .. "' in dynamicMetadata", 0) end
  local items = {}
  for i = 1, #value do items[i] = to_json(value[i]) end
  if #items > 0 then return "[" .. concat(items, ",") .. "]" end
  for key, item in next, value do items[#items + 1] = to_json(text_of(key)) .. ":" .. to_json(item) end
  return "{" .. concat(items, ",") .. "}"
end

local get_metadata, set_metadata, namespaces = bind("metadata", 0, 1), bind("setMetadata", 0, 2), bind("metadataNamespaces", 0, 0)

local function metadata_of(self, namespace)
  local values = decode(get_metadata(self, namespace))
  if not values then return end
  -- Until 1.21, Istio stored a token's claims under its issuer.
  local issuer = namespace == "envoy.filters.http.jwt_authn" and type(values.payload) == "table" and values.payload.iss
  return issuer and setmetatable(values, { __index = { [issuer] = values.payload } }) or values
end

local dynamic_metadata = object({ get = metadata_of }, function()
  local all = {}
  for _, namespace in ipairs(decode(namespaces())) do all[namespace] = metadata_of(nil, namespace) end
  return pairs(all)
end)
function dynamic_metadata:set(namespace, key, value) set_metadata(self, text_of(namespace) .. "\0" .. text_of(key), to_json(value)) end

local get_state, set_state = bind("filterState", 0, 1), bind("setFilterState", 0, 2)
local filter_state = object({})
function filter_state:get(key, field)
  if field == nil then return get_state(self, key) end
end
function filter_state:set(key, factory, value)
  if factory ~= "envoy.string" then raise(self, "the filter state factory " .. text_of(factory)) end
  set_state(self, key, value)
end

local property = bind("property", 0, 1)
local function is_mutual() return property(nil, "connection.mtls") == "true" end
local subject = complete("ParsedX509Name", object({}))
local ssl = complete("SslConnection", object({
  sessionId = returning(""),
  parsedSubjectPeerCertificate = function() return is_mutual() and subject or nil end,
}))
local function get_ssl() return (is_mutual() or property(nil, "connection.tls_version")) and ssl or nil end

-- Routes and connections have no metadata, filters have no context, and no metadata is typed.
local no_metadata = returning(object({ get = function() end }, function() return pairs({}) end))

local stream_info = complete("StreamInfo", object({
  downstreamSslConnection = get_ssl,
  dynamicMetadata = returning(dynamic_metadata),
  dynamicTypedMetadata = returning(nil),
  filterState = returning(filter_state),
}))

local function non_negative(amount, description)
  if amount + 0 < 0 then error(description .. " must be non-negative", 0) end
  return amount
end

-- Each adds an amount, unless that is empty, and returns the metric's value.
local counter, gauge, histogram = bind("metric", 0, 2), bind("metric", 1, 2), bind("metric", 2, 2)
local function metric_class(methods)
  local class = { __index = object(methods) }
  return function(_, name) return setmetatable({ name = text_of(name) }, class) end
end

local stats = object({
  counter = metric_class({
    inc = function(self) counter(self, self.name, 1) end,
    add = function(self, amount) counter(self, self.name, non_negative(amount, "counter add amount")) end,
    value = function(self) return tonumber(counter(self, self.name, "")) end,
  }),
  gauge = metric_class({
    inc = function(self) self:add(1) end,
    dec = function(self) self:sub(1) end,
    add = function(self, amount) gauge(self, self.name, non_negative(amount, "gauge add amount")) end,
    sub = function(self, amount) gauge(self, self.name, -non_negative(amount, "gauge sub amount")) end,
    set = function(self, value) gauge(self, self.name, floor(non_negative(value, "gauge set value")) - self:value()) end,
    value = function(self) return tonumber(gauge(self, self.name, "")) end,
  }),
  histogram = metric_class({
    recordValue = function(self, value) histogram(self, self.name, non_negative(value, "histogram value")) end,
  }),
})

local handle = complete("StreamHandle", object({
  headers = returning(headers),
  requestHeaders = returning(header_map(2)),
  streamInfo = returning(stream_info),
  connection = returning(object({ ssl = get_ssl })),
  connectionStreamInfo = returning(object({ dynamicMetadata = no_metadata, dynamicTypedMetadata = returning(nil) })),
  metadata = no_metadata,
  filterContext = no_metadata,
  route = returning(object({ metadata = no_metadata })),
  virtualHost = returning(object({ metadata = no_metadata })),
  stats = returning(stats),
  clearRouteCache = function() end, -- routing follows the plug-ins
  base64Escape = bind("base64Escape", 0, 1),
}))

local base64_decode, is_public_key, verify = bind("base64Decode", 0, 1), bind("isPublicKey", 0, 1), bind("verifySignature", 0, 2)
function handle:base64Decode(text) return (base64_decode(self, text)) end

function handle:importPublicKey(der, length)
  der = sub(der, 1, length)
  return object({ get = returning(is_public_key(self, der) and der) })
end

function handle:verifySignature(hash, key, signature, signature_length, data, data_length)
  local fields = pack({ "hash", text_of(hash), "key", text_of(key), "signature", sub(signature, 1, signature_length) })
  local failure = verify(self, fields, sub(data, 1, data_length))
  return failure == "", failure ~= "" and failure or nil
end

local await_body, await_chunk, await_trailers = bind("awaitBody", 0, 0), bind("awaitChunk", 0, 0), bind("awaitTrailers", 0, 0)
local begin_chunks, has_body, has_trailers = bind("beginChunks", 0, 0), bind("hasBody", 0, 0), bind("hasTrailers", 0, 0)

function handle:body(always_wrap)
  await_body()
  if has_body() or always_wrap then return buffer end
end

local function next_chunk()
  local is_at_end = await_chunk()
  if not is_at_end and has_body() then return buffer end
end

function handle:bodyChunks()
  begin_chunks()
  return next_chunk
end

function handle:trailers()
  await_trailers()
  if has_trailers() then return trailers end
end

local respond = bind("respond", 0, 2)
function handle:respond(reply_headers, body) respond(self, pack_headers(reply_headers), body or "") end

local set_target, call, call_async = bind("setCallTarget", 0, 2), bind("httpCall", 0, 2), bind("httpCall", 1, 2)
local call_headers, call_body = bind("callHeaders", 0, 0), bind("callBody", 0, 0)
local CALL_OPTIONS = {}
for name in gmatch("asynchronous timeout_ms trace_sampled return_duplicate_headers send_xff", "%S+") do CALL_OPTIONS[name] = true end

function handle:httpCall(cluster, request_headers, body, options, asynchronous)
  if type(options) ~= "table" then options = { timeout_ms = text_of(options), asynchronous = asynchronous } end
  for name in pairs(options) do
    if not CALL_OPTIONS[name] then error('"' .. name .. '" is not valid key for httpCall() options', 0) end
  end
  local packed = pack_headers(request_headers)
  set_target(self, cluster, options.timeout_ms or 0)
  if options.asynchronous then return call_async(self, packed, body or "") end
  call(self, packed, body or "")
  local result = {}
  for name, value in each_pair(call_headers()) do
    local earlier = options.return_duplicate_headers and result[name]
    if type(earlier) == "table" then
      earlier[#earlier + 1] = value
    else
      result[name] = earlier and { earlier, value } or value
    end
  end
  return result, (call_body())
end

local now_us = bind("nowUs", 0, 0)
local function now() return sub(now_us(), 1, -4) end
EnvoyTimestampResolution = { MILLISECOND = 0, MICROSECOND = 1 }

function handle:timestamp(resolution)
  if (resolution or 0) ~= 0 then error("timestamp format must be MILLISECOND.", 0) end
  return tonumber(now())
end

function handle:timestampString(resolution)
  if resolution == 1 then return now_us() end
  if (resolution or 0) ~= 0 then error("timestamp format must be MILLISECOND or MICROSECOND.", 0) end
  return now()
end

return handle
