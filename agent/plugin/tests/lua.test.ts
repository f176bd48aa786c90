// Envoy's Lua stream API. test/differential/lua-language.test.ts compares the language itself.
import { expect, test } from "bun:test";
import { createHash } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import { bytesOf } from "#agent/base/bytes.ts";
import { systemTimers } from "#agent/os/sys/clock.ts";
import { checkPlugin } from "#agent/plugin/check.ts";
import interpreter from "#agent/plugin/lua/interpreter/interpreter.json" with { type: "json" };
import { prepareLua } from "#agent/plugin/lua/interpreter.ts";
import { Exchange, Harness } from "#test/support/plugins/harness.ts";

async function start(code: string, headers = {}, isEnd = true) {
  const harness = new Harness();
  const plugin = await harness.lua(`function envoy_on_request(h) ${code} end`);
  const printed = () => harness.logs.map((line) => line["text"] ?? line["error"]);
  return { harness, plugin, printed, exchange: new Exchange(plugin, headers, isEnd) };
}
const httpCall = (cluster: string, options = "500") =>
  `h:httpCall("${cluster}", { [":method"] = "POST", [":path"] = "/", [":authority"] = "a" }, "hi", ${options})`;

test("the committed interpreter was built from the current sources", () => {
  const hash = createHash("sha256");
  const folder = "agent/plugin/lua/interpreter";
  for (const name of readdirSync(folder).sort())
    if (/\.(c|lua|patch)$/.test(name)) hash.update(readFileSync(`${folder}/${name}`));
  expect(interpreter.sourcesSha256).toBe(hash.digest("hex"));
});

test("a script reads, changes and lists headers as bytes", async () => {
  const long = "\x80\xff".repeat(3_000);
  const { exchange, printed } = await start(
    `local m = h:headers()
    m:add("X-A", 10 / 2) m:replace("x-b", m:get("x-long")) m:remove("x-long")
    print(m:get("x-a"), m:getNumValues("x-a"), m:getAtIndex("x-a", 1), select("#", m:get("x-long")))
    for name, value in pairs(m) do print(name .. #value) end`,
    { "x-a": "", "x-long": long },
  );
  expect(printed()).toEqual([",5\t2\t5\t0", ":method3", ":path1", "x-a0", "x-a1", "x-b6000"]);
  expect(exchange.request.header("x-b")).toBe(long);
});

test("strings of each length are copied, compared and found as keys by all their bytes", async () => {
  const { printed } = await start(`local text, keys = "", {}
    for length = 1, 80 do
      text = text .. string.char(length)
      keys[text] = length
      for i = 1, length do
        local before, after = text:sub(1, i - 1), text:sub(i + 1)
        assert(text:byte(i) == i and keys[before .. string.char(i) .. after] == length)
        assert(not text:find(before .. "~" .. after, 1, true))
      end
    end
    print(#text, ("@AZ[az{"):lower(), ("@AZ[az{"):upper())`);
  expect(printed()).toEqual(["80\t@az[az{\t@AZ[AZ{"]);
});

test("patterns find runs of each length, with more classes than the matcher caches", async () => {
  const { printed } = await start(`for byte = 128, 255 do
      local mark, run = string.char(byte), string.char(byte - 1):rep(byte % 20)
      local text = run .. mark .. run
      assert(text:match("[^" .. mark .. "]*") == run and text:match("(.-)" .. mark) == run)
      assert(text:gsub(mark, "") == run .. run and text:gmatch("()" .. mark)() == #run + 1)
    end
    print(("xxb"):match("a?b"), ("xxb"):match("a*b"), ("xxb"):match("a-b"), ("xxb"):match("()$"))`);
  expect(printed()).toEqual(["b\tb\tb\t4"]);
});

