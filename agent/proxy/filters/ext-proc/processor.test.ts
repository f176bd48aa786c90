// External processors through the data path, where Envoy is no reference: limits, backpressure,
// time and HTTP/1.1. test/differential/plugins/ext-proc.test.ts compares the protocol.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { MIB } from "#agent/contracts/filters/plugin-limits.ts";
import type { PluginRuntime } from "#agent/plugin/plugin.ts";
import { compileAllPlugins } from "#agent/policy/compile/workloads/plugins.ts";
import type { PluginConfig } from "#agent/policy/plugins.ts";
import { PROCESS_PATH } from "#agent/protocol/ext-proc/processing-request.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { Hop, OK, WAYS, type Way } from "#test/support/http/one-hop.ts";
import {
  bodyMode,
  encodeResponse,
  envoyFilter,
  filterPatch,
  processorFilter,
  routePatch,
  setting,
} from "#test/support/plugins/ext-proc-messages.ts";
import { changeWorkload, withPlugins } from "#test/support/plugins/plugin-hop.ts";

const GET = "GET / HTTP/1.1\r\nhost: server\r\n\r\n";
const post = (length: number, fields = "") =>
  `POST / HTTP/1.1\r\nhost: server\r\n${fields}content-length: ${length}\r\n\r\n`;
const HEAD =
  "HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\ntransfer-encoding: chunked\r\n\r\n";
const CONTINUE = { requestHeaders: {} };
const DUPLEX = bodyMode("FULL_DUPLEX_STREAMED");
const OPEN = { failure_mode_allow: true };
const streamed = (text: string, end = false) => ({
  requestBody: { change: { body: { streamed: { text, end } } } },
});

/** The app's first connection is the processor's stream, and its second has the request. */
function start(
  config: object,
  options: { way?: Way; limits?: PluginConfig["limits"]; patches?: object[] } = {},
) {
  const { way = "outbound", limits, patches = [] } = options;
  const hop = new Hop(undefined, { way });
  if (way === "inbound") {
    const {
      services = [],
      clusters = [],
      endpoints = [],
    } = hop.mesh.client.plane.view?.snapshot ?? {};
    hop.mesh.swapServer({
      services,
      clusters,
      endpoints: endpoints.map((endpoint) => ({
        ...endpoint,
        id: "processor",
        address: "10.0.0.9",
      })),
    });
    hop.mesh.fabric
      .host("10.0.0.9")
      .listen(8080, (stream) => hop.apps.push(new TextEnd().attach(stream)));
  }
  const filter = processorFilter("outbound|80||server.default.mesh", {
    message_timeout: "5s",
    ...config,
  });
  const { resources } = readResources(envoyFilter(filterPatch(filter), ...patches), "file");
  const plugins = compileAllPlugins(resources).map((plugin) => ({
    ...plugin,
    limits: { ...plugin.limits, ...limits },
  }));
  expect(plugins).toHaveLength(1);
  const failures: string[] = [];
  const runtime: PluginRuntime = {
    load: () => expect.unreachable(),
    onProcessorFailed: (_, reason) => failures.push(reason),
  };
  const host = withPlugins(hop, way, runtime, { plugins });
  let head = HEAD;
  const reply = (response: object): Hop => {
    const frame = Buffer.concat([Buffer.alloc(5), encodeResponse(response)]);
    frame.writeUInt32BE(frame.length - 5, 1);
    hop.respond(`${head}${frame.length.toString(16)}\r\n${frame.toString("latin1")}\r\n`);
    head = "";
    return hop;
  };
  return { hop, host, reply, failures, forwarded: () => hop.apps[1]?.text ?? "" };
}

test.each([...WAYS])("a processor (%s) changes a request, but no identity header", (way) => {
  const { hop, reply, forwarded } = start({}, { way });
  hop.send(GET);
  reply({
    requestHeaders: {
      change: { headers: setting({ a: "b", "x-forwarded-client-cert": "forged" }) },
    },
  });
  expect(forwarded()).toContain("\r\na: b\r\n");
  expect(forwarded()).not.toContain("forged");
  expect(hop.respond(OK, 1).statuses).toEqual([]);
  expect(reply({ responseHeaders: {} }).statuses).toEqual([200]);
  expect(hop.apps[0]?.text).toEndWith("\r\n0\r\n\r\n");
  hop.expectNothingLeft();
});

test("a buffered body follows 100 Continue, gets its new length, and survives a snapshot", () => {
  const { hop, host, reply, forwarded } = start(bodyMode("BUFFERED"));
  hop.send(post(2, "expect: 100-continue\r\n"));
  expect(reply(CONTINUE).statuses).toEqual([100]);
  changeWorkload(host, { plugins: undefined });
  hop.send("a").send("b");
  reply({ requestBody: { change: { body: { text: "longer" } } } });
  expect(forwarded()).toMatch(/content-length: 6\r\n.*\r\nlonger$/s);
});

test("a processor sees a WebSocket's handshake, but not its frames", () => {
  const { hop, reply, forwarded } = start(DUPLEX);
  const upgrade = "connection: upgrade\r\nupgrade: websocket\r\n\r\n";
  hop.send(GET.slice(0, -2) + upgrade);
  reply(CONTINUE).respond(`HTTP/1.1 101 Switching Protocols\r\n${upgrade}`, 1);
  expect(reply({ responseHeaders: {} }).send("frame").statuses).toEqual([101]);
  expect(forwarded()).toEndWith("frame");
});

