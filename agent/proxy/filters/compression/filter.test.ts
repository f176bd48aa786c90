// Tests compression through the real data path, from resources and with the real encoders.
import { describe, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { readResources } from "#agent/api/read-yaml.ts";
import { CONTENT_ENCODERS } from "#agent/os/compression/encoders.ts";
import { bodyLimitFilter } from "#agent/proxy/filters/body-limit/filter.ts";
import { bodyLimit, errorPage } from "#agent/proxy/filters/chain.ts";
import { errorPageFilter } from "#agent/proxy/filters/error-page/filter.ts";
import { compileFor, GATEWAY_WORKLOAD, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { decompress } from "#test/support/http/decompress.ts";
import { ordersJson } from "#test/support/http/json-bodies.ts";
import { Hop, type HopOptions } from "#test/support/http/one-hop.ts";
import { serverWorkload } from "#test/support/mesh/mesh-fixture.ts";
import { changeWorkload, pluginConfig, withPlugins } from "#test/support/plugins/plugin-hop.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";
import { installCompression } from "./filter.ts";

const BODY = ordersJson(3_000);
const ENCODINGS = ["gzip", "br", "zstd"];
const TYPE = "content-type: application/json";
const CHUNKED = "transfer-encoding: chunked";
const GZIP = "accept-encoding: gzip";
const VARY = "Accept-Encoding";

const headOf = (line: string, fields: string[]) => [line, ...fields, "\r\n"].join("\r\n");
const get = (...fields: string[]) => headOf("GET /a HTTP/1.1", ["host: a", ...fields]);
const ok = (...fields: string[]) => headOf("HTTP/1.1 200 OK", fields);
const whole = (fields = [TYPE], body = BODY) =>
  ok(...fields, `content-length: ${body.length}`) + body;
const chunk = (content: string) => `${content.length.toString(16)}\r\n${content}\r\n`;
const resource = (spec: string, index = 0) =>
  `{apiVersion: ironmesh.dev/v1, kind: Compression, metadata: {name: c${index}, namespace: istio-system}, spec: ${spec}}`;

/** Parses the response that has arrived so far. `rest` follows its body or its last chunk size. */
function parse(text: string) {
  const headEnd = text.indexOf("\r\n\r\n");
  const headers: Record<string, string> = {};
  for (const [, name = "", value = ""] of text.slice(0, headEnd).matchAll(/\n(.+?): (.*)/g))
    headers[name] = name in headers ? "repeated" : value;
  let rest = text.slice(headEnd + 4);
  let isWhole = headers["transfer-encoding"] === undefined;
  let body = isWhole ? rest.slice(0, Number(headers["content-length"] ?? rest.length)) : "";
  rest = rest.slice(body.length);
  while (!isWhole && rest !== "") {
    const size = Number.parseInt(rest, 16);
    const start = rest.indexOf("\n") + 1;
    isWhole = size === 0;
    body += rest.slice(start, start + size);
    rest = rest.slice(isWhole ? start : start + size + 2);
  }
  const encoding = headers["content-encoding"];
  const content =
    body && decompress(encoding, Buffer.from(body, "latin1"), isWhole).toString("latin1");
  return { headers, encoding, content, isWhole, rest };
}

class CompressingHop extends Hop {
  readonly host;
  /** The CPU time that each write of an encoder appears to take. */
  writeCpuMs = 0;

  constructor(specs = ["{}"], options: HopOptions = { way: "gateway" }) {
    super(undefined, options);
    this.host = options.way === "gateway" ? this.mesh.client : this.mesh.server;
    let totalMs = 0;
    const cpuMs = (): number => {
      totalMs += this.writeCpuMs;
      return totalMs;
    };
    installCompression(this.host.plane, { ...CONTENT_ENCODERS, cpuMs });
    const resources = readAll(GATEWAY_WORKLOAD + specs.map(resource).join("\n---\n"));
    const { snapshot } = compileFor("edge", { edge: "10.0.0.1" }, resources);
    changeWorkload(this.host, { compression: snapshot.workloads[0]?.compression });
  }

  exchange(request: string, response = whole(), client = this.client) {
    client.take();
    this.send(request, client).respond(response, this.apps.length - 1);
    return parse(client.text);
  }

  get received() {
    return parse(this.client.text);
  }

  count(result: string): number {
    return this.host.count("ironmesh_compression_responses_total", { result });
  }
}

describe.each(ENCODINGS)("%s", (encoding) => {
  const request = get(`accept-encoding: ${encoding}`);

  test.each(["gateway", "inbound", "mesh"] as const)("each framing arrives intact (%s)", (way) => {
    const content = ordersJson(80_000);
    for (const travel of ["whole", "pieces"] as const) {
      const hop = new CompressingHop(undefined, { way, travel });
      for (const body of [BODY, content])
        for (const response of [whole([TYPE], body), ok(TYPE, CHUNKED) + chunk(body) + chunk("")]) {
          hop.send(request).respond(response).pass(2_000);
          expect(parse(hop.client.take())).toMatchObject({
            encoding,
            content: body,
            isWhole: true,
          });
        }
      hop
        .send(request)
        .respond(ok(TYPE) + content)
        .apps[0]?.end();
      expect(hop.pass(2_000).received).toMatchObject({ encoding, content, isWhole: true });
      hop.expectNothingLeft();
    }
  });

  test("each piece of a stream is sent without a timer, also after the policy is removed", () => {
    const hop = new CompressingHop();
    expect(hop.exchange(request, ok(TYPE, CHUNKED)).encoding).toBe(encoding);
    changeWorkload(hop.host, { compression: undefined });
    for (const content of ["x", "xx"]) {
      hop.apps[0]?.send(chunk("x"));
      expect(hop.pass(1).received.content).toBe(content);
    }
  });

  test.each([`${ok(TYPE, "content-length: 9999")}part`, ok(TYPE, CHUNKED) + chunk("part")])(
    "a slow body is not held back, and its truncation resets the client (%#)",
    (response) => {
      const hop = new CompressingHop();
      expect(hop.exchange(request, response)).toMatchObject({ encoding, content: "part" });
      const { text } = hop.client;
      hop.apps[0]?.end();
      expect([hop.pass().wasCut, hop.client.text]).toEqual([true, text]);
      hop.expectNothingLeft();
    },
  );
});

test.each([
  ["gzip, deflate, br, zstd", "zstd"],
  ["GZIP ; Q=0.5, br;q=0.4", "gzip"],
  ["gzip\r\naccept-encoding: br", "br"],
  ["*, zstd;q=0", "br"],
  ["gzip;q=0.001, *;q=0", "gzip"],
  ["gzip;q=0.5, identity", undefined],
  ["gzip;q=0", undefined],
  ["gzip;q=2, br;q=", undefined],
  ["deflate, identity;q=0", undefined],
  ["", undefined],
  [`gzip${",".repeat(300)}`, undefined],
  ["gzip\r\ncache-control: no-transform", undefined],
])("Accept-Encoding selects the encoding, and every variant has Vary (%#)", (value, encoding) => {
  const response = new CompressingHop().exchange(get(`accept-encoding: ${value}`));
  expect(response).toMatchObject({ encoding, content: BODY, headers: { vary: VARY } });
});

test.each([
  ...[
    "cache-control: public, No-Transform",
    "content-encoding: other",
    "content-digest: sha-256=:a:",
    "repr-digest: sha-256=:a:",
    "content-md5: a",
    "signature: a=:a:",
  ].map((field) => whole([TYPE, field])),
  ...["image/png", "text/event-stream", "application/grpc-web+json"].map((type) =>
    whole([`content-type: ${type}`]),
  ),
  whole([]),
  whole([TYPE], "x".repeat(1_023)),
  ok(TYPE, CHUNKED, "trailer: Content-Digest") + chunk(BODY) + chunk(""),
  headOf("HTTP/1.1 204 No Content", [TYPE]),
])("a response that does not qualify passes byte for byte (%#)", (response) => {
  expect(new CompressingHop().send(get(GZIP)).respond(response).client.text).toBe(response);
});

test.each(["Text/HTML; charset=utf-8", "image/svg+xml"])("%s is compressed by default", (type) => {
  const response = whole([`content-type: ${type}`], "x".repeat(1_024));
  expect(new CompressingHop().exchange(get(GZIP), response).encoding).toBe("gzip");
});

test("HTTP/1.0 clients, short chunked bodies and incompressible bodies get the original", () => {
  const hop = new CompressingHop();
  const noise = randomBytes(2_000).toString("latin1");
  expect([
    hop.exchange(get(GZIP), whole([TYPE], noise)),
    hop.exchange(get(GZIP), ok(TYPE, CHUNKED) + chunk("x".repeat(500)) + chunk("")),
    hop.exchange(get(GZIP).replace("1.1", "1.0")),
  ]).toMatchObject(
    [noise, "x".repeat(500), BODY].map((content) => ({ encoding: undefined, content })),
  );
  expect(hop.count("not_smaller")).toBe(1);
});

test.each([
  ["Origin", `Origin, ${VARY}`],
  ["a, accept-encoding", "a, accept-encoding"],
  ["*", "*"],
])("Vary: %s becomes %s", (given, vary) => {
  const { headers } = new CompressingHop().exchange(get(), whole([TYPE, `vary: ${given}`]));
  expect(headers).toMatchObject({ vary });
});

test("GET and HEAD get a weak ETag and no Accept-Ranges, and a range keeps its bytes", () => {
  const hop = new CompressingHop();
  const fields = [TYPE, 'etag: "1"', "accept-ranges: bytes"];
  const headers = {
    "content-type": "application/json",
    "content-encoding": "gzip",
    etag: 'W/"1"',
    vary: VARY,
  };
  const full = hop.exchange(get(GZIP), whole(fields));
  const length = hop.host.count("ironmesh_compression_output_bytes_total", {});
  expect(full.headers).toEqual({ ...headers, "content-length": `${length}` });
  const head = hop.exchange(
    get(GZIP).replace("GET", "HEAD"),
    ok(...fields, "content-length: 3000"),
  );
  expect([head.headers, head.content]).toEqual([headers, ""]);
  const range = hop.exchange(get(GZIP), whole(fields).replace("200", "206"));
  expect(range).toMatchObject({
    encoding: undefined,
    content: BODY,
    headers: { etag: '"1"', vary: VARY },
  });
});

test.each(['W/"1"', '"1"'])("a 304 repeats the client's form of the tag %s", (etag) => {
  const response = headOf("HTTP/1.1 304 Not Modified", ['etag: "1"']);
  const { headers } = new CompressingHop().exchange(
    get(GZIP, `if-none-match: "0", ${etag}`),
    response,
  );
  expect(headers).toEqual({ etag, vary: VARY });
});

test("trailers follow the compressed body, except an unannounced digest", () => {
  const response = `${ok(TYPE, CHUNKED)}${chunk(BODY)}0\r\nx-rows: 7\r\nContent-Digest: a\r\n\r\n`;
  expect(new CompressingHop().exchange(get(GZIP), response)).toMatchObject({
    encoding: "gzip",
    content: BODY,
    rest: "x-rows: 7\r\n\r\n",
  });
});

test("pipelined requests get their own encodings", () => {
  const hop = new CompressingHop()
    .send(get(GZIP) + get())
    .respond(whole())
    .respond(whole());
  expect([hop.received, parse(hop.received.rest)]).toMatchObject(
    ["gzip", undefined].map((encoding) => ({ encoding, content: BODY })),
  );
});

test("a response after 100 Continue completes while the upload continues", () => {
  const hop = new CompressingHop();
  hop.send(get(GZIP, "expect: 100-continue", "content-length: 4").replace("GET", "PUT"));
  hop.respond("HTTP/1.1 100 Continue\r\n\r\n");
  expect(hop.statuses).toEqual([100]);
  hop.exchange("bo", ok(TYPE, CHUNKED));
  expect(hop.respond(chunk(BODY) + chunk("")).received).toMatchObject({
    content: BODY,
    isWhole: true,
  });
  expect(hop.send("dy").seen).toEndWith("body");
  expect(hop.exchange(get(GZIP)).content).toBe(BODY);
});

test("responses that are buffered at the same time keep their own content", () => {
  const hop = new CompressingHop();
  const clients = [hop.client, hop.dial()];
  for (const client of clients) hop.exchange(get(GZIP), ok(TYPE, "content-length: 2000"), client);
  for (let half = 0; half < 2; half++) {
    for (const [index, app] of hop.apps.entries()) app.send(`${index}`.repeat(1_000));
    hop.pass(1);
  }
  expect(clients.map(({ text }) => parse(text).content)).toEqual([
    "0".repeat(2_000),
    "1".repeat(2_000),
  ]);
});

test("a slow reader stops the app", () => {
  const content = randomBytes(1_500_000).toString("hex");
  const hop = new CompressingHop().send(get("accept-encoding: zstd"));
  hop.client.stream?.pause();
  expect(hop.respond(whole([TYPE], content)).apps[0]?.unsentBytes).toBeGreaterThan(2_000_000);
  hop.client.stream?.resume();
  expect(hop.pass().received.content === content).toBe(true);
});

test("a client with too many open streams gets plain responses, and other clients do not", () => {
  const hop = new CompressingHop();
  const open = (client = hop.dial()) =>
    hop.exchange(get(GZIP), ok(TYPE, CHUNKED) + chunk("x"), client);
  const clients = Array.from({ length: 70 }, () => hop.dial());
  for (const client of clients) expect(open(client).content).toBe("x");
  expect([hop.count("compressed"), hop.count("stream_limit")]).toEqual([61, 9]);
  expect(open(hop.dial("10.9.0.1")).encoding).toBe("gzip");
  for (const client of clients) client.stream?.reset();
  hop.pass();
  expect(open().encoding).toBe("gzip");
});

test("under overload, new responses are plain and open streams continue", () => {
  const hop = new CompressingHop();
  hop.writeCpuMs = 1_000;
  hop.exchange(get(GZIP), ok(TYPE, CHUNKED) + chunk("a"));
  hop.writeCpuMs = 0;
  expect(hop.exchange(get(GZIP), whole(), hop.dial())).toMatchObject({
    encoding: undefined,
    content: BODY,
  });
  expect([hop.respond(chunk("b")).received.content, hop.count("cpu_limit")]).toEqual(["ab", 1]);
  hop.pass(2_000);
  expect(hop.exchange(get(GZIP), whole(), hop.dial()).encoding).toBe("gzip");
});

test("a plug-in that holds both bodies sees plain content, and its headers count", async () => {
  const hop = new CompressingHop();
  const source = `
    function envoy_on_request(handle) handle:headers():remove("accept-encoding") handle:body() end
    function envoy_on_response(handle)
      handle:headers():replace("content-type", "text/plain")
      local body = handle:body()
      body:setBytes(body:getBytes(0, body:length()) .. "!")
    end`;
  const plugins = [pluginConfig("edit", { code: { is: "lua", source } })];
  withPlugins(hop, "gateway", await sandboxRuntime(hop.mesh.clock), { plugins });
  hop.send(get(GZIP, "content-length: 2").replace("GET", "PUT")).send("up");
  hop.respond(ok(CHUNKED) + chunk(BODY)).respond(chunk(BODY).repeat(59) + chunk(""));
  expect(hop.received).toMatchObject({
    encoding: "gzip",
    content: `${BODY.repeat(60)}!`,
    isWhole: true,
  });
  expect(hop.seen).not.toContain("accept-encoding");
  hop.expectNothingLeft();
});

test("a translated gRPC-Web response is compressed with its status, if its type is listed", () => {
  const hop = new CompressingHop(["{contentTypes: [application/grpc-web+proto]}"], {
    way: "inbound",
  });
  changeWorkload(hop.host, {
    ports: serverWorkload().ports.map((port) => ({ ...port, takesGrpcWeb: true })),
  });
  const message = "\0\0\0\0\x02hi";
  const request = get(GZIP, "content-type: application/grpc-web", "content-length: 7").replace(
    "GET",
    "POST",
  );
  const response = `${ok("content-type: application/grpc", CHUNKED)}${chunk(message)}0\r\ngrpc-status:0\r\n\r\n`;
  expect(hop.exchange(request + message, response, hop.dial())).toMatchObject({
    encoding: "gzip",
    content: `${message}\x80\0\0\0\x0fgrpc-status:0\r\n`,
    isWhole: true,
  });
});

test("a body limit and an error page work beside compression", () => {
  const hop = new CompressingHop();
  bodyLimit.install(hop.host.plane, bodyLimitFilter);
  errorPage.install(hop.host.plane, errorPageFilter);
  const policy = { name: "default/a", scope: {} };
  const page = { to: [], statuses: [503], contentType: "text/html", body: BODY };
  changeWorkload(hop.host, {
    bodyLimits: [{ ...policy, rules: [{ to: [], bytesMax: 2 }] }],
    errorPages: [{ ...policy, ...page, interceptsErrors: true }],
  });
  const error = whole([TYPE], "x".repeat(2_000)).replace("200", "503");
  expect(hop.exchange(get(GZIP), error).content).toBe(BODY);
  hop.exchange(get(GZIP, CHUNKED).replace("GET", "PUT"), ok(TYPE, CHUNKED) + chunk("part"));
  expect(hop.send(chunk("abc")).wasCut).toBe(true);
  expect(hop.received).toMatchObject({ encoding: "gzip", content: "part", isWhole: false });
  hop.expectNothingLeft();
});

test("an exemption wins, and otherwise the most specific resource", () => {
  const hop = new CompressingHop([
    "{}",
    "{selector: {matchLabels: {app: other}}, disabled: true}",
    "{selector: {matchLabels: {istio: ingressgateway}}, encodings: [{name: br}, {name: zstd}]}",
    "{to: [{operation: {paths: [/large]}}], minBytes: 9999}",
    "{to: [{operation: {paths: [/api/*]}}], encodings: [{name: gzip}]}",
    "{to: [{operation: {paths: [/api/secret]}}], disabled: true}",
  ]);
  const encodings = ["/a", "/large", "/api/a", "/api/secret"].map(
    (path) => hop.exchange(get("accept-encoding: *").replace("/a", path)).encoding,
  );
  expect(encodings).toEqual(["br", undefined, "gzip", undefined]);
});

test.each([
  ["{encodings: [{name: br, level: 11}]}", "spec.encodings[0].level"],
  ["{contentTypes: ['text/html; charset=utf-8']}", "spec.contentTypes[0]"],
  ["{contentTypes: [application/grpc]}", "spec.contentTypes[0]"],
  ["{disabled: true, minBytes: 1}", "spec.minBytes"],
])("%s is rejected at %s", (spec, path) => {
  expect(readResources(resource(spec), "test").problems).toMatchObject([{ path }]);
});

test.each([
  "/account/a",
  "/%61ccount/a",
  "//account/a",
  "/x/../account/a",
  "/account;v=1/a",
  "/ACCOUNT/a",
])("an exemption covers %s, which an app may read as the exempt path", (path) => {
  const hop = new CompressingHop([
    "{}",
    "{to: [{operation: {paths: [/account/*]}}], disabled: true}",
  ]);
  const encodingAt = (target: string) =>
    hop.exchange(get("accept-encoding: gzip").replace("/a", target)).encoding;
  expect([encodingAt(path), encodingAt("/%61bout")]).toEqual([undefined, "gzip"]);
});
