// The bounds on the time and memory that plug-ins hold in the proxy.

import { expect, test } from "bun:test";
import { MIB, PLUGIN_LIMITS } from "#agent/contracts/filters/plugin-limits.ts";
import type { PluginHost, PluginStream, StreamHost } from "#agent/plugin/plugin.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { Hop, OK, respondEach } from "#test/support/http/one-hop.ts";
import { pluginConfig, withPlugins } from "#test/support/plugins/plugin-hop.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";

const GET = "GET / HTTP/1.1\r\nhost: server\r\n\r\n";

/** Gives an outbound hop a plug-in that handles only heads. Returns the plug-in's host. */
function install(
  hop: Hop,
  onHeaders: (stream: StreamHost) => PluginStream["onHeaders"],
  plugins: LocalWorkload["plugins"] = [pluginConfig("test")],
): PluginHost | undefined {
  let loaded: PluginHost | undefined;
  const open = (stream: StreamHost): PluginStream => ({
    is: "stream",
    onHeaders: onHeaders(stream),
    onBody: () => "continue",
    onTrailers: () => "continue",
    wants: () => true,
    close: () => undefined,
  });
  const load = (_: unknown, host: PluginHost) => {
    loaded = host;
    return { open, release() {} };
  };
  withPlugins(hop, "outbound", { load }, { plugins });
  hop.pass();
  return loaded;
}

test.each([
  ["request", "close", 503],
  ["request", "open", 200],
  ["response", "close", 503],
  ["response", "open", 200],
] as const)("a plug-in that never resumes a %s fails %s", (held, failStrategy, status) => {
  const hop = new Hop(respondEach(OK));
  install(hop, () => (direction) => (direction === held ? "wait" : "continue"), [
    pluginConfig("test", { failStrategy }),
  ]);
  expect(hop.send(GET).pass(PLUGIN_LIMITS.waitTimeoutMs - 1_000).statuses).toEqual([]);
  expect(hop.pass(2_000).statuses).toEqual([status]);
});

test("a client that closes during a buffered upload frees its memory at once", async () => {
  const hop = new Hop();
  const source = "function envoy_on_request(handle) handle:body() end";
  const plugins = [pluginConfig("test", { code: { is: "lua", source } })];
  const { plane } = withPlugins(hop, "outbound", await sandboxRuntime(hop.mesh.clock), { plugins });
  hop.send("POST / HTTP/1.1\r\nhost: server\r\ncontent-length: 9\r\n\r\nhalf").client.end();
  expect([hop.pass().isOver, plane.context.pausedBytes]).toEqual([true, 0]);
});

const callWith = (value: string) => ({
  cluster: "outbound|80||server.default.mesh",
  headers: Object.entries({ ":method": "GET", ":path": "/", ":authority": "a", "x-a": value }),
  body: new Uint8Array(0),
  trailers: [],
  timeoutMs: 0,
});

test("a call with an invalid header fails, and is not sent without that header", () => {
  const hop = new Hop();
  const results: unknown[] = [];
  install(hop, () => () => "continue")?.httpCall(callWith("a\nb"), (one) => results.push(one));
  expect([hop.pass().seen, results]).toStrictEqual(["", [undefined]]);
});

test("calls fail if their unfinished responses exceed 16 MiB", () => {
  const hop = new Hop();
  const host = install(hop, () => () => "continue");
  const lengths: (number | undefined)[] = [];
  for (let i = 0; i < 70; i++)
    host?.httpCall(callWith("a"), (response) => lengths.push(response?.body.length));
  const most = Buffer.from(
    `HTTP/1.1 200 OK\r\ncontent-length: 250001\r\n\r\n${"x".repeat(250_000)}`,
  );
  for (const app of hop.pass().apps) {
    app.send(new Uint8Array(most));
    hop.pass(1);
  }
  expect(lengths.splice(0).length).toBeWithin(1, 10);
  hop.respond("x");
  expect(lengths).toEqual([250_001]);
});

test.each([
  [{}, undefined],
  [{ callResponseBytes: 2 * MIB }, MIB],
  [{ callResponseBytes: 2 * MIB, callMemoryBytes: MIB }, undefined],
  [{ callResponseBytes: 2 * MIB, callTimeoutMs: 100 }, "upstream request timeout".length],
])(
  "a call with a late response of 1 MiB under the limits %j returns %p bytes",
  (limits, length) => {
    const hop = new Hop();
    const lengths: unknown[] = [];
    const host = install(hop, () => () => "continue", [pluginConfig("test", { limits })]);
    host?.httpCall(callWith("a"), (response) => lengths.push(response?.body.length));
    hop.pass().respond(`HTTP/1.1 200 OK\r\ncontent-length: ${MIB}\r\n\r\n${"x".repeat(MIB)}`);
    expect(lengths).toStrictEqual([length]);
  },
);

test("a module cannot replace a denial with a successful reply of its own", () => {
  const hop = new Hop();
  const replying = (stream: StreamHost) => (direction: string) => {
    const status = direction === "request" ? 403 : 200;
    stream.respond({ status, headers: [], body: new Uint8Array(0) });
    return "wait" as const;
  };
  install(hop, replying);
  expect(hop.send(GET).statuses).toEqual([403]);
});
