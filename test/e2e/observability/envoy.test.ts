// Sends the same requests to the real Envoy and to our data plane, and compares the results of log
// filters, tag expressions and the operators for durations.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer, type Server } from "node:net";
import { tmpdir } from "node:os";
import type { LoggedCall } from "#agent/contracts/logs/logged-call.ts";
import { Evaluator } from "#agent/observe/expressions/evaluator.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { bytesOfLatin1 } from "#test/support/http/naive-http1.ts";
import { respondEach } from "#test/support/http/one-hop.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { serve } from "#test/support/mesh/external-service.ts";

const files = mkdtempSync(`${tmpdir()}/ironmesh-e2e-envoy-`);
const linesOf = (name: string): string[] =>
  existsSync(`${files}/${name}`)
    ? readFileSync(`${files}/${name}`, "utf8").split("\n").slice(0, -1)
    : [];

/** The request's line and fields, and the response's status and fields. */
const CALLS = [
  ["GET /", "200 OK"],
  ["GET /healthz?full=1\r\nuser-agent: kube-probe/1.30", "200 OK\r\nx-cache: HIT"],
  ["POST /api/v2/orders\r\nx-n: 12\r\nx-a: b\r\ncontent-length: 0", "503 No"],
  [
    "PUT /API?\r\nx-n: 0x10\r\nx-a: b\r\nx-a: c\r\nreferer: http://r/\r\ncontent-length: 0",
    "404 No",
  ],
  ["GET /a?b?c\r\nx-n: \r\nx-a: ", "302 Found\r\nx-cache: MISS"],
  ["DELETE /x\r\nx-n: 99999999999999999999\r\nuser-agent: curl/8", "429 Slow"],
  ["GET /y\r\nx-n: -7", "500 No"],
] as const;

const FILTERS = [
  "response.code >= 400",
  "response.code >= 400 && response.code != 404 || request.method == 'PUT'",
  "!has(response.code) || response.code >= 500",
  "response.code in [302, 429]",
  "response.code / 100 == 4",
  "response.code % 100 != 0 && -response.code < -400",
  "response.code >= 499.5",
  "response.code == 200u",
  "response.flags != 0",
  "request.url_path != '/healthz'",
  "request.path.startsWith('/a') || request.path.endsWith('?')",
  "request.url_path.matches('v[0-9]')",
  "request.url_path.matches('(?i)^/api$')",
  "request.url_path.matches('^/(?P<name>x)|^/(?P<name>y)')",
  "matches(request.url_path, '^/.$|z$')",
  "!request.useragent.contains('probe')",
  "!has(request.useragent) || !request.useragent.startsWith('kube-probe/')",
  "has(request.referer)",
  "request.headers['x-a'] == 'b'",
  "request.headers['X-A'] == 'b,c'",
  "request.headers['x-a'] != 'b'",
  "request.headers['x-a'] != 'b' || response.code == 200",
  "!(request.headers['x-a'] == 'b' && response.code == 503)",
  "'x-a' in request.headers",
  "has(request.headers.referer)",
  "request.headers[':method'] < 'H'",
  "response.headers['x-cache'] in ['MISS', 'STALE']",
  "int(request.headers['x-n']) > 0",
  "int(request.headers['x-n']) <= 0",
  "uint(request.headers['x-n']) >= 0u",
  "double(request.headers['x-n']) >= 0.0",
  "size(request.url_path) > 2 && request.query.size() > 0",
  "response.code == 200 ? has(request.useragent) : request.method != 'GET'",
  "{'GET': false, 'PUT': true}[request.method]",
  "request.duration < duration('1m30s')",
  "request.duration >= duration('1.5h')",
  "1 / (response.code - 200) == 0",
  "9223372036854775807 + response.code > 0",
  'request.path == r"/" || request.path == """/x""" || request.path == \'\\x2fy\' // comment',
];
const TAGS = [
  ...["request.host", "request.method", "request.path", "request.url_path", "request.query"],
  ...["request.protocol", "request.referer", "request.useragent", "request.headers['x-a']"],
  ...["response.code", "response.code_details", "response.flags", "response.headers['x-cache']"],
  ...["upstream.request_attempt_count", "response.code >= 500", "response.code / 100"],
  "response.code < 400 ? 'good' : 'bad'",
];
const DURATIONS =
  "%REQUEST_DURATION% %RESPONSE_DURATION% %RESPONSE_TX_DURATION% %DURATION% %COMMON_DURATION(US_TX_BEG:DS_RX_END)% %COMMON_DURATION(DS_RX_END:US_RX_BEG)% %COMMON_DURATION(US_RX_BEG:DS_TX_END:us)% %COMMON_DURATION(DS_TX_END:DS_RX_BEG)% %UPSTREAM_CONNECTION_POOL_READY_DURATION%";

