// Preempted and queued callbacks of real scripts and modules, in the real data path.
import { expect, test } from "bun:test";
import { MIB } from "#agent/contracts/filters/plugin-limits.ts";
import type { PluginConfig } from "#agent/policy/plugins.ts";
import {
  Hop,
  OK,
  type Responder,
  respondEach,
  WAYS,
  type Way,
} from "#test/support/http/one-hop.ts";
import { turnsUntil, WASM_CODE } from "#test/support/plugins/harness.ts";
import { changeWorkload, pluginConfig, withPlugins } from "#test/support/plugins/plugin-hop.ts";
import { preemptingRuntime } from "#test/support/plugins/sandbox-runtime.ts";
import {
  call,
  headersModule,
  hostCall,
  onHeaders,
  pluginModule,
} from "#test/support/plugins/wat.ts";

/** Lasts for several time slices. */
const WORK = "pcall(function() for i = 1, 50000 do end error() end)";
const WASM_WORK =
  "(loop (br_if 0 (i32.lt_u (local.tee 0 (i32.add (local.get 0) (i32.const 1))) (i32.const 20000))))";
const get = (path: string, more = "") => `GET ${path} HTTP/1.1\r\nhost: server\r\n${more}\r\n`;
const post = (body: string) =>
  `POST / HTTP/1.1\r\nhost: server\r\ncontent-length: ${body.length}\r\n\r\n${body}`;

interface Options extends Pick<PluginConfig, "limits"> {
  readonly way?: Way;
  readonly app?: Responder;
}

async function hopWith(
  source: string | Uint8Array,
  { way = "outbound", app = respondEach(OK), limits }: Options = {},
) {
  const hop = new Hop(app, { way });
  const isLua = typeof source === "string";
  const { runtime, logs } = await preemptingRuntime(hop.mesh.clock, isLua ? undefined : source);
  const plugins = [
    pluginConfig("test", { code: isLua ? { is: "lua", source } : WASM_CODE, limits }),
  ];
  const host = withPlugins(hop, way, runtime, { plugins });
  const until = (isDone: () => boolean) => turnsUntil(() => hop.pass(1) && isDone());
  const request = (text: string) => {
    const client = hop.dial();
    hop.send(text, client);
    return client;
  };
  const statusesOf = async (...clients: { text: string }[]) => {
    await until(() => clients.every(({ text }) => text !== ""));
    return clients.map(({ text }) => Number(text.slice(9, 12)));
  };
  return { hop, host, logs, until, request, statusesOf };
}

test.each([...WAYS])("concurrent %s requests keep their own headers and bodies", async (way) => {
  const edit = `local id = h:headers():get("x-id") ${WORK} local body = h:body() ${WORK}
    body:setBytes(body:getBytes(0, body:length()) .. id .. ".")`;
  const app: Responder = ({ text }) => {
    const body = /\r\n\r\n(\d\d\.)$/.exec(text)?.[1];
    return body && `HTTP/1.1 200 OK\r\nx-id: ${body[0]}\r\ncontent-length: 3\r\n\r\n${body}`;
  };
  const { hop, request, statusesOf } = await hopWith(
    `function envoy_on_request(h) ${edit} end envoy_on_response = envoy_on_request`,
    { way, app },
  );
  const clients = ["1", "2", "3"].map((id) =>
    request(post(id).replace("host", `x-id: ${id}\r\nhost`)),
  );
  expect(hop.seen).toBe("");
  await statusesOf(...clients);
  expect(clients.map(({ text }) => text.slice(-5))).toEqual(["11.1.", "22.2.", "33.3."]);
  hop.expectNothingLeft();
});

const LOOPING = `function envoy_on_request(h) ${WORK} while h:headers():get(":path") == "/loop" do end end`;

test("requests that are queued behind an endless loop move to the next instance", async () => {
  const { request, statusesOf, logs } = await hopWith(LOOPING, { limits: { callbackCpuMs: 100 } });
  expect(await statusesOf(request(get("/loop")), request(get("/")), request(post("a")))).toEqual([
    503, 200, 200,
  ]);
  expect(logs[0]?.["error"]).toContain("100ms; an admin can raise pluginLimits.callbackCpu");
});

test("a module checks the requests that were queued before its instantiation", async () => {
  const { request, statusesOf } = await hopWith(await headersModule(), {
    limits: { callbackCpuMs: 102 },
  });
  await statusesOf(request(get("/")));
  // The loop fails at the end of a time slice, so the next instance waits for its turn.
  const clients = ["x-loop", "x-deny"].map((name) => request(get("/", `${name}: 1\r\n`)));
  expect(await statusesOf(...clients)).toEqual([503, 403]);
});

test("a module checks the requests that arrive during its start function", async () => {
  const { request, statusesOf } = await hopWith(
    await pluginModule(`${hostCall("send_local_response", 8)}
      (func $start (local i32) ${WASM_WORK}) (start $start)
      ${onHeaders(`(drop ${call("send_local_response", 403, 0, 0, 0, 0, 0, 0, -1)})`)}`),
  );
  expect(await statusesOf(request(get("/")))).toEqual([403]);
});

test("a request that another callback continues gets all changes of that callback", async () => {
  const { hop, request, statusesOf } = await hopWith(
    await pluginModule(`${hostCall("set_tick_period_milliseconds", 1)} ${hostCall("set_effective_context", 1)}
      ${hostCall("continue_stream", 1)} ${hostCall("remove_header_map_value", 3)}
      (data (i32.const 16) "x-user")
      ${onHeaders(`(drop ${call("set_tick_period_milliseconds", 1)}) (return (i32.const 1))`)}
      (func (export "proxy_on_tick") (param i32)
        (drop ${call("set_effective_context", 2)}) (drop ${call("continue_stream", 0)})
        ${WASM_WORK} (drop ${call("remove_header_map_value", 0, 16, 6)}))`),
  );
  expect(await statusesOf(request(get("/", "x-user: admin\r\n")))).toEqual([200]);
  expect(hop.seen).not.toContain("x-user");
});

