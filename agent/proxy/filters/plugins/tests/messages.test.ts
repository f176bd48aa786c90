// Lua plug-ins with the less common forms of HTTP, their limits, and their telemetry.

import { describe, expect, spyOn, test } from "bun:test";
import { PLUGIN_LIMITS } from "#agent/contracts/filters/plugin-limits.ts";
import { GuestMemory } from "#agent/plugin/sandbox/guest-memory.ts";
import { denialMessage } from "#agent/policy/explain/denial-messages.ts";
import type { PluginConfig } from "#agent/policy/plugins.ts";
import {
  Hop,
  OK,
  type Responder,
  respondEach,
  WAYS,
  type Way,
} from "#test/support/http/one-hop.ts";
import { turnsUntil } from "#test/support/plugins/harness.ts";
import { changeWorkload, pluginConfig, withPlugins } from "#test/support/plugins/plugin-hop.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";

const GET = "GET / HTTP/1.1\r\nhost: server\r\n\r\n";
const post = (length: number, fields = ""): string =>
  `POST / HTTP/1.1\r\nhost: server\r\n${fields}content-length: ${length}\r\n\r\n`;
const MARK = 'handle:headers():add("x-mark", "1")';
const call = (cluster = "outbound|80||server.default.mesh"): string =>
  `handle:httpCall("${cluster}", { [":method"] = "GET", [":path"] = "/call", [":authority"] = "a" }, "", 5000)`;

async function hopWith(
  way: Way,
  [onRequest = "", onResponse = ""]: string[],
  respond?: Responder,
  { callbackCpuMs, ...changes }: Partial<PluginConfig> & { callbackCpuMs?: number } = {},
) {
  const hop = new Hop(respond, { way, accessLog: "on" });
  const source = `function envoy_on_request(handle) ${onRequest} end
    function envoy_on_response(handle) ${onResponse} end`;
  const plugins = [pluginConfig("script", { code: { is: "lua", source }, ...changes })];
  const runtime = await sandboxRuntime(hop.mesh.clock, [], callbackCpuMs);
  return { hop, host: withPlugins(hop, way, runtime, { plugins }) };
}