const typed = (type: string, fields: object = {}) => ({
  name: type,
  typed_config: { "@type": `type.googleapis.com/envoy.extensions.${type}`, ...fields },
});
const logTo = (name: string, format: string) =>
  typed("access_loggers.file.v3.FileAccessLog", {
    path: `${files}/${name}`,
    log_format: { text_format_source: { inline_string: `${format}\n` } },
  });

function envoyConfig(filters: readonly string[]): string {
  const route = { match: { prefix: "/" }, route: { cluster: "app" } };
  const manager = typed("filters.network.http_connection_manager.v3.HttpConnectionManager", {
    stat_prefix: "in",
    route_config: { virtual_hosts: [{ name: "all", domains: ["*"], routes: [route] }] },
    http_filters: [typed("filters.http.router.v3.Router")],
    access_log: [
      ...filters.map((expression, i) => ({
        ...logTo(`filter-${i}`, "%RESPONSE_CODE% %REQ(:PATH)%"),
        filter: {
          extension_filter: typed("access_loggers.filters.cel.v3.ExpressionFilter", { expression }),
        },
      })),
      logTo("tags", TAGS.map((tag) => `%CEL(${tag})%`).join("|")),
      logTo("durations", DURATIONS),
      logTo("sizes", "%BYTES_RECEIVED% %BYTES_SENT%"),
    ],
  });
  const at = (name: string) => ({ pipe: { path: `${files}/${name}.sock` } });
  const endpoints = [{ lb_endpoints: [{ endpoint: { address: at("app") } }] }];
  return JSON.stringify({
    static_resources: {
      listeners: [{ address: at("envoy"), filter_chains: [{ filters: [manager] }] }],
      clusters: [{ name: "app", load_assignment: { cluster_name: "app", endpoints } }],
    },
  });
}

function envoyCommand(filters: readonly string[], ...more: string[]): string[] {
  const program = Bun.spawnSync(["bash", "test/peers/envoy"]).stdout.toString().trim();
  const options = ["--disable-hot-restart", "--concurrency", "1", "-l", "error"];
  writeFileSync(`${files}/envoy.json`, envoyConfig(filters));
  return [program, "-c", `${files}/envoy.json`, ...options, ...more];
}

const requestOf = (text: string): string =>
  `${text.replace(/$/m, " HTTP/1.1\r\nhost: server")}\r\n\r\n`;
const responseOf = (text: string): string => `HTTP/1.1 ${text}\r\ncontent-length: 0\r\n\r\n`;

/** The socket's file exists before Envoy listens on it. */
const isListening = (): Promise<boolean> =>
  new Promise((resolve) => {
    const socket = connect(`${files}/envoy.sock`, () => {
      socket.destroy();
      resolve(true);
    }).on("error", () => resolve(false));
  });

let envoy: Bun.Subprocess | undefined;
let app: Server | undefined;
/** Receives the app's side of the connection with each piece of a request. */
let onRequest: (write: (text: string) => void) => void;

beforeAll(async () => {
  app = createServer((socket) =>
    socket.on("data", () => onRequest((text) => socket.write(text))).on("error", () => {}),
  ).listen(`${files}/app.sock`);
  envoy = Bun.spawn(envoyCommand(FILTERS, "--file-flush-interval-msec", "20"));
  await eventually("Envoy listens", isListening);
  for (const [request, response] of CALLS) {
    onRequest = (write) => write(responseOf(response));
    const client = connect(`${files}/envoy.sock`);
    await new Promise((resolve) => client.once("data", resolve).write(requestOf(request)));
    client.destroy();
  }
  await eventually("all calls are logged", () => linesOf("durations").length === CALLS.length);
}, 300_000);
afterAll(() => {
  envoy?.kill("SIGKILL");
  app?.close();
  rmSync(files, { recursive: true });
});

