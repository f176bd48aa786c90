// Tests access logs and taps from MeshConfig and Telemetry resources to written lines, through the
// compiler and two real data planes.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { TAIL_MAX, TAP_LEASE_MS, type Tap } from "#agent/api/session/taps.ts";
import { LINE_BYTES_MAX } from "#agent/contracts/logs/logged-call.ts";
import { Evaluator } from "#agent/observe/expressions/evaluator.ts";
import { failClosedForm } from "#agent/policy/fail-closed/closed-form.ts";
import { Capabilities } from "#agent/policy/fail-closed/document-reader.ts";
import { bytesOfLatin1 } from "#test/support/http/naive-http1.ts";
import { OK, respondEach } from "#test/support/http/one-hop.ts";
import { compileDocuments, DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { serve } from "#test/support/mesh/external-service.ts";
import { WITHOUT_TELEMETRY_FIELDS } from "#test/support/policy/older-capabilities.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";
import { sampling, TracedMesh, telemetryDocument } from "#test/support/telemetry/traced-mesh.ts";
import { AccessOutputs } from "./access-outputs.ts";

const meshConfig = (spec: object): string => `
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec: ${JSON.stringify(spec)}
`;
const logging = (name: string, ...entries: object[]): string =>
  telemetryDocument(name, `accessLogging: ${JSON.stringify(entries)}`);
const to = (...names: string[]) => ({ providers: names.map((name) => ({ name })) });
const STDOUT = { accessLogFile: "/dev/stdout" };

/** Captures the logs of the host that runs `server`. */
function logged(documents: string) {
  const mesh = new DocumentMesh(documents);
  const app = { response: OK, send: (_text: string) => {} };
  serve(
    mesh,
    8080,
    (end, nth) => {
      app.send = (text) => end.send(bytesOfLatin1(text));
      return respondEach(app.response)(end, nth);
    },
    "10.0.0.2",
  );
  const { accessLog } = mesh.server.plane.deps;
  let written = "";
  const outputs = new AccessOutputs({
    accessLog,
    clock: mesh.clock,
    timers: mesh.clock,
    open: () => ({
      add(line) {
        written += `${line}\n`;
      },
    }),
  });
  outputs.update(compileDocuments(documents).server, { evaluator: new Evaluator() });
  const request = (target = "/", ...headers: string[]): string => {
    written = "";
    const head = [`GET ${target} HTTP/1.1`, "host: server", ...headers, "", ""].join("\r\n");
    mesh.dial("server.default.mesh", 80).send(bytesOfLatin1(head));
    mesh.clock.pass(100);
    expect(mesh.bugs).toEqual([]);
    return written;
  };
  return { mesh, app, outputs, accessLog, request, lines: () => written.trim().split("\n") };
}

test("accessLogFile writes Istio's default line, without tokens or a forged original path", () => {
  const { request } = logged(meshConfig(STDOUT));
  expect(
    request("/a?access_token=s&b=1", "user-agent: curl 8", "x-envoy-original-path: /lie"),
  ).toMatch(
    /^\[20[-\d]+T[:\d]+\.\d{3}Z\] "GET \/a\?access_token=-&b=1 HTTP\/1.1" 200 - via_upstream - "-" \d+ \d+ \d+ \d+ "-" "curl 8" "[-\da-f]{36}" "server" "10.0.0.2:8080" inbound\|8080\S+ - 10.0.0.2:8080 10.0.0.1:\d+ \S+ \S+\n$/,
  );
  expect(request("/next")).toContain('"-" "-" "');
});

test("a caller cannot forge a line, a field or a priority, in text or in JSON", () => {
  const evil = 'x-a: <3>" 200 \\ \t\x85\x9b %RESPONSE_CODE%';
  const accessLogFormat = '%REQ(x-a)% "%REQ(x-a)%" %RESPONSE_CODE%';
  const text = logged(meshConfig({ ...STDOUT, accessLogFormat }));
  expect(text.request("/", evil)).toMatch(/^\\u003c[!#-~]+ "[ !#-~]+%RESPONSE_CODE%" 200\n$/);
  const json = logged(meshConfig({ ...STDOUT, accessLogEncoding: "JSON" }));
  for (const { request } of [text, json]) {
    const long = "\x85".repeat(9_000);
    const line = request(`/${"p".repeat(9_000)}`, `x-a: ${long}`, `user-agent: ${long}`);
    expect(line).toMatch(/^[ -~]+200[ -~]*\n$/);
    expect(line.length).toBeLessThanOrEqual(LINE_BYTES_MAX + 1);
    if (request === json.request)
      expect(JSON.parse(line)).toMatchObject({
        downstream_peer_identity: "spiffe://mesh/ns/default/sa/client",
        direction: "inbound",
        workload: "default/server",
        service: "server.default.mesh",
      });
  }
});

test("labels give typed JSON, with headers of the request and of the response", () => {
  const labels = {
    code: "%RESPONSE_CODE%",
    both: "%RESPONSE_CODE%/%REQ(x-no)%",
    absent: "%REQ(x-no)%",
    path: "%PATH(NQ)%",
    year: "%START_TIME(%Y)%",
    tries: "%UPSTREAM_REQUEST_ATTEMPT_COUNT%",
    headers: { in: "%REQ(X-No?X-In):3%", out: "%RESP(x-out)%", share: "100%%" },
  };
  const extensionProviders = [{ name: "json", envoyFileAccessLog: { logFormat: { labels } } }];
  const { request, app } = logged(
    meshConfig({ extensionProviders, defaultProviders: { accessLogging: ["json"] } }),
  );
  app.response = OK.replace("\r\n", '\r\nx-out: a"b\r\n');
  expect(JSON.parse(request("/p?q", "x-in: abcdef"))).toEqual({
    code: 200,
    both: "200/-",
    absent: null,
    path: "/p",
    tries: 1,
    year: expect.stringMatching(/^20\d\d$/),
    headers: { in: "abc", out: 'a"b', share: "100%" },
  });
});

test("filters choose by status, duration and caller, and an absent attribute matches nothing", () => {
  for (const [expression, expected] of [
    ["response.code >= 500", "503"],
    ["ironmesh.failed || request.url_path == '/health'", "200 503"],
    ["request.duration > duration('1s')", ""],
    ["request.duration < duration('1s') && !(response.code in [503, 504])", "200"],
    ["source.principal == 'mesh/ns/default/sa/client' && connection.mtls", "200 503"],
    ["source.namespace != 'default' || response.flags != 0", ""],
    ["request.headers['x-a'] != 'b'", ""],
    ["request.headers['x-a'] == 'b' || request.path.endsWith('?q')", "200"],
    ["!('x-a' in request.headers) && !has(response.grpc_status)", "200 503"],
  ]) {
    const { request, app } = logged(
      meshConfig({ accessLogFormat: "%RESPONSE_CODE%" }) +
        logging("default/all", { ...to("envoy"), filter: { expression } }),
    );
    const good = request("/health?q");
    app.response = OK.replace("200", "503");
    const codes = new Set((good + request()).trim().split("\n"));
    expect([expression, [...codes].join(" ")]).toEqual([expression, expected]);
  }
});

test("Envoy's time points and a request's phases are logged", () => {
  const accessLogFormat =
    "%COMMON_DURATION(US_TX_BEG:DS_RX_END)% %COMMON_DURATION(DS_RX_END:US_RX_BEG)% %COMMON_DURATION(US_RX_BEG:DS_TX_END:us)% %COMMON_DURATION(DS_TX_END:DS_RX_BEG)% %UPSTREAM_CONNECTION_POOL_READY_DURATION% %IRONMESH_APP_DURATION%";
  const { mesh, app, lines } = logged(meshConfig({ ...STDOUT, accessLogFormat }));
  app.response = "";
  const client = mesh.dial("server.default.mesh", 80);
  client.send(bytesOfLatin1("POST / HTTP/1.1\r\nhost: server\r\ncontent-length: 2\r\n\r\na"));
  mesh.clock.pass(150);
  client.send(bytesOfLatin1("b"));
  mesh.clock.pass(280);
  app.send("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n");
  mesh.clock.pass(350);
  app.send("x");
  mesh.clock.pass(100);
  expect(lines().at(-1)).toMatch(/^1\d\d 2\d\d 3\d{5} - \d 4\d\d\b/);
});

test("the durations of a request, its response and their transfer are logged in milliseconds", () => {
  const accessLogFormat =
    "%REQUEST_DURATION% %RESPONSE_DURATION% %RESPONSE_TX_DURATION% %DURATION%";
  const { mesh, app, request, lines } = logged(meshConfig({ ...STDOUT, accessLogFormat }));
  expect(request()).toMatch(/^0 \d \d \d\n$/);
  app.response = "";
  const post = (rest: string): number[] => {
    const client = mesh.dial("server.default.mesh", 80);
    client.send(bytesOfLatin1("POST / HTTP/1.1\r\nhost: server\r\ncontent-length: 2\r\n\r\na"));
    mesh.clock.pass(300);
    if (rest !== "") client.send(bytesOfLatin1(rest));
    mesh.clock.pass(100);
    app.send("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n");
    mesh.clock.pass(500);
    if (rest === "") client.stream?.reset();
    else app.send("x");
    mesh.clock.pass(100);
    return (lines().at(-1) ?? "").split(" ").map((ms) => Math.round(Number(ms) / 100) * 100);
  };
  expect(post("b")).toEqual([300, 400, 500, 900]);
  expect(post("")).toEqual([Number.NaN, 400, Number.NaN, 900]);
});

test("files outside the log directory and unknown format operators are rejected", () => {
  const refusal = (spec: object) => readResources(meshConfig(spec), "x").problems[0]?.reason;
  for (const path of [
    ...[
      "/var/lib/ironmesh/agent/changes.log",
      "/var/log/ironmesh-agent/../x.log",
      "../x.log",
      "a/b.log",
    ],
    ...[
      "/var/log/ironmesh-agent/a.log.1",
      "/proc/self/fd/3",
      "/var/log/ironmesh-agentx/a.log",
      "a.log\n",
    ],
  ]) {
    expect(refusal({ accessLogFile: path })).toContain("/var/log/ironmesh-agent/NAME.log");
    const provider = { name: "a", envoyFileAccessLog: { path } };
    expect(refusal({ extensionProviders: [provider] })).toContain("NAME.log");
  }
  const syslog = { address: "/run/systemd/notify" };
  expect(refusal({ extensionProviders: [{ name: "a", syslog }] })).toContain("/dev/log");
  for (const accessLogFormat of [
    "%ENVIRONMENT(HOME)%",
    "%REQ(cookie)%",
    "50%",
    "a\nb",
    "%DURATION(x)%",
  ])
    expect([accessLogFormat, typeof refusal({ accessLogFormat })]).toEqual([
      accessLogFormat,
      "string",
    ]);
  expect(refusal({ accessLogEncoding: "JSON", accessLogFormat: "%DURATION%" })).toContain(
    "JSON object",
  );
  expect(refusal({ accessLogFile: "/var/log/ironmesh-agent/a.log" })).toBeUndefined();
});

test("named providers replace inherited ones; an entry without providers changes those in use", () => {
  const config = meshConfig({
    accessLogFile: "mesh.log",
    extensionProviders: [{ name: "sys", syslog: { facility: "local3" } }],
  });
  const logsOf = (documents: string) => {
    const { server, problems } = compileDocuments(config + documents);
    const { client: out = [], server: into = [] } =
      server.workloads[0]?.telemetry?.accessLogs ?? {};
    const summary = (rules: typeof out) =>
      rules.map((one) => `${one.to.is} ${one.filter ?? "all"}`).join();
    return [summary(out), summary(into), ...problems.map(({ reason }) => reason)];
  };
  const root = logging("istio-system/mesh", to("sys", "envoy"));
  const filter = { expression: "true" };
  expect(logsOf("")).toEqual(["file all", "file all"]);
  expect(logsOf(logging("default/a", { match: { mode: "SERVER" }, filter }))).toEqual([
    "file all",
    "file true",
  ]);
  expect(
    logsOf(root + logging("default/a", { match: { mode: "CLIENT" }, disabled: true })),
  ).toEqual(["", "syslog all,stdout all"]);
  expect(logsOf(root + logging("default/a", { ...to("sys"), filter }))).toEqual([
    "syslog true",
    "syslog true",
  ]);
  expect(logsOf(root + logging("other/a", { disabled: true }))[1]).toBe("syslog all,stdout all");
  expect(logsOf(logging("default/a", to("nope")))[2]).toContain(
    "is not in the MeshConfig's `extensionProviders`",
  );
});

test("an older agent ignores the access log fields instead of failing closed", () => {
  const [document] = readResources(
    meshConfig({ ...STDOUT, accessLogEncoding: "JSON" }),
    "x",
  ).resources;
  const older = new Capabilities(WITHOUT_TELEMETRY_FIELDS);
  expect(document && failClosedForm(document, older).document).toMatchObject({
    kind: "MeshConfig",
    spec: {},
  });
});

const TAP: Tap = {
  id: "a",
  kind: "tap",
  filter: {},
  rate: 1,
  tail: 0,
  charsMax: 9_999,
  workloads: ["default/server"],
  direction: "inbound",
};

test("a tap works without a log, omits the query, is rate limited, and ends with its lease", () => {
  const { mesh, outputs, accessLog, request } = logged("");
  expect([accessLog.isOn, outputs.read(TAP).isLogged]).toEqual([false, false]);
  for (let i = 0; i < 5; i++) expect(request("/a?secret")).toBe("");
  const { lines, skipped } = outputs.read(TAP);
  expect([lines.length, skipped]).toEqual([2, 3]);
  expect(JSON.parse(lines[0] ?? "")).toMatchObject({
    method: "GET",
    path: "/a",
    response_code: 200,
    downstream_peer_identity: "spiffe://mesh/ns/default/sa/client",
    upstream_peer_identity: "spiffe://mesh/ns/default/sa/server",
  });
  mesh.clock.pass(TAP_LEASE_MS);
  expect(accessLog.isOn).toBe(false);
});

test("a tap shows only the calls that meet all of its conditions", () => {
  const { outputs, request } = logged("");
  const identity = "spiffe://mesh/ns/default/sa/client";
  const isShown = (filter: Tap["filter"], other: Partial<Tap> = {}): boolean => {
    const tap = { ...TAP, rate: 500, filter, ...other };
    outputs.read(tap);
    request("/a?b");
    return outputs.read(tap).lines.length > 0;
  };
  expect(isShown({ statuses: ["503", "2xx"], identity, method: "GET", pathPrefix: "/a" })).toBe(
    true,
  );
  expect(isShown({ statuses: ["200"], service: { hosts: [], ports: [8080] } })).toBe(true);
  const others: Tap["filter"][] = [
    { statuses: ["201", "5xx"] },
    { isFailed: true },
    { minDurationMs: 1_000 },
    { identity: "" },
    { method: "PUT" },
    { pathPrefix: "/a?" },
    { service: { hosts: ["other"], ports: [80] } },
  ];
  expect(others.filter((filter) => isShown(filter))).toEqual([]);
  expect(isShown({}, { direction: "outbound" })).toBe(false);
  expect(isShown({}, { workloads: ["default/other"] })).toBe(false);
});

test("tailing the logs returns only logged calls, also earlier ones, without queries", () => {
  const filter = { expression: "request.path != '/a-quiet'" };
  const { outputs, request } = logged(logging("default/a", { ...to("envoy"), filter }));
  const tap: Tap = { ...TAP, kind: "logs", tail: 5, filter: { pathPrefix: "/a" } };
  const paths = (lines: readonly string[]) => lines.map((line) => JSON.parse(line).path);
  for (const path of ["/a1?secret=1", "/a-quiet", "/other"]) request(path);
  expect(paths(outputs.read(tap).earlier)).toEqual(["/a1"]);
  for (const path of ["/a2?secret=1", "/a-quiet", "/other"]) request(path);
  expect(paths(outputs.read(tap).lines)).toEqual(["/a2"]);
});

test("the history holds the last logged calls, with the values of their lines", () => {
  const { outputs, request } = logged(meshConfig({ ...STDOUT, accessLogEncoding: "JSON" }));
  const headers = [[], ["user-agent: \xff\xc3\xa9"], ["x-forwarded-for: a", "x-forwarded-for: b"]];
  const lines = Array.from({ length: TAIL_MAX + 5 }, (_, i) =>
    request(`/${i}`.repeat(i === 50 ? 3_000 : 1 + (i % 7)), ...(headers[i % 3] ?? [])).trim(),
  );
  expect(lines[2]).toContain('"x_forwarded_for":"a,b"');
  expect(outputs.read({ ...TAP, kind: "logs", tail: 1 }).earlier).toEqual(lines.slice(5));
});

test("a route's header operators read the generated request id that both agents log", () => {
  const { mesh, lines } =
    logged(`${meshConfig({ ...STDOUT, accessLogFormat: "%REQ(X-REQUEST-ID)% %REQ(X-COPY)%" })}---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: server }
spec:
  hosts: [server.default.mesh]
  http:
    - route: [{ destination: { host: server.default.mesh } }]
      headers:
        request: { set: { x-copy: "%REQ(x-request-id)%" } }
        response: { set: { x-id: "%REQ(X-REQUEST-ID)%" } }
`);
  mesh.client.plane.deps.accessLog.mode = "on";
  const client = mesh.dial("server.default.mesh", 80);
  client.send(bytesOfLatin1("POST / HTTP/1.1\r\nhost: server\r\ncontent-length: 2\r\n\r\nab"));
  mesh.clock.pass(100);
  const id = /x-id: ([\da-f-]{36})\r/.exec(client.text)?.[1];
  expect(lines()).toEqual([`${id} ${id}`]);
  expect(mesh.client.records()).toMatchObject([{ request_id: id, bytes_received: 2 }]);
});

test("byte counts cover the bodies without chunk framing, and total_size also the heads", () => {
  const filter = { expression: "request.total_size > 30 && response.total_size > 30" };
  const { mesh, app, request, lines } = logged(
    meshConfig({ accessLogFormat: "%BYTES_RECEIVED% %BYTES_SENT%" }) +
      logging("default/all", { ...to("envoy"), filter }),
  );
  app.response = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 3\r\n\r\nabc";
  expect(request()).toBe("0 3\n");
  app.response = "";
  const chunked = "transfer-encoding: chunked\r\n\r\n2\r\nab\r\n";
  const post = `POST / HTTP/1.1\r\nhost: server\r\n${chunked}0\r\n\r\n`;
  mesh.dial("server.default.mesh", 80).send(bytesOfLatin1(post));
  for (const piece of [`HTTP/1.1 200 OK\r\n${chunked}3\r\nc`, "de\r\n0\r\n\r\n"]) {
    mesh.clock.pass(100);
    app.send(piece);
  }
  mesh.clock.pass(100);
  expect(lines().at(-1)).toBe("2 5");
  const rejected = mesh.dial("server.default.mesh", 80);
  mesh.client.plane.deps.accessLog.mode = "on";
  rejected.send(bytesOfLatin1("GET / HTTP/1.1\r\n\r\n"));
  mesh.clock.pass(100);
  const body = rejected.text.split("\r\n\r\n")[1];
  expect(mesh.client.records().at(-1)).toMatchObject({
    bytes_received: 0,
    bytes_sent: body?.length,
  });
});

test("the debug log names the endpoint and the reason of a failed attempt, and no query", () => {
  const mesh = new DocumentMesh("");
  const lines: string[] = [];
  const debug = (message: string, fields: object) => lines.push(message + JSON.stringify(fields));
  Object.assign(mesh.server.plane.deps.log, { isDebug: true, debug });
  const head = "GET /?secret HTTP/1.1\r\nhost: server\r\n\r\n";
  mesh.dial("server.default.mesh", 80).send(bytesOfLatin1(head));
  mesh.clock.pass(1_000);
  expect(lines[0]).toMatch(/^inbound connection accepted.*sa\/client/);
  expect(lines.join("\n")).toMatch(/^attempt failed.*10.0.0.2:8080.*ECONNREFUSED/m);
  expect(lines.join()).not.toContain("secret");
});

test("the record of a sampled request has the id of its trace", () => {
  const mesh = new TracedMesh(sampling(100));
  mesh.client.plane.deps.accessLog.mode = "on";
  mesh.request();
  const ids = mesh.client.records().map((record) => record["trace_id"]);
  expect(ids).toEqual([mesh.take().client?.traceId ?? "no span"]);
});

test("the log of errors has the trace id of a failed request too", () => {
  const mesh = new TracedMesh(sampling(100));
  mesh.client.plane.deps.accessLog.mode = "errors";
  mesh.request();
  mesh.appResponse = OK.replace("200", "500");
  mesh.request();
  const ids = mesh.client.records().map((record) => record["trace_id"]);
  expect(ids).toEqual([mesh.take().client?.traceId ?? "no span"]);
});

test("the error log has the normalised request line, with or without a Host", () => {
  const { mesh, app } = logged(meshConfig({}));
  mesh.client.plane.deps.accessLog.mode = "errors";
  app.response = OK.replace("200", "404");
  for (const head of [
    "\r\nDELETE http://server/a/../%62?c HTTP/1.1\r\nx: y\r\nhost: server",
    "GET /old HTTP/1.0",
  ]) {
    mesh.dial("server.default.mesh", 80).send(bytesOfLatin1(`${head}\r\n\r\n`));
    mesh.clock.pass(100);
  }
  expect(mesh.client.records()).toMatchObject([
    { method: "DELETE", path: "/b?c", authority: "server" },
    { method: "GET", path: "/old", authority: "" },
  ]);
});

test("a claim header is logged with the token's value, and never with the client's", async () => {
  const signer = await Signer.make("ES256");
  const outputClaimToHeaders = [{ header: "x-user", claim: "sub" }];
  const jwtRules = [{ issuer: "id", jwks: keySetOf(signer), outputClaimToHeaders }];
  const { mesh, request } =
    logged(`${meshConfig({ ...STDOUT, accessLogFormat: "%REQ(x-user)% %RESPONSE_CODE%" })}---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: { name: users }
spec: ${JSON.stringify({ jwtRules })}
`);
  const token = `authorization: Bearer ${await signer.sign({ iss: "id", sub: "alice" })}`;
  expect(request("/", "x-user: root")).toBe("- 200\n");
  expect(request("/", "x-user: root", "authorization: Bearer forged")).toBe("- 401\n");
  request("/", token);
  await mesh.server.tokensVerified();
  mesh.clock.pass(100);
  expect(request("/", "x-user: root", token)).toEndWith("alice 200\n");
});
