-- Envoy's stream API, on the operations of ../operations.ts. Run build.sh after a change.
-- The objects hold no state. They refer to the running request, so a request allocates none.
local each_pair, bind, unsupported = ...
local error, ipairs, next, pairs, setmetatable, tonumber, tostring, type = error, ipairs, next, pairs, setmetatable, tonumber, tostring, type
local char, format, gmatch, sub = string.char, string.format, string.gmatch, string.sub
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

local function with_logs(object)
  for level, name in ipairs({ "Trace", "Debug", "Info", "Warn", "Err", "Critical" }) do
    object["log" .. name] = bind("log", level - 1, 1)
  end
  return object
end

local function returning(value) return function() return value end end

local function header_map(target)
  local count, entries = bind("count", target, 1), bind("entries", target, 0)
  return setmetatable(with_logs({
    get = bind("get", target, 1),
    getAtIndex = bind("getAtIndex", target, 2),
    getNumValues = function(self, name) return tonumber(count(self, name)) end,
    add = bind("add", target, 2),
    replace = bind("replace", target, 2),
    remove = bind("remove", target, 1),
    setHttp1ReasonPhrase = bind("setReasonPhrase", target, 1),
  }), { __pairs = function() return each_pair(entries()) end })
end
local headers, trailers = header_map(0), header_map(1)

local body_length, set_bytes = bind("bodyLength", 0, 0), bind("setBytes", 0, 1)
local buffer = with_logs({ getBytes = bind("getBytes", 0, 2) })
function buffer.length() return tonumber(body_length()) end
function buffer:setBytes(bytes)
  set_bytes(self, bytes)
  return tonumber(body_length())
end

-- A metadata value is a letter for its type, and its content.
local function encode(value)
  local kind = type(value)
  if kind == "string" then return "s" .. value end
  if kind == "number" then return format("n%.17g", value) end
  if kind == "boolean" or kind == "nil" then return value == nil and "-" or value and "1" or "0" end
  if kind ~= "table" then error("unexpected type '" .. kind .. "' in dynamicMetadata", 0) end
  local list = {}
  for key, item in next, value do
    list[#list + 1] = encode(key)
    list[#list + 1] = encode(item)
  end
  return "t" .. pack(list)
end

local function decode(bytes)
  local kind, content = sub(bytes, 1, 1), sub(bytes, 2)
  if kind == "s" then return content end
  if kind == "n" then return tonumber(content) end
  if kind == "-" then return nil end
  if kind ~= "t" then return kind == "1" end
  local map = {}
  for key, item in each_pair(content) do map[decode(key)] = decode(item) end
  return map
end

local get_metadata, set_metadata = bind("metadata", 0, 0), bind("setMetadata", 0, 2)
local function all_metadata()
  local filters = {}
  for path, value in each_pair(get_metadata()) do
    local filter, key = each_pair(path)()
    filters[filter] = filters[filter] or {}
    filters[filter][key] = decode(value)
  end
  return filters
end

local dynamic_metadata = setmetatable({}, { __pairs = function() return pairs(all_metadata()) end })
function dynamic_metadata:set(filter, key, value) set_metadata(self, pack({ text_of(filter), text_of(key) }), encode(value)) end

-- Envoy's own filters fill these. An empty result could make a script skip its check of a token.
local envoy_metadata = unsupported({}, "the dynamic metadata of ", "envoy.filters.http.jwt_authn istio_authn")
function dynamic_metadata:get(filter)
  local values = all_metadata()[filter]
  if values then return values end
  if envoy_metadata[filter] then envoy_metadata[filter]() end
end

local property = bind("property", 0, 1)
local function attribute(name) return function() return property(nil, name) or "" end end
local function attribute_list(name) return function() return { property(nil, name) } end end
local function is_mutual() return property(nil, "connection.mtls") == "true" end

local ssl = unsupported({
  peerCertificatePresented = is_mutual,
  peerCertificateValidated = is_mutual,
  uriSanPeerCertificate = attribute_list("connection.uri_san_peer_certificate"),
  uriSanLocalCertificate = attribute_list("connection.uri_san_local_certificate"),
}, "ssl:", [[ciphersuiteId ciphersuiteString dnsSansLocalCertificate dnsSansPeerCertificate expirationPeerCertificate
  issuerPeerCertificate oidsLocalCertificate oidsPeerCertificate parsedSubjectPeerCertificate serialNumberPeerCertificate
  sessionId sha256PeerCertificateDigest subjectLocalCertificate subjectPeerCertificate tlsVersion
  urlEncodedPemEncodedPeerCertificate urlEncodedPemEncodedPeerCertificateChain validFromPeerCertificate]])
for method, name in pairs({
  tlsVersion = "tls_version",
  subjectPeerCertificate = "subject_peer_certificate",
  subjectLocalCertificate = "subject_local_certificate",
  sha256PeerCertificateDigest = "sha256_peer_certificate_digest",
}) do
  local fail = ssl[method]
  ssl[method] = function() return property(nil, "connection." .. name) or fail() end
end
local function get_ssl() return (is_mutual() or property(nil, "connection.tls_version")) and ssl or nil end

local stream_info = unsupported(with_logs({
  protocol = attribute("request.protocol"),
  routeName = attribute("xds.route_name"),
  virtualClusterName = returning(""),
  requestedServerName = attribute("connection.requested_server_name"),
  downstreamLocalAddress = attribute("destination.address"),
  downstreamDirectLocalAddress = attribute("destination.address"),
  downstreamRemoteAddress = attribute("source.address"),
  downstreamDirectRemoteAddress = attribute("source.address"),
  downstreamSslConnection = get_ssl,
  dynamicMetadata = returning(dynamic_metadata),
}), "streamInfo:", "drainConnectionUponCompletion dynamicTypedMetadata filterState")

-- Routes have no metadata, and filters no context.
local no_metadata = returning(setmetatable({ get = function() end }, { __pairs = function() return pairs({}) end }))

local handle = unsupported(with_logs({
  headers = returning(headers),
  streamInfo = returning(stream_info),
  connection = returning({ ssl = get_ssl }),
  metadata = no_metadata,
  filterContext = no_metadata,
  route = returning({ metadata = no_metadata }),
  virtualHost = returning({ metadata = no_metadata }),
  clearRouteCache = function() end, -- routing follows the plug-ins
  base64Escape = bind("base64Escape", 0, 1),
}), "", "connectionStreamInfo importPublicKey setUpstreamOverrideHost stats verifySignature")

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

local now = bind("now", 0, 0)
EnvoyTimestampResolution = { MILLISECOND = 0, MICROSECOND = 1 }

function handle:timestamp(resolution)
  if (resolution or 0) ~= 0 then error("timestamp format must be MILLISECOND.", 0) end
  return tonumber(now())
end

function handle:timestampString(resolution)
  if resolution == 1 then return now() .. "000" end
  if (resolution or 0) ~= 0 then error("timestamp format must be MILLISECOND or MICROSECOND.", 0) end
  return now()
end

return handle
