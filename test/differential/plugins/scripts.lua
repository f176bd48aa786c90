-- The Lua scripts of the comparison with Envoy. A line `script:` begins each script. Each `call:` has
-- a request, and optionally the app's response, in the form of the tables of test/routes.

-- script: header-changes
-- call: GET /; x-a: 1; x-a: 2; x-gone: 1; X-Mixed: Case => 200; x-powered-by: php; x-b: 1; body: ok
function envoy_on_request(handle)
  local headers = handle:headers()
  headers:add("x-joined", headers:get("x-a") .. "|" .. headers:get("X-MIXED"))
  headers:add("x-missing", tostring((headers:get("x-none"))))
  headers:add("x-count", headers:getNumValues("x-a") .. headers:getAtIndex("x-a", 1))
  headers:replace("X-A", "3")
  headers:replace("x-number", 42)
  headers:add("x-empty", "")
  headers:remove("x-gone")
end
function envoy_on_response(handle)
  handle:headers():remove("x-powered-by")
  handle:headers():add("x-b", "2")
  handle:headers():add("set-cookie", "a=1")
  handle:headers():add("set-cookie", "b=2")
end

-- script: inline-headers
-- call: GET /; authorization: Basic a; accept: a; accept: b; user-agent: curl; x-a: 1 => 200; vary: origin; cache-control: private
-- call: GET /
local function add_and_list(handle, names)
  local headers, lines = handle:headers(), {}
  for name in names:gmatch("%S+") do
    for _, value in ipairs(name == "x-a" and { "c" } or { "", "c", "d" }) do headers:add(name, value) end
    for other, value in pairs(headers) do
      if other == name then lines[#lines + 1] = value end
    end
  end
  headers:add("x-lines", table.concat(lines, "|"))
end
function envoy_on_request(handle) add_and_list(handle, "authorization accept user-agent x-a") end
function envoy_on_response(handle) add_and_list(handle, "vary cache-control") end

-- script: header-iteration
-- call: GET /a?b=c; x-t-one: 1; x-t-two: 2; x-t-one: 3
function envoy_on_request(handle)
  local found = {}
  for name, value in pairs(handle:headers()) do
    if name:find("^x%-t%-") or name:sub(1, 1) == ":" then found[#found + 1] = name .. "=" .. value end
  end
  table.sort(found)
  handle:headers():add("x-found", table.concat(found, " "))
end

-- script: api-key
-- call: GET /; x-api-key: secret
-- call: GET /; x-api-key: wrong
-- call: HEAD /
-- call: POST /; body: unread
local consumers = { secret = "shop" }
function envoy_on_request(handle)
  local consumer = consumers[handle:headers():get("x-api-key") or ""]
  if not consumer then
    handle:respond({ [":status"] = "401", ["content-type"] = "application/json" }, '{"error":"key"}')
  end
  handle:headers():remove("x-api-key")
  handle:headers():replace("x-consumer", consumer)
end
function envoy_on_response(handle)
  handle:headers():add("x-status", handle:headers():get(":status"))
end

-- script: replies
-- call: GET /old/page?x=1
-- call: GET /text
-- call: GET /empty
-- call: POST /text; content-type: application/grpc; body: 00000
function envoy_on_request(handle)
  local path = handle:headers():get(":path")
  if path == "/text" then handle:respond({ [":status"] = 403 }, "go away") end
  if path == "/empty" then handle:respond({ [":status"] = "204" }, "") end
  local location = "https://" .. handle:headers():get("host") .. path:gsub("^/old", "/new")
  handle:respond({ [":status"] = "302", location = location, ["set-cookie"] = { "a=1", "b=2" } })
end

-- script: request-line
-- call: GET /api/v1/users?id=7
-- call: GET /api/v1/ratings
-- call: POST /api/v1/users; x-http-method-override: PUT; body: name
function envoy_on_request(handle)
  local headers = handle:headers()
  headers:replace(":path", (headers:get(":path"):gsub("^/api/v1", "")))
  headers:replace(":method", headers:get("x-http-method-override") or headers:get(":method"))
  headers:replace(":authority", "reviews.default.svc.cluster.local")
end

-- script: route-by-cookie
-- call: GET /; cookie: theme=dark
-- call: GET /; cookie: group=beta
function envoy_on_request(handle)
  local group = (handle:headers():get("cookie") or ""):match("group=(%w+)")
  handle:headers():replace("x-group", group or "none")
end

-- script: request-body
-- call: POST /; body: {"card":"4111111111111111","name":"é"}
-- call: POST /
-- call: GET /
function envoy_on_request(handle)
  local body = handle:body()
  handle:headers():add("x-length", body and body:length() or "none")
  if body then body:setBytes((body:getBytes(0, body:length()):gsub("%d+(%d%d%d%d)", "*%1"))) end
  handle:headers():add("x-declared", handle:headers():get("content-length") or "none")
end

-- script: body-check
-- call: POST /; body: harmless
-- call: POST /; body: forbidden
function envoy_on_request(handle)
  local body = handle:body()
  if body:getBytes(0, 6) == "forbid" then handle:respond({ [":status"] = "400" }, "rejected") end
  handle:headers():add("x-checked", body:getBytes(2, 3))
end

-- script: error-page
-- call: GET / => 500; body: stack trace
-- call: GET / => 404
-- call: GET / => 200; body: fine
function envoy_on_response(handle)
  local status = tonumber(handle:headers():get(":status"))
  if status < 400 then return end
  local length = handle:body(true):setBytes("<h1>Error " .. status .. "</h1>")
  handle:headers():replace("content-length", length)
  handle:headers():replace("content-type", "text/html")
  handle:headers():replace(":status", "418")
end

-- script: new-request-body
-- call: POST /
function envoy_on_request(handle)
  handle:body(true):setBytes("{}")
end

-- script: body-chunks
-- call: POST /; body: quiet => 200; body: LOUD
function envoy_on_request(handle)
  local text = ""
  for chunk in handle:bodyChunks() do text = text .. chunk:getBytes(0, chunk:length()) end
  handle:streamInfo():dynamicMetadata():set("chunks", "text", text)
end
function envoy_on_response(handle)
  handle:headers():add("x-text", handle:streamInfo():dynamicMetadata():get("chunks").text)
  for chunk in handle:bodyChunks() do chunk:setBytes(chunk:getBytes(0, chunk:length()):lower()) end
end

-- script: trailers
-- call: POST /; content-type: application/grpc; body: 00000 => 200; content-type: application/grpc; trailer grpc-status: 0; trailer x-cost: 7; body: 00000
-- call: GET /
function envoy_on_response(handle)
  handle:headers():add("x-before", "1")
  local trailers = handle:trailers()
  if trailers then trailers:replace("x-cost", trailers:get("x-cost") * 2) end
end

-- script: authorization-call
-- call: GET /; authorization: Basic abc => 200; x-user: ada; body: yes
-- call: POST /; authorization: Basic abc; body: kept => 200; x-user: ada; body: yes
-- call: GET /; authorization: none => 403; body: no
function envoy_on_request(handle)
  local headers, body = handle:httpCall("outbound|9080||ratings.default.svc.cluster.local", {
    [":method"] = "POST", [":path"] = "/check", [":authority"] = "ratings",
    authorization = handle:headers():get("authorization"),
  }, "who", 5000)
  if headers[":status"] ~= "200" then handle:respond({ [":status"] = "401" }, "said " .. body) end
  handle:headers():add("x-user", headers["x-user"] .. " " .. body)
end

-- script: body-then-call
-- call: POST /; body: question => 200; body: answer
local function append(handle)
  -- Envoy needs this before the call: test/findings/envoy-lua-body-after-call.sh.
  handle:body()
  local _, text = handle:httpCall("outbound|9080||ratings.default.svc.cluster.local",
    { [":method"] = "GET", [":path"] = "/", [":authority"] = "ratings" }, "", { timeout_ms = 5000 })
  local body = handle:body()
  body:setBytes(body:getBytes(0, body:length()) .. "+" .. text)
end
envoy_on_request = append
envoy_on_response = append

-- script: failed-calls
-- call: GET /; x-wait: 1000 => nothing
-- call: GET /; x-wait: 5000 => reset
function envoy_on_request(handle)
  local request = { [":method"] = "POST", [":path"] = "/", [":authority"] = "ratings" }
  local known = pcall(handle.httpCall, handle, "unknown", request, "", 100)
  local wait = tonumber(handle:headers():get("x-wait"))
  local headers = handle:httpCall("outbound|9080||ratings.default.svc.cluster.local", request, "", wait)
  handle:respond({ [":status"] = "200" }, tostring(known) .. " " .. headers[":status"])
end

-- script: asynchronous-call
-- call: GET /seen
function envoy_on_request(handle)
  handle:httpCall("outbound|9080||ratings.default.svc.cluster.local",
    { [":method"] = "POST", [":path"] = "/log", [":authority"] = "ratings" },
    handle:headers():get(":path"), 5000, true)
  handle:headers():add("x-logged", "1")
end

-- script: dynamic-metadata
-- call: GET /; origin: https://shop.example
function envoy_on_request(handle)
  local metadata = handle:streamInfo():dynamicMetadata()
  metadata:set("cors", "request", { origin = handle:headers():get("origin"), age = 600, list = { "a", "b" } })
  metadata:set("cors", "allowed", true)
end
function envoy_on_response(handle)
  local cors = handle:streamInfo():dynamicMetadata():get("cors")
  handle:headers():add("x-origin", cors.request.origin)
  handle:headers():add("x-rest", cors.request.age .. cors.request.list[2] .. tostring(cors.allowed))
  handle:headers():add("x-other", type((handle:streamInfo():dynamicMetadata():get("other"))))
end

-- script: stream-info
-- call: GET /
function envoy_on_request(handle)
  local info = handle:streamInfo()
  handle:logDebug("a request")
  handle:headers():add("x-info", table.concat({
    info:protocol(), info:downstreamLocalAddress(), info:downstreamDirectRemoteAddress():match("^[^:]*"),
    "[" .. info:requestedServerName() .. "]", type((handle:connection():ssl())),
    #handle:headers():get("x-request-id"), #handle:timestampString(),
  }, " "))
end

-- script: numbers
-- call: GET /
function envoy_on_request(handle)
  handle:headers():add("x-numbers", table.concat({
    10 / 2, 7 / 2, 2 ^ 53, 1e15, 1 / 3, -7 % 3, 1 / 0, "10" + 1, tonumber("ff", 16), tonumber("0x10"),
    string.format("%d %5.2f %x %03d %s", 3.7, math.pi, 255, 7, true), math.floor(-0.5), math.pow(2, 10),
    ("abcdef"):sub(1.5, 3.9), string.format("%d", 1700000000000), math.max(1, 2), math.fmod(7, 3),
  }, " "))
end

-- script: strings
-- call: GET /search?q=a%20b&lang=de&empty=
function envoy_on_request(handle)
  local out = {}
  for key, value in handle:headers():get(":path"):gmatch("[?&]([^=]+)=([^&]*)") do
    out[#out + 1] = key .. ":" .. value:gsub("%%(%x%x)", function(hex) return string.char(tonumber(hex, 16)) end)
  end
  for part in ("a,b"):gmatch("[^,]*") do out[#out + 1] = "<" .. part .. ">" end
  out[#out + 1] = ("a.b"):gsub("%.", "%-") .. ("ab"):rep(2, "/") .. ("%q"):format('"') .. ("abc"):reverse()
  out[#out + 1] = ("f(a(b))"):match("%b()") .. "\x41" .. os.date("!%Y-%m-%d %H:%M", 86400)
  handle:headers():add("x-strings", table.concat(out, " "))
end

-- script: bits-and-base64
-- call: GET /; x-user: zoë
function envoy_on_request(handle)
  local user, hash = handle:headers():get("x-user"), 5381
  for i = 1, #user do hash = bit.bxor(bit.lshift(hash, 5) + hash, user:byte(i)) end
  handle:headers():add("x-hash", bit.tohex(hash) .. " " .. bit.band(hash, 0xff) .. " " .. bit.rshift(-1, 28))
  handle:headers():add("authorization", "Basic " .. handle:base64Escape(user .. ":\0\255"))
  handle:headers():add("x-upper", user:upper())
end

-- script: language
-- call: GET /
local Queue = setmetatable({}, { __call = function(class) return setmetatable({}, class) end })
Queue.__index = Queue
function Queue:push(...) for i = 1, select("#", ...) do self[#self + 1] = tostring((select(i, ...))) end end
function envoy_on_request(handle)
  local queue = Queue()
  for square in coroutine.wrap(function() for i = 1, 3 do coroutine.yield(i * i) end end) do queue:push(square) end
  queue:push(unpack({ 1, 2 }))
  queue:push(table.pack(nil, nil).n, table.getn({ 1 }), loadstring("return 1 + 1")())
  queue:push(select(2, pcall(error, { code = 7 })).code, pcall(error, "plain", 0))
  handle:headers():add("x-language", table.concat(queue, " "))
end

-- script: state-between-requests
-- call: GET /
-- call: GET /
-- Envoy has one state for each listener, and each protocol uses its own port.
local counts = {}
function envoy_on_request(handle)
  local count = (counts[handle:streamInfo():protocol()] or 0) + 1
  counts[handle:streamInfo():protocol()] = count
  handle:headers():add("x-count", count)
end

-- script: script-error
-- call: POST /; body: kept
function envoy_on_request(handle)
  handle:headers():add("x-before", "1")
  handle:headers():add("x-after", handle:headers():get("x-none") .. "!")
end
function envoy_on_response(handle)
  handle:headers():add("x-response", "1")
end

-- script: wait-inside-pcall
-- call: POST /; body: text
function envoy_on_request(handle)
  local ok, length = pcall(function() return handle:body():length() end)
  handle:headers():add("x-result", tostring(ok) .. " " .. length)
end

-- script: other-service
-- call: GET /; x-to: ratings
-- call: POST /; x-to: ratings.default.svc.cluster.local:80; body: text
-- call: GET /; x-to: unknown.example
function envoy_on_request(handle)
  handle:headers():replace(":authority", handle:headers():get("x-to"))
end

-- script: request-headers-of-a-response
-- call: GET /a; origin: https://shop.example
function envoy_on_response(handle)
  local request = handle:requestHeaders()
  handle:headers():add("x-request", request:get("origin") .. request:get(":path"))
  handle:headers():add("x-route", "[" .. handle:streamInfo():routeName() .. "]")
end
