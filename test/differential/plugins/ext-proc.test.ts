// Runs one grpc-js processor behind our gateway and behind the real Envoy, with the same filter
// configuration. The processor, the app and the client must see the same messages.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { once } from "node:events";
import {
  connect,
  createServer,
  type IncomingHttpHeaders,
  type ServerHttp2Stream,
} from "node:http2";
import type { AddressInfo, Server as Listener, Socket } from "node:net";
import { promisify } from "node:util";
import { Server, ServerCredentials, type ServerDuplexStream } from "@grpc/grpc-js";
import { PROCESS_PATH } from "#agent/protocol/ext-proc/processing-request.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { dial } from "#test/differential/client.ts";
import { Envoy } from "#test/differential/envoy.ts";
import { any, connectionManager, staticCluster } from "#test/differential/envoy-config.ts";
import { appAt, RealGateway } from "#test/support/gateway/real-gateway.ts";
import {
  decodeRequest,
  encodeResponse,
  envoyFilter,
  filterPatch,
  type ProcessingRequest,
  perRoute,
  processorFilter,
  routePatch,
} from "#test/support/plugins/ext-proc-messages.ts";
import { CASES, type Case, type Step } from "./ext-proc-cases.ts";

const CLUSTER = "outbound|80||processor.test";
/** Omits the headers that each proxy writes for itself. */
const COMPARED = /^(?::(?:path|method|status|authority)|(?:x-envoy-)?t-.*|grpc-status)$/;
const stack = new DisposableStack();
const ports = { gateway: 0, app: 0, processor: 0 };
let gateway: RealGateway;
let envoy: Envoy;
let current: { script: Case["script"]; processor: Record<string, unknown>; app?: unknown };

const compared = (headers: IncomingHttpHeaders) =>
  Object.fromEntries(Object.entries(headers).filter(([name]) => COMPARED.test(name)));
const brief = (text: string): string =>
  text.length < 100 ? text : `${text.length} ${Bun.hash(text)}`;
const filterOf = ({ config }: Case) =>
  processorFilter(CLUSTER, { message_timeout: "20s", ...config });

/** Records each body as a whole, because its chunks depend on timing. */
function serveProcessor(call: ServerDuplexStream<ProcessingRequest, object>): void {
  const { script, processor } = current;
  const parts: Record<string, ProcessingRequest[]> = {};
  processor["metadata"] = call.metadata.get("t-a");
  call.on("end", () => call.end());
  call.on("data", (request: ProcessingRequest) => {
    const { part, headers, end } = request;
    parts[part] = [...(parts[part] ?? []), request];
    processor[part] = {
      ...parts[part][0]?.rest,
      headers: compared(Object.fromEntries(headers.map(({ key, raw }) => [key, raw]))),
      text: brief(parts[part].map(({ text }) => text).join("")),
      end,
    };
    const steps = script?.[part] ?? [{ [part]: {} }];
    void run(typeof steps === "function" ? steps(request) : steps, call);
  });
}

async function run(
  steps: readonly Step[],
  call: ServerDuplexStream<unknown, object>,
): Promise<void> {
  for (const step of steps)
    if (typeof step === "number") await Bun.sleep(step);
    else if (step === "ok") call.end();
    else if (step === "error") call.emit("error", { code: 13 });
    else call.write(step);
}

function startProcessor(): Promise<number> {
  const server = stack.adopt(new Server(), (started) => started.forceShutdown());
  server.register(PROCESS_PATH, serveProcessor, encodeResponse, decodeRequest, "bidi");
  return promisify(server.bindAsync.bind(server))(
    "127.0.0.1:0",
    ServerCredentials.createInsecure(),
  );
}

const createApp = () =>
  createServer().on("stream", (stream: ServerHttp2Stream, headers) => {
    const record = current;
    let body = "";
    let trailers: object | undefined;
    stream.on("error", () => stream.destroy());
    stream.on("data", (bytes) => {
      body += bytes;
    });
    stream.on("trailers", (received) => {
      trailers = compared(received);
    });
    stream.on("wantTrailers", () => stream.sendTrailers({ "t-a": "1", "t-b": "1" }));
    stream.on("end", () => {
      if (stream.closed || stream.destroyed) return;
      record.app = { headers: compared(headers), body: brief(body), trailers };
      stream.respond({ "t-a": "1" }, { waitForTrailers: trailers !== undefined });
      if (headers[":method"] !== "HEAD") stream.end(`all of ${body}`);
    });
  });