test("a body over the limit gets 413 despite failure_mode_allow", () => {
  const { hop, reply } = start(
    { ...OPEN, ...bodyMode("BUFFERED") },
    { limits: { bufferedBodyBytes: 4 } },
  );
  hop.send(`${post(5)}12345`);
  expect(reply(CONTINUE).pass(6_000).statuses).toEqual([413]);
});

test("BUFFERED_PARTIAL sends the start of a large body, and forwards the rest", () => {
  const { hop, reply, forwarded } = start(bodyMode("BUFFERED_PARTIAL"), {
    limits: { bufferedBodyBytes: 4 },
  });
  hop.send(post(9));
  reply(CONTINUE).send("123").send("45").send("rest");
  reply({ requestBody: { change: { body: { text: "new" } } } });
  expect(forwarded()).toMatch(/new.*rest\r\n0\r\n\r\n$/s);
  expect(hop.apps[0]?.text).toEndWith("12345\r\n");
});

test("a streamed chunk that arrives during a wait is neither lost nor forwarded unseen", () => {
  const { hop, reply, forwarded } = start(bodyMode("STREAMED"));
  hop.send(`${post(11)}first`);
  reply(CONTINUE).send("second");
  reply({ requestBody: { change: { body: { text: "A" } } } });
  expect(hop.apps[0]?.text).toEndWith("second\r\n");
  reply({ requestBody: { change: { body: { text: "B" } } } });
  expect(forwarded()).toEndWith("\r\n\r\n1\r\nA\r\n1\r\nB\r\n0\r\n\r\n");
});

test.each([
  ["ends", "0\r\ngrpc-status: 0\r\n\r\n", 500],
  ["fails", "0\r\ngrpc-status: 13\r\n\r\n", 500],
  ["hangs", "", 503],
])("the app gets no cut body as whole if a full duplex processor %s", (_, last, status) => {
  const { hop, reply, forwarded } = start({ ...OPEN, ...DUPLEX });
  hop.send(`${post(4)}body`);
  reply(CONTINUE);
  expect(reply(streamed("bo")).respond(last).pass(70_000).statuses).toEqual([status]);
  expect(forwarded()).toEndWith("2\r\nbo\r\n");
});

test.each([
  ["a full duplex processor", DUPLEX],
  ["an observer", { observability_mode: true, ...bodyMode("STREAMED") }],
])("%s that reads slowly slows the client", (_, config) => {
  const { hop, reply } = start(config);
  hop.send(post(4 * MIB));
  const processor = hop.apps.find(({ text }) => text.includes("/Process"));
  if (config === DUPLEX) reply(CONTINUE);
  for (const app of hop.apps) app.keepsText = false;
  processor?.stream?.pause();
  hop.client.send(new Uint8Array(4 * MIB));
  expect(hop.pass().client.unsentBytes).toBeGreaterThan(2 * MIB);
  processor?.stream?.resume();
  hop.pass();
  expect(processor?.bytesReceived).toBeGreaterThan(4 * MIB);
});

test("full duplex output counts as the client's memory, until the client resets", () => {
  const { hop, host, reply } = start(DUPLEX);
  hop.send(`${post(2)}a`);
  reply(CONTINUE);
  reply(streamed("x".repeat(1_000)));
  expect(host.plane.context.pausedBytes).toBe(1_000);
  hop.client.stream?.reset();
  hop.pass(6_000);
  expect([host.plane.context.pausedBytes, host.plane.openConnections]).toEqual([0, 0]);
});

test.each([
  [[], 5],
  [[10], 10],
  [[10, 20], 10],
  [[21], 5],
])("a processor that requests the timeouts %j has %i s", (requested, seconds) => {
  const { hop, host, reply } = start({ max_message_timeout: "20s" });
  hop.send(GET);
  for (const value of requested) reply({ timeoutSeconds: { value } });
  expect(hop.pass(seconds * 1_000 - 1_000).statuses).toEqual([]);
  expect(hop.pass(2_000).statuses).toEqual([504]);
  expect(host.count("ironmesh_plugin_failures_total", { reason: "timeout" })).toBe(1);
});

test.each([
  ["gateway", {}, false],
  ["gateway", { name: "other:80" }, true],
  ["gateway", { name: "server:80" }, false],
  ["gateway", { name: "server:81" }, true],
  ["gateway", { route: { name: "other" } }, true],
  ["outbound", {}, true],
] as const)(
  "a request (%s) with a gateway's exemption for %j is processed: %p",
  (way, vhost, isProcessed) => {
    const { hop } = start({}, { way, patches: [routePatch(vhost, { disabled: true })] });
    expect(hop.send(GET).seen).toStartWith(isProcessed ? "POST /envoy" : "GET / ");
  },
);

test.each([{}, OPEN])("with %j, a call to a processor fails instead of causing another", (mode) => {
  const { hop } = start(mode);
  expect([hop.send(GET.replace("/", PROCESS_PATH)).statuses, hop.seen]).toEqual([[503], ""]);
});

test("a failure is reported for the status, even if the request continues", () => {
  const { hop, reply, failures, forwarded } = start(OPEN);
  hop.send(GET);
  reply({ responseHeaders: {} });
  expect(forwarded()).toStartWith("GET /");
  expect(failures).toEqual([expect.stringContaining("the external processor")]);
});