test("body() holds the request until its trailers, and setBytes() replaces the body", async () => {
  const { exchange } = await start(
    `local b = h:body()
    h:headers():add("x-n", b:setBytes(b:getBytes(1, b:length() - 1) .. h:trailers():get("t")))`,
    {},
    false,
  );
  expect(
    exchange.sendBody("request", "ab", false).sendBody("request", "\0c", false).request.action,
  ).toBe("buffer");
  expect(exchange.sendTrailers("request", { t: "!" }).request.passed).toBe("b\0c!");
  expect(exchange.request.header("x-n")).toBe("4");
});

test("bodyChunks() streams the body, after which the headers cannot change", async () => {
  const { exchange, printed } = await start(
    `for c in h:bodyChunks() do c:setBytes(c:length()) end h:headers():add("a", "b")`,
    {},
    false,
  );
  expect(exchange.sendBody("request", "ab", false).request.passed).toBe("2");
  expect(exchange.sendBody("request", "cde").request.passed).toBe("23");
  expect(printed()).toEqual(["script:1: header map can no longer be modified"]);
});

test("respond() ends the script, also inside pcall", async () => {
  const { exchange, printed } = await start(
    `pcall(h.respond, h, { [":status"] = 403, A = { "1", "2" } }, "no") print("after")`,
  );
  expect(exchange.close().reply).toEqual({
    status: 403,
    headers: [
      ["a", "1"],
      ["a", "2"],
    ],
    body: "no",
  });
  expect(printed()).toEqual([]);
});

test("concurrent requests each receive the result of their own httpCall()", async () => {
  const { harness, plugin, exchange, printed } = await start(
    `local m = h:headers() local r, body = ${httpCall("auth")}
    print(m:get("id"), r[":status"], body) h:body()`,
    { id: "1" },
  );
  const second = new Exchange(plugin, { id: "2" }, false);
  expect(exchange.request.action).toBe("wait");
  harness.calls[1]?.done({ headers: [[":status", "200"]], body: bytesOf("yes"), trailers: [] });
  harness.calls[0]?.done();
  expect(printed()).toEqual(["2\t200\tyes", "1\t503\tupstream failure"]);
  expect([exchange.request.action, second.request.action]).toEqual(["continue", "buffer"]);
});

test("a call beyond the host's limit gives a 503, and no error that would skip a check", async () => {
  expect((await start(`print(${httpCall("full")}[":status"])`)).printed()).toEqual(["503"]);
});

test("closing a request cancels its awaited call, but not its asynchronous one", async () => {
  const { harness, exchange } = await start(
    `${httpCall("auth", "{ asynchronous = true }")} ${httpCall("auth")}`,
  );
  exchange.close();
  expect(harness.calls.map(({ isCancelled }) => isCancelled)).toEqual([false, true]);
});

test("aborted and failed requests leak no memory", async () => {
  const { harness, plugin } = await start(
    `h:streamInfo():dynamicMetadata():set("f", "k", 1) h:body():length()`,
  );
  const after = (count: number): number => {
    for (let i = 0; i < count; i++) new Exchange(plugin, {}, i % 2 === 0).close();
    return harness.runtime.usage("shop/test").memoryBytes;
  };
  const before = after(500);
  expect(after(3_000) - before).toBeLessThan(200_000);
});

test("dynamic metadata keeps its types, and streamInfo() describes the connection", async () => {
  const { printed } = await start(`local m = h:streamInfo():dynamicMetadata()
    m:set("f", "k", { list = { 0.1, false }, text = "a" }) local k = m:get("f").k
    print(k.list[1] == 0.1, k.list[2], k.text, (m:get("other")))
    print(h:streamInfo():downstreamRemoteAddress(), h:connection():ssl():uriSanPeerCertificate()[1])`);
  expect(printed()).toEqual(["true\tfalse\ta\tnil", "10.0.0.1:258\tspiffe://mesh/ns/shop/sa/web"]);
});

test("a library may prefer debug.getmetatable, as dkjson does", async () => {
  const { printed } = await start(`local get = require("debug").getmetatable or getmetatable
    print(get(setmetatable({}, { __jsontype = "array" })).__jsontype, get({}))`);
  expect(printed()).toEqual(["array\tnil"]);
});