describe.each([...WAYS])("a plug-in on a listener of type %s", (way) => {
  test.each([
    [
      "headers in mixed case",
      GET,
      "HTTP/1.1 200 Fine\r\nContent-Length: 2\r\nX-Name: \xe9\r\n\r\nok",
    ],
    ["an empty body", post(0), "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nX-After: 1\r\n\r\n"],
    ["HEAD", GET.replace("GET", "HEAD"), "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n"],
    ["a 304", GET, "HTTP/1.1 304 Not Modified\r\ncontent-length: 9\r\n\r\n"],
    ["early hints", GET, `HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\n${OK}`],
    [
      "trailers",
      GET,
      "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nSum: 1\r\n\r\n",
    ],
    [
      "HTTP/1.0",
      "GET / HTTP/1.0\r\n\r\n",
      "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
    ],
    ["HTTP/0.9", "GET /\r\n", OK],
    ["a body that a close ends", GET, "HTTP/1.0 200 OK\r\n\r\nok"],
  ])("that only reads leaves an exchange with %s unchanged", async (_, request, response) => {
    const run = (hop: Hop) => {
      hop.send(request).respond(response).apps[0]?.end();
      const lines = hop
        .pass()
        .seen.replace(/(?<=x-request-id: ).*/, "")
        .split("\r\n");
      return [lines.sort(), hop.client.text, hop.isOver];
    };
    const { hop } = await hopWith(way, ["handle:body()", "handle:body()"]);
    expect(run(hop)).toEqual(run(new Hop(undefined, { way })));
  });

  test("changes both heads of a WebSocket, and leaves its frames alone", async () => {
    const upgrade = "connection: upgrade\r\nupgrade: websocket\r\n\r\n";
    const { hop } = await hopWith(way, [`handle:body() ${MARK}`, `handle:body() ${MARK}`]);
    hop
      .send(`GET / HTTP/1.1\r\nhost: server\r\n${upgrade}`)
      .respond(`HTTP/1.1 101 Go\r\n${upgrade}down`)
      .send("up");
    for (const text of [hop.seen, hop.client.text])
      expect(text.match(/^(x-mark|upgrade|connection|up$|down$)/gm)).toHaveLength(4);
  });

  test("gets the body of a client that waits for 100 Continue", async () => {
    const { hop } = await hopWith(way, ['handle:body():setBytes("longer")']);
    expect(hop.send(post(2, "expect: 100-continue\r\n")).statuses).toEqual([100]);
    expect(hop.send("ab").seen).toMatch(/content-length: 6\r\n.*\r\nlonger$/s);
  });

  test("cannot be skipped with a large body, even if it fails open", async () => {
    const { hop } = await hopWith(way, ["handle:body()"], undefined, { failStrategy: "open" });
    hop.send(
      post(PLUGIN_LIMITS.bufferedBodyBytes + 1) + "x".repeat(PLUGIN_LIMITS.bufferedBodyBytes + 1),
    );
    expect([hop.statuses, hop.seen]).toEqual([[413], ""]);
  });

  test("is named in the access log, the metrics and the denial", async () => {
    const { hop, host } = await hopWith(way, ['handle:respond({ [":status"] = "401" }, "no")']);
    expect(hop.send(GET).client.text).toMatch(/x-ironmesh-decision: .*\r\n\r\nno$/s);
    expect(host.records()).toMatchObject([
      { response_code: 401, response_code_details: "plugin_response[default/script]" },
    ]);
    expect(
      host.count("ironmesh_plugin_replies_total", {
        plugin: "default/script",
        response_code: "401",
      }),
    ).toBe(1);
    expect(denialMessage(`${host.refusals[0]?.["by"]}`).reason).toStartWith(
      "the plug-in default/script answered",
    );
  });

  test("runs only on the ports and listeners of its match", async () => {
    const port = way === "inbound" ? 8080 : 80;
    const runsWith = async (match: PluginConfig["match"]) =>
      (await hopWith(way, [MARK], undefined, { match })).hop.send(GET).seen.includes("x-mark");
    expect(await runsWith([{ listener: way, ports: [port] }])).toBe(true);
    expect(await runsWith([{ listener: way, ports: [port + 1] }])).toBe(false);
    expect(
      await runsWith(WAYS.filter((one) => one !== way).map((listener) => ({ listener }))),
    ).toBe(false);
  });
});

test("the client gets an error status if the app fails while a plug-in holds its response", async () => {
  const { hop } = await hopWith("inbound", ["", "handle:body()"]);
  hop
    .send(GET)
    .respond("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf")
    .apps[0]?.stream?.reset();
  expect(hop.pass().statuses).toEqual([503]);
});

test("the app's connection is reused after a plug-in has shortened a body", async () => {
  const { hop } = await hopWith("inbound", ['handle:body():setBytes("a")']);
  hop.send(`${post(4)}long`).respond(OK);
  expect(hop.send(`${post(4)}long`).apps).toHaveLength(1);
});

test("the app's connection is not reused while it lacks part of a lengthened body", async () => {
  const script = `if handle:headers():get(":method") == "GET" then return end
    handle:headers():replace("content-length", "8")
    for chunk in handle:bodyChunks() do chunk:setBytes(chunk:getBytes(0, 2):rep(2)) end`;
  const { hop } = await hopWith("inbound", [script]);
  hop.send(`${post(4)}ab`).respond(OK);
  expect(hop.send(GET, hop.dial()).apps[0]?.text).toEndWith("abab");
});