/** Sends the calls through two agents, and returns the result of `read` for each at the second. */
function throughAgents<T>(read: (call: LoggedCall) => T): T[] {
  const mesh = new DocumentMesh("");
  let response = "";
  serve(mesh, 8080, (end, nth) => respondEach(response)(end, nth), "10.0.0.2");
  const results: T[] = [];
  const { accessLog } = mesh.server.plane.deps;
  accessLog.readsResponses = true;
  accessLog.listener = { isActive: true, ended: (call) => results.push(read(call)) };
  for (const call of CALLS) {
    response = responseOf(`${call[1]}\r\nconnection: close`);
    mesh.dial("server.default.mesh", 80).send(bytesOfLatin1(requestOf(call[0])));
    mesh.clock.pass(100);
  }
  return results;
}

test("each filter selects the calls that Envoy logs", async () => {
  const ours = FILTERS.map((expression) => {
    const evaluator = new Evaluator();
    const filter = evaluator.filter(expression);
    if (!filter.ok) return [expression, filter.error];
    const lines = throughAgents((call) => {
      evaluator.beginCall();
      return filter.value(call) ? [`${call.status} ${call.record["path"]}`] : [];
    });
    return [expression, ...lines.flat()];
  });
  const theirs = () => FILTERS.map((expression, i) => [expression, ...linesOf(`filter-${i}`)]);
  await eventually(
    "Envoy has written as many lines",
    () => theirs().flat().length >= ours.flat().length,
  ).catch(() => {});
  expect(ours).toEqual(theirs());
});

test("each tag has the value that Envoy prints", async () => {
  const evaluator = new Evaluator();
  const tags = TAGS.map((tag) => evaluator.compile(tag, "tag"));
  const ours = throughAgents((call) => {
    evaluator.beginCall();
    return tags.map((tag) => (tag.ok ? (tag.value(call) ?? "-") : tag.error)).join("|");
  });
  await eventually("Envoy has written its lines", () => linesOf("tags").length >= CALLS.length);
  expect(ours).toEqual(linesOf("tags").slice(0, CALLS.length));
});

test("Envoy's filters have no macros that loop either", () => {
  const expression = "[404, 503].exists(code, code == response.code)";
  const { success, stderr } = Bun.spawnSync(envoyCommand([expression], "--mode", "validate"));
  expect([success, stderr.toString()]).toEqual([false, expect.stringContaining("omprehension")]);
  expect(new Evaluator().filter(expression).ok).toBe(false);
});

test("Envoy measures the durations between the events that access-outputs.test.ts expects", async () => {
  const client = connect(`${files}/envoy.sock`);
  let respond = (_: string): void => {};
  await new Promise<void>((resolve) => {
    onRequest = (write) => {
      respond = write;
      resolve();
    };
    client.write(`${requestOf("POST /\r\ncontent-length: 2")}a`);
  });
  const received = () => new Promise((resolve) => client.once("data", resolve));
  await Bun.sleep(100);
  await new Promise((resolve) => {
    onRequest = resolve;
    client.write("b");
  });
  await Bun.sleep(200);
  respond("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n");
  await received();
  await Bun.sleep(300);
  respond("x");
  await eventually("the call is logged", () => linesOf("durations").length > CALLS.length);
  client.destroy();
  const logged = (linesOf("durations").at(-1) ?? "").split(" ").map(Number);
  const [requestMs = 0, responseMs = 0, transferMs = 0, durationMs = 0] = logged;
  // Only lower bounds, because the machine may be busy.
  expect([requestMs >= 95, responseMs - requestMs >= 195, transferMs >= 295]).toEqual([
    true,
    true,
    true,
  ]);
  expect(responseMs + transferMs).toBeLessThanOrEqual(durationMs);
  const [uploadMs = 0, waitMs = 0, transferUs = 0, backwards, poolMs = 0] = logged.slice(4);
  expect([
    uploadMs >= 95,
    waitMs >= 195,
    transferUs >= 295_000,
    poolMs <= requestMs - 95,
  ]).not.toContain(false);
  expect(backwards).toBeNaN();
});

test("Envoy counts the body bytes that access-outputs.test.ts expects", async () => {
  const chunked = "transfer-encoding: chunked";
  onRequest = (write) => write(`HTTP/1.1 200 OK\r\n${chunked}\r\n\r\n5\r\nabcde\r\n0\r\n\r\n`);
  const client = connect(`${files}/envoy.sock`);
  client.write(`${requestOf(`POST /\r\n${chunked}`)}2\r\nab\r\n0\r\n\r\n`);
  await eventually("Envoy logs the sizes", () => linesOf("sizes").includes("2 5"));
  client.destroy();
  expect(linesOf("sizes")[0]).toBe("0 0");
});