async function listen(server: Listener): Promise<number> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  stack.defer(() => void server.close());
  return (server.address() as AddressInfo).port;
}

function envoyListener([name, given]: [string, Case]) {
  const route = { cluster: "app", timeout: "0s" };
  const routes = [
    { match: { prefix: "/direct" }, direct_response: { status: 410 } },
    {
      match: { prefix: "/other" },
      route: { ...route, prefix_rewrite: "/routed" },
      ...(given.route && perRoute(given.route)),
    },
    { name: "main", match: { prefix: "/" }, route },
  ];
  const manager = connectionManager([{ name: "all", domains: ["*"], routes }], [filterOf(given)]);
  return { name, filter_chains: [{ filters: [manager] }] };
}

const resourcesOf = (
  given: Case,
): string => `${(appAt("app", ports.app) + appAt("processor", ports.processor)).replaceAll("HTTP", "GRPC")}
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: edge, namespace: istio-system }
spec:
  selector: { istio: ingressgateway }
  servers: [{ port: { number: ${ports.gateway}, name: http, protocol: HTTP }, hosts: ["*"] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: edge, namespace: istio-system }
spec:
  hosts: ["*"]
  gateways: [edge]
  http:
    - { match: [{ uri: { prefix: /direct } }], directResponse: { status: 410 } }
    - { name: other, match: [{ uri: { prefix: /other } }], rewrite: { uri: /routed }, route: [{ destination: { host: app.test } }] }
    - { name: main, route: [{ destination: { host: app.test } }] }
---
${envoyFilter(filterPatch(filterOf(given)), ...(given.route ? [routePatch({ route: { name: "other" } }, given.route)] : []))}`;

beforeAll(async () => {
  gateway = stack.adopt(await RealGateway.start(), (started) => started.stop());
  installPlugins(gateway.plane, { load: () => expect.unreachable() });
  ports.app = await listen(createApp());
  ports.processor = await startProcessor();
  const options = "upstreams.http.v3.HttpProtocolOptions";
  const http2 = {
    typed_extension_protocol_options: {
      [`envoy.extensions.${options}`]: any(options, {
        explicit_http_config: { http2_protocol_options: {} },
      }),
    },
  };
  const clusters = [
    staticCluster("app", [ports.app], http2),
    staticCluster(CLUSTER, [ports.processor], http2),
  ];
  envoy = stack.use(await Envoy.start(Object.entries(CASES).map(envoyListener), clusters));
  const placeholder = createServer();
  ports.gateway = await listen(placeholder);
  await new Promise((closed) => placeholder.close(closed));
}, 120_000);
afterAll(() => stack.dispose());

async function observe(socket: Socket, { script, path = "/a" }: Case, kind: string) {
  current = { script, processor: {} };
  const hasBody = kind !== "GET" && kind !== "HEAD";
  const sent = "hello".repeat(kind === "large" ? 160_000 : 1);
  const session = connect("http://a.test", { createConnection: () => socket });
  const stream = session.request(
    {
      ":method": hasBody ? "POST" : kind,
      ":path": path,
      "t-a": "1",
      "t-b": "1",
      ...(kind === "POST" && { "content-length": sent.length }),
      ...(kind === "gRPC" && { "content-type": "application/grpc" }),
    },
    { endStream: !hasBody, waitForTrailers: kind === "trailers" },
  );
  const heads: IncomingHttpHeaders[] = [];
  let body = "";
  stream.on("wantTrailers", () => stream.sendTrailers({ "t-a": "1", "t-b": "1" }));
  for (const event of ["response", "trailers"])
    stream.on(event, (head) => heads.push(compared(head)));
  stream.on("data", (bytes) => {
    body += bytes;
  });
  if (hasBody) stream.end(sent);
  await once(stream, "end");
  session.destroy();
  // Each proxy has its own text for an error.
  const isError = Number(heads[0]?.[":status"]) >= 500;
  return {
    kind,
    processor: current.processor,
    app: current.app,
    heads,
    body: isError ? "" : brief(body),
  };
}

test.each(Object.entries(CASES))("ext_proc behaves as in Envoy: %s", async (name, given) => {
  gateway.use(resourcesOf(given));
  for (const kind of given.requests ?? ["GET", "POST", "trailers"]) {
    const ofEnvoy = await observe(
      await envoy.connect(name, "127.0.0.1", "127.0.0.1", 80),
      given,
      kind,
    );
    expect(await observe(await dial(ports.gateway), given, kind)).toEqual(ofEnvoy);
  }
  expect(gateway.bugs).toEqual([]);
});