test("a waiting plug-in stops the app's response, instead of buffering it", async () => {
  const length = 8_000_000;
  const { hop, host } = await hopWith("outbound", ["", call()]);
  hop.client.keepsText = false;
  hop
    .send(GET)
    .apps[0]?.send(`HTTP/1.1 200 OK\r\ncontent-length: ${length}\r\n\r\n${"x".repeat(length)}`);
  expect(hop.pass().client.bytesReceived).toBe(0);
  expect(host.plane.context.pausedBytes).toBeWithin(1, PLUGIN_LIMITS.bufferedBodyBytes);
  expect(hop.respond(OK, 1).client.bytesReceived).toBeGreaterThan(length);
});

test("a request keeps its plug-in if a snapshot removes it during a call", async () => {
  const { hop, host } = await hopWith("outbound", [`${call()} ${MARK}`]);
  hop.send(GET);
  changeWorkload(host, { plugins: undefined });
  expect(hop.respond(OK).seen).toMatch(/^GET \/call .*GET \/ .*x-mark: 1/s);
});

test.each([
  "outbound|80||example.com",
  "outbound|8080||10.0.0.2",
  "PassthroughCluster",
  "constructor",
])("a plug-in cannot call %s, which is no mesh service", async (cluster) => {
  const { hop } = await hopWith("outbound", [call(cluster)], respondEach(OK));
  expect(hop.send(GET).statuses).toEqual([200]);
  expect(hop.seen).not.toContain("/call");
});

test("a script sees a failed call if its service is gone, and can deny the request", async () => {
  const script = `handle:respond((${call("outbound|80||gone.default.mesh")}), "")`;
  const { hop } = await hopWith("outbound", [script], respondEach(OK));
  expect([hop.send(GET).statuses, hop.seen]).toEqual([[503], ""]);
});

test("a deleted plug-in's memory is collected while its client stays connected", async () => {
  const attach = spyOn(GuestMemory.prototype, "attach");
  const script = "for _ in pairs(handle:headers()) do end";
  const { hop, host } = await hopWith("inbound", [script, MARK], respondEach(OK));
  expect(hop.send(GET).statuses).toEqual([200]);
  const memory = new WeakRef(attach.mock.lastCall?.[0] as ArrayBuffer);
  attach.mockRestore();
  changeWorkload(host, { plugins: [] });
  // The collector scans the stack conservatively, so it can need several attempts.
  for (let i = 0; i < 10 && memory.deref() !== undefined; i++) {
    await new Promise((resolve) => setImmediate(resolve));
    Bun.gc(true);
  }
  expect(memory.deref()?.byteLength).toBeUndefined();
  expect(hop.client.closed).toBeUndefined();
});

describe.each([...WAYS, "mesh" as const])("a body after an early 2xx response, %s", (way) => {
  const eachChunk = (code: string) => `for chunk in handle:bodyChunks() do ${code} end`;
  const UPPER = "chunk:setBytes(chunk:getBytes(0, chunk:length()):upper())";
  const onHead: Responder = (end) => (end.text.endsWith("\r\n\r\n") ? OK : undefined);

  test("passes the plug-in, and the next request follows", async () => {
    const { hop } = await hopWith(way, [eachChunk(UPPER), MARK], onHead);
    hop.send(post(6));
    expect(hop.client.take()).toEndWith("x-mark: 1\r\n\r\nok");
    hop.send("abc");
    hop.send(`def${GET}`);
    expect(hop.apps[0]?.text).toEndWith("\r\n\r\nABCDEF");
    expect(hop.client.take()).toEndWith("x-mark: 1\r\n\r\nok");
    hop.expectNothingLeft();
  });

  test("does not reach the app if the plug-in fails", async () => {
    const { hop } = await hopWith(way, [eachChunk("while true do end")], onHead, {
      callbackCpuMs: 250,
    });
    hop.send(post(6));
    hop.send("abc");
    await turnsUntil();
    expect(hop.pass().seen).toEndWith("\r\n\r\n");
    expect(hop.apps[0]?.closed).toEqual({ is: "failed", code: "ECONNRESET" });
    hop.expectNothingLeft();
  });
});
