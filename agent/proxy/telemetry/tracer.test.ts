// Tests tracing: W3C and B3 propagation, sampling, span tags and statuses.
import { expect, test } from "bun:test";
import { Http2End } from "#test/support/http/http2-end.ts";
import {
  providerDocuments,
  sampling,
  TracedMesh,
  telemetryDocument,
  traceLines,
} from "#test/support/telemetry/traced-mesh.ts";

const TRACE = "0af7651916cd43dd8448eb211c80319c";
const PARENT = "b7ad6b7169203331";
const parent = (flags: string, version = "00") =>
  `traceparent: ${version}-${TRACE}-${PARENT}-${flags}`;
const routes = (list: string): string => `---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: server }
spec: { hosts: [server], http: [${list}] }
`;

test("an app's sampled trace is continued at 0 %, through one span of each agent", () => {
  const mesh = new TracedMesh(sampling(0));
  const state = ["tracestate: a=1", "tracestate: b@c=2"];
  const head = mesh.request([parent("01"), ...state], { target: "/a?token=secret" });
  expect(JSON.stringify(mesh.spans)).not.toContain("secret");
  const { client, server } = mesh.take();
  expect(client).toMatchObject({
    traceId: TRACE,
    parentSpanId: PARENT,
    traceState: "a=1,b@c=2",
    name: "GET server.default.mesh",
    resource: { "service.name": "client.default", "host.name": "client-vm" },
    tags: { "url.path": "/a", "http.response.status_code": 200, "istio.namespace": "default" },
  });
  expect(server).toMatchObject({
    traceId: TRACE,
    parentSpanId: client?.spanId,
    resource: { "service.name": "server.default" },
    tags: { "ironmesh.peer_identity": "spiffe://mesh/ns/default/sa/client" },
  });
  expect(head).toContain(`x-request-id: ${client?.tags["guid:x-request-id"]}`);
  expect(traceLines(head)).toEqual([`traceparent: 00-${TRACE}-${server?.spanId}-01`, ...state]);
  const times = [client, server].map((span) => BigInt(span?.startTimeUnixNano ?? 0));
  times.push(...[server, client].map((span) => BigInt(span?.endTimeUnixNano ?? 0)));
  expect(times.slice(1).map((time, i) => time > (times[i] ?? 0n))).toEqual([true, true, true]);
  expect(traceLines(mesh.request())).toEqual([]);
  expect(mesh.spans).toEqual([]);
});

test("an earlier decision not to sample is kept at 100 %, and its header passes unchanged", () => {
  const mesh = new TracedMesh(sampling(100));
  for (const line of [parent("00"), parent("fe"), `${parent("00", "cc")}-more`])
    expect(traceLines(mesh.request([line]))).toEqual([line]);
  for (const line of ["b3: 0", "x-b3-sampled: 0", "x-b3-sampled: false"])
    expect(traceLines(mesh.request([line]))).toContain(line);
  expect(mesh.spans).toEqual([]);
});

test("only the first agent makes the sampling decision, and the second follows it", () => {
  const mesh = new TracedMesh(sampling(25));
  mesh.request([], { times: 200 });
  const sampled = mesh.heads.filter((head) => /^traceparent: .*-01$/m.test(head)).length;
  expect(mesh.heads.filter((head) => /^traceparent: .*-00$/m.test(head)).length).toBe(
    200 - sampled,
  );
  expect(Math.abs(sampled - 50)).toBeLessThan(20);
  const roots = mesh.spans.filter(({ parentSpanId }) => parentSpanId === undefined);
  expect(roots.map(({ kind }) => kind)).toEqual(Array(sampled).fill(3));
  expect(new Set(mesh.spans.map(({ traceId }) => traceId)).size).toBe(sampled);
  expect(mesh.spans).toHaveLength(2 * sampled);
});

