// The gRPC calls of a module through the data path: their results, backpressure and cleanup.
import { expect, test } from "bun:test";
import { checkPlugin } from "#agent/plugin/check.ts";
import { SandboxRuntime } from "#agent/plugin/runtime.ts";
import { Drain } from "#agent/thread/drain.ts";
import { ThreadTelemetry } from "#agent/thread/telemetry.ts";
import { Hop } from "#test/support/http/one-hop.ts";
import {
  Harness,
  NO_CPU_LIMITS,
  prepared,
  turnsUntil,
  WASM_CODE,
} from "#test/support/plugins/harness.ts";
import { changeWorkload, pluginConfig, withPlugins } from "#test/support/plugins/plugin-hop.ts";
import { call, hostCall, pluginModule } from "#test/support/plugins/wat.ts";

const HEAD =
  "HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\ntransfer-encoding: chunked\r\n\r\n";
const chunk = (text: string): string => `${text.length.toString(16)}\r\n${text}\r\n`;
const messages = (count: number): string => chunk("\0\0\0\0\x01m".repeat(count));
const status = (code: number): string => `0\r\ngrpc-status: ${code}\r\n\r\n`;
const isClosed = (app: Hop["client"]): boolean => app.hasEnded || app.closed !== undefined;
const TARGET = [32, 32, 16, 1, 16, 1, 0, 0];
const UNARY = call("grpc_call", ...TARGET, 16, 1, 0, 0);
const STREAM = call("grpc_stream", ...TARGET, 0);

/** Starts the call with its instance. Logs `m` for a message, and the last status as a hex digit. */
const moduleWith = async (start: string, onMessage = "", onClose = "") =>
  prepared(
    await pluginModule(`${hostCall("grpc_call", 12)} ${hostCall("grpc_stream", 9)} ${hostCall("grpc_cancel", 1)} ${hostCall("log", 3)}
    (data (i32.const 16) "m") (data (i32.const 32) "outbound|80||server.default.mesh0123456789abcdef")
    (func (export "proxy_on_configure") (param i32 i32) (result i32) (i32.eqz ${start}))
    (func (export "proxy_on_grpc_receive") (param i32 i32 i32) (drop ${call("log", 2, 16, 1)}) ${onMessage})
    (func (export "proxy_on_grpc_close") (param i32 i32 i32) (drop ${call("log", 2, "(i32.add (local.get 2) (i32.const 64))", 1)}) ${onClose})`),
  );

async function started(start: string, onMessage = "", onClose = "") {
  const module = await moduleWith(start, onMessage, onClose);
  const { deps, logs, clock } = new Harness();
  const limits = { ...NO_CPU_LIMITS, memoryBytes: 300_000, logLinesPerSecond: 10_000 };
  const runtime = new SandboxRuntime(limits, { ...deps, moduleOf: () => module });
  const hop = new Hop();
  const host = withPlugins(hop, "outbound", runtime, {
    plugins: [pluginConfig("test", { code: WASM_CODE })],
  });
  hop.pass();
  clock.pass(1); // starts the instance
  expect(hop.pass().seen).toStartWith("POST /m/m ");
  return {
    hop,
    host,
    events: () => logs.map((line) => line["text"] ?? "").join(""),
    memoryBytes: () => runtime.usage("default/test").memoryBytes,
  };
}

test.each([
  ["one message", messages(1) + status(0), "m"],
  ["a message and an error", messages(1) + status(7), "7"],
  ["no message", status(0), "d"],
  ["two messages", messages(2) + status(0), "d"],
  ["a message beyond its memory", chunk(`\0\0\x04\0\0${"m".repeat(0x4_0000)}`) + status(0), "8"],
])(
  "a module's unary call gets one callback after %s, and frees its memory",
  async (_, body, expected) => {
    const { hop, events, memoryBytes } = await started(UNARY);
    const before = memoryBytes();
    hop.respond(HEAD + body);
    expect([events(), memoryBytes()]).toEqual([expected, before]);
  },
);

test("a burst of messages yields to the event loop, pauses the service, and arrives whole", async () => {
  const { hop, events, memoryBytes } = await started(STREAM);
  const before = memoryBytes();
  hop.respond(HEAD + messages(100));
  const whilePaused = memoryBytes();
  hop.respond(messages(100) + status(0));
  expect([events().length, memoryBytes()]).toEqual([15, whilePaused]);
  await turnsUntil(() => hop.pass(1) && events().endsWith("0"));
  expect([events(), memoryBytes()]).toEqual([`${"m".repeat(200)}0`, before]);
});

test.each([
  ["a cancellation", `(drop ${call("grpc_cancel", "(local.get 1)")})`],
  ["a trap", "unreachable"],
])("%s ends a module's stream without a further callback", async (_, onMessage) => {
  const { hop, events } = await started(STREAM, onMessage);
  hop.respond(HEAD + messages(3));
  await turnsUntil();
  expect([events(), hop.pass().apps.every(isClosed)]).toEqual(["m", true]);
});

test("a stream outlasts the limit for calls, and ends with its plug-in", async () => {
  const { hop, host } = await started(STREAM);
  expect(
    hop
      .respond(HEAD)
      .pass(2 * NO_CPU_LIMITS.callTimeoutMs)
      .apps.every(isClosed),
  ).toBe(false);
  changeWorkload(host, { plugins: undefined });
  expect(hop.pass().apps.every(isClosed)).toBe(true);
});

test("a stream that its module always reopens ends with the last client of an exiting thread", async () => {
  const { hop, host, events } = await started(STREAM, "", `(drop ${STREAM})`);
  expect(host.plane.pollDrained()).toBe(false);
  expect([hop.pass().apps.some(isClosed), events()]).toEqual([false, ""]);
  hop.client.end();
  hop.pass();
  expect(host.plane.pollDrained()).toBe(true);
  hop.pass(10);
  expect([host.plane.openConnections, events()]).toEqual([0, "e"]);
});

test("a module's stream does not keep a replaced agent alive", async () => {
  const {
    hop,
    host: { plane },
  } = await started(STREAM);
  const sent: string[] = [];
  const idle = { drain() {}, handOver() {}, end() {}, pollDrained: () => true, isDrained: true };
  const others = ["streams", "sets", "datagrams", "mover", "loop", "meshTls", "connectCheck"];
  const drain = new Drain({
    ...Object.fromEntries(others.map((name) => [name, idle])),
    plane,
    telemetry: new ThreadTelemetry(idle as never, plane),
    send: ({ type }: { type: string }) => sent.push(type),
  } as never);
  drain.handOver(Number.POSITIVE_INFINITY);
  hop.client.end();
  hop.pass();
  drain.poll();
  expect(sent).toEqual(["drained"]);
});

test("a module that opens a stream at its start passes the trial start", async () => {
  expect(
    await checkPlugin(WASM_CODE, await moduleWith(STREAM), new Harness().deps),
  ).toBeUndefined();
});