test.each([
  "error({})",
  "coroutine.yield()",
  "local function f() f() end f()",
  `local function f() ("a"):gsub("a", f) end f()`,
  `assert(load("\\27Lua"))`,
])("the request continues after the script error of %s", async (code) => {
  const { harness, exchange } = await start(code);
  expect([exchange.request.action, exchange.failure]).toEqual(["continue", undefined]);
  expect(harness.metrics.get("ironmesh_plugin_failures_total shop/test script_error")).toBe(1);
});

test.each([
  `io.lines("/etc/passwd")`,
  `io.popen("id")`,
  `require("ffi")`,
  `dofile("x")`,
  "h:setUpstreamOverrideHost()",
])("the request fails if the script needs %s", async (code) => {
  expect((await start(code)).exchange.failure?.message).toMatch(
    /^script:1: .* is not available in Ironmesh$/,
  );
});

test("a script finds none of the host's files and variables", async () => {
  const { printed } = await start(
    `io.write(os.getenv("PATH") or "none", io.open("/etc/passwd") or 1, loadfile("/dev/null") or 2)`,
  );
  expect(printed()).toEqual(["none12"]);
});

test.each(["os.clock()", "os.time() + os.clock()", "os.clock() * 1e11", "h:timestampString(1)"])(
  "ids that are seeded from %s are distinct within one millisecond",
  async (seed) => {
    const plugin = await new Harness(undefined, "virtual").lua(
      `function envoy_on_request(h) math.randomseed(${seed}) h:headers():add("id", math.random(1e9)) end`,
    );
    const ids = Array.from({ length: 200 }, () =>
      new Exchange(plugin).close().request.header("id"),
    );
    expect(new Set(ids).size).toBe(200);
  },
);

test("a script's clock does not reveal the time within a millisecond", async () => {
  const readAfter = async (cpuMs: number) => {
    const harness = new Harness(undefined, "virtual");
    const plugin = await harness.lua(
      `function envoy_on_request(h) h:headers():add("t", os.clock()) end`,
    );
    harness.burn(cpuMs);
    return new Exchange(plugin).request.header("t");
  };
  expect(await readAfter(0.1)).toBe(await readAfter(0.9));
  expect(await readAfter(0.1)).not.toBe(await readAfter(1.1));
});

test("a script's stats become the plug-in's metrics", async () => {
  const { harness } = await start(`h:stats():counter("a b"):add(3)`);
  expect(harness.metrics.get("ironmesh_plugin_custom_total shop/test a_b")).toBe(3);
});

test("a trap spares requests whose handlers are not suspended", async () => {
  const plugin = await new Harness().lua(`
    function envoy_on_request(h) if h:headers():get("x-attack") then ("x"):rep(2^29) end h:body() end
    function envoy_on_response(h) h:headers():add("x-seen", "1") end`);
  const [forwarded, suspended] = [new Exchange(plugin), new Exchange(plugin, {}, false)];
  await new Exchange(plugin, { "x-attack": "1" }).outcome();
  expect(suspended.close().failure?.reason).toBe("memory_limit");
  expect(forwarded.sendHeaders("response", {}).close().failure).toBeUndefined();
  expect(forwarded.response.header("x-seen")).toBe("1");
});

test("checkPlugin() reports a script's problem with its line", async () => {
  const module = await prepareLua(systemTimers());
  const check = (source: string) => checkPlugin({ is: "lua", source }, module, new Harness().deps);
  expect(await check("function envoy_on_response() end")).toBeUndefined();
  expect(await check("\nx = = 1")).toEqual({ line: 2, message: "unexpected symbol near '='" });
  expect(await check("\n\nlocal j = require 'lyaml'")).toEqual({
    line: 3,
    message: "require of 'lyaml' is not available in Ironmesh",
  });
  expect((await check("x = 1"))?.message).toContain("must define envoy_on_request");
});