test("an invalid traceparent starts a new trace, without its tracestate", () => {
  const mesh = new TracedMesh(sampling(100));
  const good = parent("01");
  for (const lines of [
    ...[parent("01", "ff"), parent("01", "0g"), parent("0G"), parent("1"), `${good}-more`],
    ...[`${parent("01", "cc")}.more`, good.toUpperCase(), `${good},${good.slice(13)}`],
    ...[good.replace(TRACE, "0".repeat(32)), good.replace(PARENT, "0".repeat(16))],
    ...[`00-${TRACE}`, `c-${PARENT}`, "1-01"].map((part) =>
      good.replace(part, part.replace("-", "_")),
    ),
    `${good}\r\n${good}`,
  ]) {
    const head = mesh.request([lines, "tracestate: a=1"]);
    const { client, server } = mesh.take();
    expect([lines, client?.parentSpanId, client?.traceState]).toEqual([
      lines,
      undefined,
      undefined,
    ]);
    expect(client?.traceId).not.toBe(TRACE);
    expect(traceLines(head)).toEqual([`traceparent: 00-${client?.traceId}-${server?.spanId}-01`]);
  }
});

test("a later traceparent version is forwarded as 00, with the random flag and without unknown flags", () => {
  const mesh = new TracedMesh(sampling(0));
  const head = mesh.request([`TraceParent: \tcc-${TRACE}-${PARENT}-ff-more `]);
  expect(traceLines(head)).toEqual([`traceparent: 00-${TRACE}-${mesh.take().server?.spanId}-03`]);
});

test("B3 is continued in its original form and id width, and also as W3C", () => {
  const mesh = new TracedMesh(sampling(100));
  const short = TRACE.slice(16);
  for (const [state, sent] of [
    ["-1", "1"],
    ["-d", "d"],
    ["", "1"],
  ]) {
    const head = mesh.request([`b3: ${short}-${PARENT}${state}`]);
    const { client, server } = mesh.take();
    expect(client).toMatchObject({ traceId: short.padStart(32, "0"), parentSpanId: PARENT });
    expect(traceLines(head)).toEqual([
      `b3: ${short}-${server?.spanId}-${sent}-${client?.spanId}`,
      `traceparent: 00-${client?.traceId}-${server?.spanId}-01`,
    ]);
  }
  const head = mesh.request([`X-B3-TraceId: ${TRACE}`, `X-B3-SpanId: ${PARENT}`, "X-B3-Flags: 1"]);
  const { client, server } = mesh.take();
  expect(traceLines(head).slice(1)).toEqual([
    "x-b3-flags: 1",
    `x-b3-parentspanid: ${client?.spanId}`,
    `x-b3-spanid: ${server?.spanId}`,
    `x-b3-traceid: ${TRACE}`,
  ]);
});

test("W3C wins over B3, whose other trace passes unchanged", () => {
  const mesh = new TracedMesh(sampling(0), providerDocuments(", propagation: [B3_SINGLE]"));
  const other = `b3: ${"1".repeat(32)}-${PARENT}-0`;
  expect(traceLines(mesh.request([other, parent("01")]))[0]).toBe(other);
  expect(mesh.take().server?.traceId).toBe(TRACE);
  expect(traceLines(mesh.request([parent("00")]))).toEqual([
    `b3: ${TRACE}-${PARENT}-0`,
    parent("00"),
  ]);
});

test("a B3 sampling decision without ids does not break the existing trace", () => {
  const mesh = new TracedMesh(sampling(0), providerDocuments(", propagation: [B3]"));
  for (const lines of [
    [parent("01"), "x-b3-sampled: 1"],
    ["b3: 1", `x-b3-traceid: ${TRACE}`, `x-b3-spanid: ${PARENT}`],
  ]) {
    const head = mesh.request(lines);
    const { client, server } = mesh.take();
    expect(client).toMatchObject({ traceId: TRACE, parentSpanId: PARENT });
    expect(head).toContain(`x-b3-traceid: ${TRACE}\r\nx-b3-spanid: ${server?.spanId}\r\n`);
  }
});

