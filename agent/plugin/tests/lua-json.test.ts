// The built-in JSON modules of Lua scripts.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { anyCodePoint } from "#test/support/base/code-points.ts";
import { Exchange, Harness } from "#test/support/plugins/harness.ts";

async function evaluating(expression: string) {
  const plugin = await new Harness().lua(`
    local cjson, safe, json = require "cjson", require "cjson.safe", require "json"
    function envoy_on_request(h)
      local text = h:body(true):getBytes(0, h:body(true):length())
      h:respond({ [":status"] = "200" }, tostring((${expression})))
    end`);
  return (text = " ") => {
    const { reply, failure } = new Exchange(plugin, {}, false).sendBody("request", text).close();
    return reply?.body ?? failure?.message ?? "error";
  };
}

test("any text survives cjson, with and without escapes", async () => {
  const convert = await evaluating("cjson.encode(cjson.decode(text))");
  const escaped = (unit: string) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
  fc.assert(
    fc.property(
      fc.string({ unit: anyCodePoint }),
      fc.string({ unit: "binary-ascii" }),
      (text, key) => {
        const value = [{ [key]: `${text}é€` }, null, false, -1.5e30, {}];
        const json = JSON.stringify(value, undefined, 1);
        for (const form of [json, json.replace(/[^\n -~]/g, escaped)])
          expect(JSON.parse(convert(form))).toEqual(value);
      },
    ),
  );
});

test("cjson.safe returns an error for malformed or too deep JSON", async () => {
  const errorOf = await evaluating("select(2, safe.decode(text))");
  const nested = (depth: number) => "[".repeat(depth) + "]".repeat(depth);
  const malformed = String.raw`[ [1 [1,] [1} {"a"} {a:1} {"a":1,} "a "\x" "\ud800" "\udc00" tru 1]`;
  for (const text of [...malformed.split(" "), " ", nested(1_001)])
    expect(errorOf(text)).toStartWith("invalid JSON");
  expect(errorOf(nested(1_000))).toBe("nil");
});

test.each([
  ['cjson.decode("null") == safe.null', "true"],
  ['json:decode("[null]")[1]', "nil"],
  ['cjson.encode({ "/", {}, nil, { [0] = 1 } })', '["\\/",{},null,{"0":1}]'],
  ['json.encode({ "/", {} })', '["/",[]]'],
  ["safe.encode({ [1e9] = 1 }) or safe.encode(0/0) or safe.encode(print)", "nil"],
  ["(function(list) list[1] = list return safe.encode(list) end)({})", "nil"],
  ['cjson.decode("{")', "error"],
  ["cjson.new()", "script:5: cjson.new is not available in Ironmesh"],
])("the Lua expression %s gives %s", async (expression, wanted) => {
  expect((await evaluating(expression))()).toBe(wanted);
});