test("a preempted tick that replaces a body keeps the chunk that arrives meanwhile", async () => {
  const { hop, until, logs } = await hopWith(
    await pluginModule(`${hostCall("set_tick_period_milliseconds", 1)} ${hostCall("set_effective_context", 1)}
      ${hostCall("set_buffer_bytes", 5)} ${hostCall("log", 3)}
      (data (i32.const 16) "replaced.")
      (func (export "proxy_on_request_body") (param i32) (param $size i32) (param $isEnd i32) (result i32)
        (if (local.get $isEnd)
          (then (drop ${call("set_buffer_bytes", 0, "(local.get $size)", 0, 24, 1)}))
          (else (drop ${call("set_tick_period_milliseconds", 1)})))
        (i32.eqz (local.get $isEnd)))
      (func (export "proxy_on_tick") (param i32)
        (drop ${call("set_tick_period_milliseconds", 0)}) (drop ${call("set_effective_context", 2)})
        (drop ${call("log", 2, 16, 1)}) ${WASM_WORK} (drop ${call("set_buffer_bytes", 0, 0, -1, 16, 8)}))`),
  );
  hop.send("POST / HTTP/1.1\r\nhost: server\r\ntransfer-encoding: chunked\r\n\r\n3\r\nold\r\n");
  await until(() => logs.length > 0);
  hop.send("5\r\n tail\r\n0\r\n\r\n");
  await until(() => hop.seen.endsWith("\r\n0\r\n\r\n"));
  expect(hop.seen).toContain("\r\nreplaced tail.\r\n");
});

test("a full queue rejects new requests, and a client that leaves frees its place", async () => {
  const { hop, request, statusesOf, logs } = await hopWith(LOOPING, {
    limits: { queuedCallbacks: 2 },
  });
  const [leaving, queued, rejected] = [request(get("/")), request(get("/")), request(get("/"))];
  leaving.stream?.reset();
  hop.pass();
  expect(await statusesOf(queued, rejected, request(get("/")))).toEqual([200, 503, 200]);
  expect(logs[0]?.["error"]).toContain("pluginLimits.queuedCallbacks");
});

test("a plug-in that is removed during its start still serves the queued requests", async () => {
  const { host, request, statusesOf } = await hopWith(
    `${WORK} function envoy_on_request(h) h:respond({ [":status"] = "418" }) end`,
  );
  const queued = request(get("/"));
  changeWorkload(host, { plugins: undefined });
  expect(await statusesOf(queued, request(get("/")))).toEqual([418, 200]);
});

test("a callback that ends after its request reads the values of that request", async () => {
  const log = `(drop ${call("log", 2, 65_536, "(i32.load (i32.const 4))")})`;
  const { hop, until, logs } = await hopWith(
    await pluginModule(`${hostCall("get_header_map_value", 5)} ${hostCall("get_property", 4)} ${hostCall("log", 3)}
      (data (i32.const 16) ":pathresponse.code_details")
      (func (export "proxy_on_log") (param i32)
        ${WASM_WORK}
        (drop ${call("get_header_map_value", 0, 16, 5, 0, 4)}) ${log} (drop ${call("get_property", 21, 21, 0, 4)}) ${log})`),
  );
  hop.send(get("/a") + get("/b"));
  await until(() => logs.length === 4);
  expect(logs.map((line) => line["text"])).toEqual(["/a", "via_upstream", "/b", "via_upstream"]);
});

const UPGRADE = "connection: upgrade\r\nupgrade: websocket\r\n";
const HANDSHAKE = get(
  "/",
  `${UPGRADE}sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n`,
);
const SWITCH = `HTTP/1.1 101 Switching Protocols\r\n${UPGRADE}sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n`;

test.each([...WAYS, "mesh" as const])(
  "a 101 and the frames behind it wait for a callback (%s)",
  async (way) => {
    const { hop, until } = await hopWith(
      `function envoy_on_response(h) ${WORK} h:headers():add("x-seen", "1") end`,
      { way, app: () => undefined },
    );
    hop.send(HANDSHAKE);
    await until(() => hop.seen !== "");
    expect(hop.respond(`${SWITCH}first`).respond("second").statuses).toEqual([]);
    await until(() => hop.statuses.length > 0);
    expect(hop.send("reply").client.text).toMatch(
      /^HTTP\/1.1 101 .*x-seen: 1\r\n.*\r\nfirstsecond$/s,
    );
    expect(hop.seen).toEndWith("reply");
  },
);

test("a 101 becomes a 503 if its callback fails", async () => {
  const { hop, request, statusesOf } = await hopWith(
    "function envoy_on_response() while true do end end",
    { app: () => SWITCH, limits: { callbackCpuMs: 10 } },
  );
  expect(await statusesOf(request(HANDSHAKE))).toEqual([503]);
  hop.expectNothingLeft();
});

test.each([
  [undefined, 413],
  [{ bufferedBodyBytes: 12 * MIB }, 200],
])("a buffered body of 12 MiB under the limits %j gets %d", async (limits, status) => {
  const { hop, until } = await hopWith(
    `function envoy_on_request(h) h:body() h:respond({ [":status"] = "200" }) end`,
    { limits },
  );
  hop.client.send(new TextEncoder().encode(post("x".repeat(12 * MIB))));
  await until(() => hop.statuses.length > 0);
  expect(hop.statuses).toEqual([status]);
});
