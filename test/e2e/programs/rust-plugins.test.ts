// Runs modules built with the proxy-wasm Rust SDK (test/plugins/rust) in the sandbox.

import { expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { bytesOf } from "#agent/base/bytes.ts";
import { MIB, PLUGIN_LIMITS } from "#agent/contracts/filters/plugin-limits.ts";
import { Exchange, Harness } from "#test/support/plugins/harness.ts";

const folder = execFileSync("bash", ["test/peers/wasm-plugins"], { encoding: "utf8" }).trim();

async function load(name: string, configuration = "") {
  const harness = new Harness({ ...PLUGIN_LIMITS, callbackCpuMs: 500, memoryBytes: 64 * MIB });
  return {
    harness,
    plugin: await harness.wasm(readFileSync(`${folder}/${name}.wasm`), { configuration }),
  };
}

test("a module serves many requests without growing", async () => {
  const { harness, plugin } = await load("headers");
  const serve = () => new Exchange(plugin, { "x-user": "ann" }).sendHeaders("response", {}).close();
  serve();
  const { memoryBytes } = harness.runtime.usage("shop/test");
  for (let i = 0; i < 20_000; i++) serve();
  expect(serve().request.header("x-plugin")).toBe("GET:ann");
  expect(harness.runtime.usage("shop/test").memoryBytes).toBe(memoryBytes);
});

test("a module buffers and changes bodies, and changes trailers", async () => {
  const { plugin } = await load("bodies");
  const exchange = new Exchange(plugin, {}, false)
    .sendBody("request", "a", false)
    .sendBody("request", "b");
  exchange.sendHeaders("response", {}, false).sendBody("response", "c");
  expect([exchange.request.passed, exchange.response.passed]).toEqual(["AB", "[c]"]);
  const { response } = new Exchange(plugin)
    .sendHeaders("response", {}, false)
    .sendTrailers("response", { a: "b" });
  expect(response.trailers?.values("x-plugin-trailer")).toEqual(["1"]);
});

test("a module replies locally, and replaces all headers", async () => {
  const { plugin } = await load("replies", "key");
  expect(new Exchange(plugin).reply).toMatchObject({
    status: 401,
    headers: [["www-authenticate", "Key"]],
  });
  const allowed = new Exchange(plugin, { "x-api-key": "key", a: "b" });
  expect(allowed.request.headers?.entries().join(" ")).toBe(":method,GET :path,/ a,b");
  expect(allowed.sendHeaders("response", { ":status": "500" }).reply?.status).toBe(502);
});

test("a module receives the results of HTTP calls, also after its request has closed", async () => {
  const { harness, plugin } = await load("calls");
  const [closed, allowed, failed] = [1, 2, 3].map(
    () => new Exchange(plugin, { "x-cluster": "auth" }),
  );
  closed?.close();
  for (const { done } of harness.calls.slice(0, 2))
    done({ headers: [[":status", "200"]], body: bytesOf("yes"), trailers: [] });
  harness.calls[2]?.done();
  expect([
    allowed?.request.action,
    allowed?.request.header("x-call-bytes"),
    failed?.reply?.status,
  ]).toEqual(["continue", "3", 504]);
  expect(new Exchange(plugin, { "x-cluster": "other" }).reply?.body).toBe("BadArgument");
  expect(harness.logs).toEqual([]);
});

test("a module reads properties in Envoy's encoding", async () => {
  const { plugin } = await load("properties");
  const names =
    "note,source.port,connection.mtls,node.metadata.NAMESPACE,request.headers.a,nothing";
  expect(
    new Exchange(plugin, { "x-properties": names, a: "b" }).reply?.body.trim().split("\n"),
  ).toEqual([
    "note=stored",
    `source.port=\\x02\\x01${"\\x00".repeat(6)}`,
    "connection.mtls=\\x01",
    "node.metadata.NAMESPACE=shop",
    "request.headers.a=b",
    "nothing is absent",
  ]);
});

test("a module uses shared data, a metric, a queue and ticks", async () => {
  const { harness, plugin } = await load("state");
  new Exchange(plugin);
  const { request } = new Exchange(plugin);
  expect(request.action).toBe("wait");
  harness.clock.until(() => request.action === "continue");
  expect(["x-count", "x-metric", "x-stale-write"].map((name) => request.header(name))).toEqual([
    "2",
    "4",
    "Err(CasMismatch)",
  ]);
  expect(harness.metrics.get("ironmesh_plugin_custom_total shop/test requests")).toBe(4);
});

test("a panic, a loop and a leak each fail one request", async () => {
  const { harness, plugin } = await load("faults");
  const reasons = [];
  for (const fault of ["panic", "loop", "allocate", "none"])
    reasons.push((await new Exchange(plugin, { "x-fault": fault }).outcome())?.reason);
  expect(reasons).toEqual(["trap", "cpu_limit", "memory_limit", undefined]);
  expect(harness.logs[0]?.["text"]).toContain("requested by x-fault");
});