test("behind a route that removes the trace headers, no caller forces sampling", () => {
  const remove = "remove: [traceparent, b3, x-b3-sampled, x-b3-flags]";
  const route = `{ route: [{ destination: { host: server } }], headers: { request: { ${remove} } } }`;
  const mesh = new TracedMesh(sampling(0) + routes(route));
  for (const line of [parent("01"), "b3: d", "x-b3-sampled: 1", "x-b3-flags: 1"]) {
    expect(traceLines(mesh.request([line]))).toEqual([]);
    expect(mesh.take().server).toBeUndefined();
  }
});

test("a workload that reports no spans passes the context on, so no span is an orphan", () => {
  const off = "tracing: [{ match: { mode: CLIENT }, disableSpanReporting: true }]";
  const mesh = new TracedMesh(sampling(100) + telemetryDocument("default/off", off));
  mesh.request([parent("01")]);
  expect(mesh.spans).toMatchObject([{ kind: 2, parentSpanId: PARENT }]);
});

test("a route that removes traceparent wins", () => {
  const route = routes(
    "{ route: [{ destination: { host: server } }], headers: { request: { remove: [traceparent] } } }",
  );
  expect(traceLines(new TracedMesh(sampling(0) + route).request([parent("01")]))).toEqual([]);
});

test("custom tags override built-in ones, and a peer's bytes become short, valid text", () => {
  const tags = [
    "url.path: { literal: { value: hidden } }",
    "tenant: { header: { name: X-Tenant } }, absent: { header: { name: x-no } }",
    "plan: { header: { name: x-no, defaultValue: free } }, zone: { environment: { name: ZONE } }",
  ];
  const mesh = new TracedMesh(
    sampling(100, `, enableIstioTags: false, customTags: { ${tags} }`),
    providerDocuments(", maxTagLength: 4, resourceDetectors: { environment: {} }"),
  );
  mesh.request(["x-tenant: abc\xc3\xa4", "user-agent: a\xffb"], { target: "/me" });
  const { client } = mesh.take();
  expect(client?.tags).toMatchObject({
    "url.path": "hidden",
    tenant: "abc",
    plan: "free",
    zone: "north",
    "user_agent.original": "a\ufffdb",
  });
  expect(client?.attributes).toHaveLength(Object.keys(client?.tags ?? {}).length);
  expect(JSON.stringify(client)).not.toMatch(/absent|istio\./);
  expect(client?.resource).toMatchObject({ team: "a,b+c", "service.name": "client.default" });
});

test("spans of one endpoint each have their own status", () => {
  const mesh = new TracedMesh(sampling(100));
  for (const status of [200, 201, 200]) {
    mesh.appResponse = `HTTP/1.1 ${status} X\r\ncontent-length: 0\r\n\r\n`;
    mesh.request();
    expect(mesh.take().server?.tags["http.response.status_code"]).toBe(status);
  }
});

test("a gRPC failure is an error of the client span, and of the server span only for server faults", () => {
  const mesh = new TracedMesh(sampling(100));
  const errors = [0, 5, 13].map((status) => {
    mesh.appResponse = `HTTP/1.1 200 OK\r\ngrpc-status: ${status}\r\ncontent-length: 0\r\n\r\n`;
    mesh.request(["content-type: application/grpc"]);
    const { client, server } = mesh.take();
    return `${client?.tags["rpc.grpc.status_code"]} ${client?.status?.code} ${server?.status?.code}`;
  });
  expect(errors).toEqual(["0 undefined undefined", "5 2 undefined", "13 2 2"]);
});

const GRPC_WORKLOAD = `---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: api }
spec:
  hosts: [server-vm]
  serviceAccount: server
  process: { user: api }
  services: [{ name: api, ports: [{ port: 9090, protocol: GRPC }] }]
`;

test("the spans of a gRPC call over HTTP/2 last until its trailers, and have their status", () => {
  const mesh = new TracedMesh(sampling(0) + GRPC_WORKLOAD);
  const [caller, app] = [new Http2End("client"), new Http2End("server")];
  mesh.server.network.listen(9090, (stream) => app.attach(stream));
  caller.attach(mesh.open("api.default.mesh", 9090, caller));
  const grpc = { "content-type": "application/grpc" };
  const request = Object.entries({
    ":method": "POST",
    ":scheme": "http",
    ":path": "/pkg.Api/Get",
    ":authority": "api",
    ...grpc,
    te: "trailers",
    traceparent: `00-${TRACE}-${PARENT}-01`,
  });
  const outcomes = [13, 0, 5].map((status, i) => {
    const stream = 2 * i + 1;
    caller.headers(stream, request, false);
    caller.data(stream, "\0\0\0\0\x02hi", true);
    mesh.clock.pass(50);
    app.headers(stream, Object.entries({ ":status": "200", ...grpc }), false);
    app.data(stream, "\0\0\0\0\x01x");
    mesh.clock.pass(250);
    app.headers(stream, [["grpc-status", `${status}`]]);
    mesh.clock.pass(1_500);
    expect(caller.take().at(-1)).toBe(`HEADERS ${stream} grpc-status=${status} END`);
    expect(mesh.spans).toHaveLength(2);
    const { client, server } = mesh.take();
    expect([client?.parentSpanId, server?.parentSpanId]).toEqual([PARENT, client?.spanId]);
    expect(app.take().join()).toContain(`traceparent=00-${TRACE}-${server?.spanId}-01`);
    return [client, server].map((span) => {
      const { startTimeUnixNano = 0, endTimeUnixNano = 0, tags = {} } = span ?? {};
      const ms = Number(BigInt(endTimeUnixNano) - BigInt(startTimeUnixNano)) / 1e6;
      expect(ms).toBeWithin(250, 350);
      expect(tags).toMatchObject({ "url.path": "/pkg.Api/Get", "http.response.status_code": 200 });
      return [tags["rpc.grpc.status_code"], span?.status?.code, tags["error.type"]]
        .join(" ")
        .trim();
    });
  });
  expect(outcomes).toEqual([
    ["13 2 grpc_13", "13 2 grpc_13"],
    ["0", "0"],
    ["5 2 grpc_5", "5"],
  ]);
  expect(mesh.bugs).toEqual([]);
});

test("the attempts of a request share one span, and a paused request's span includes its wait", () => {
  const to = "route: [{ destination: { host: server } }]";
  const fault =
    "delay: { fixedDelay: 0.2s, percent: 100 }, abort: { httpStatus: 418, percentage: { value: 100 } }";
  const held = `{ match: [{ uri: { exact: /held } }], fault: { ${fault} }, ${to} }`;
  const mesh = new TracedMesh(
    sampling(100) + routes(`${held}, { retries: { attempts: 2, retryOn: 5xx }, ${to} }`),
  );
  mesh.request([], { target: "/held" });
  const [{ startTimeUnixNano = 0, endTimeUnixNano = 0 } = {}, ...others] = mesh.spans.splice(0);
  expect(Number(BigInt(endTimeUnixNano) - BigInt(startTimeUnixNano)) / 1e6).toBeWithin(200, 300);
  expect(others).toEqual([]);
  mesh.appResponse = "HTTP/1.1 500 X\r\ncontent-length: 0\r\n\r\n";
  mesh.request();
  const parents = mesh.spans.flatMap(({ parentSpanId }) => parentSpanId ?? []);
  const { client } = mesh.take();
  expect(parents).toEqual(Array(3).fill(client?.spanId));
  expect(client?.tags["http.request.resend_count"]).toBe(2);
});

test("a denial is an error of the client span and records its decision; a broken body is a server error too", () => {
  const deny = `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: no }
spec: { action: DENY, rules: [{ to: [{ operation: { paths: [/no] } }] }] }
`;
  const mesh = new TracedMesh(sampling(100) + deny);
  mesh.request([], { target: "/no" });
  const { client, server } = mesh.take();
  expect([client?.status?.code, client?.tags["error.type"]]).toEqual([2, "403"]);
  expect(server?.status).toBeUndefined();
  expect(server?.tags["ironmesh.decision_id"]).toBeString();
  mesh.appResponse = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nnonsense\r\n";
  mesh.request();
  expect(mesh.take().server?.status?.code).toBe(2);
});
