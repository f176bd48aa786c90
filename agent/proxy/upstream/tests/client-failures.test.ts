// Tests which failures of gRPC calls and which timeouts eject an endpoint. An ejection applies to
// all clients of the agent, so one client must not be able to eject a healthy endpoint.

import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app as listen, responding } from "#test/support/http/http-conversation.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { ADDRESSES, documents } from "#test/support/mesh/external-service.ts";

const POLICY =
  "{ loadBalancer: { simple: ROUND_ROBIN }, outlierDetection: { consecutive5xxErrors: 2, maxEjectionPercent: 100, baseEjectionTime: 1h } }";
const APP_MS = 40;

/** Returns the gRPC status for a request at one of two endpoints. Undefined: the app hangs. */
type App = (request: string, endpoint: number) => number | undefined;

/** The service is in namespace `shop`, and the client in `default`. */
class TwoEndpoints {
  readonly #mesh: DocumentMesh;

  constructor(app: App, route = "retries: { attempts: 0 }", routeNamespace = "shop") {
    const service = documents(POLICY, ADDRESSES.slice(0, 2)).replaceAll(
      "name: out }",
      "name: out, namespace: shop }",
    );
    this.#mesh = new DocumentMesh(
      `${service}---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: out, namespace: ${routeNamespace} }
spec: { hosts: [out.example], http: [{ ${route}, route: [{ destination: { host: out.example } }] }] }
`,
      { network: { latencyMs: 0 } },
    );
    for (const endpoint of [0, 1])
      this.#mesh.fabric.host(ADDRESSES[endpoint] ?? "").listen(80, (stream) => {
        const end = new TextEnd().attach(stream);
        end.onText = () => {
          const request = end.take();
          const status = app(request, endpoint);
          const [http, ms] = request.includes("x-malformed") ? [400, 0] : [200, APP_MS];
          const response = `HTTP/1.1 ${http} OK\r\ngrpc-status: ${status}\r\ncontent-length: 0\r\n\r\n`;
          if (status !== undefined) this.#mesh.clock.after(ms, () => end.send(response));
        };
      });
  }

  /** Sends 20 requests. Each client gives up after `waitMs`. Returns the number that failed. */
  failures(path: string, fields: string, waitMs = 1_000): number {
    let failed = 0;
    for (let i = 0; i < 20; i++) {
      const client = this.#mesh.dial("out.example", 80);
      client.send(`POST ${path} HTTP/1.1\r\nhost: out.example\r\n${fields}\r\n`);
      this.#mesh.clock.pass(waitMs);
      if (!client.text.includes("grpc-status: 0")) failed++;
      client.stream?.reset();
      this.#mesh.clock.pass(10);
    }
    expect(this.#mesh.bugs).toEqual([]);
    return failed;
  }

  /** Sends a request whose body, the byte `!`, follows after `afterMs`. */
  call(fields: string, afterMs = 0): void {
    const client = this.#mesh.dial("out.example", 80);
    client.send(
      `POST /a.A/Get HTTP/1.1\r\nhost: out.example\r\ncontent-length: 1\r\n${fields}\r\n`,
    );
    if (afterMs > 0) this.#mesh.clock.pass(afterMs);
    client.send("!");
    this.#mesh.clock.pass(600);
    client.stream?.reset();
    this.#mesh.clock.pass(10);
  }

  get ejections(): number {
    return this.#mesh.client.count("ironmesh_endpoint_ejections_total");
  }
}

const GRPC = "content-type: application/grpc\r\n";
const within = (ms: number): string => `${GRPC}grpc-timeout: ${ms}m\r\n`;
const healthy: App = (request) => (request.includes("/Unknown") ? 12 : 0);
const hangsAtOne: App = (_, endpoint) => (endpoint === 0 ? undefined : 0);

test.each([
  [2, 1],
  [4, 1],
  [8, 0],
  [12, 1],
  [13, 1],
  [14, 1],
])("gRPC status %d at one of two endpoints causes %d ejections", (status, ejections) => {
  const service = new TwoEndpoints((_, endpoint) => (endpoint === 0 ? status : 0));
  const failed = service.failures("/a.A/Get", GRPC);
  expect(service.ejections).toBe(ejections);
  // The first failure may precede the first success elsewhere, and then does not count.
  expect(ejections === 1 ? [2, 3] : [10]).toContain(failed);
});

test.each([
  ["the agent ends the call", 1_000],
  ["the client cancels the call", 490],
])("an endpoint that hangs is ejected if %s at the deadline", (_, waitMs) => {
  const service = new TwoEndpoints(hangsAtOne);
  expect(service.failures("/a.A/Get", within(500), waitMs)).toBeLessThanOrEqual(3);
  expect(service.ejections).toBe(1);
});

test("a call that its client cancels early ejects no endpoint", () => {
  const service = new TwoEndpoints(hangsAtOne);
  expect(service.failures("/a.A/Get", within(5_000), 500)).toBe(10);
  expect(service.ejections).toBe(0);
});

test("short deadlines and unknown methods eject no healthy endpoint", () => {
  const service = new TwoEndpoints(healthy);
  expect(service.failures("/a.A/Get", GRPC, 100)).toBe(0);
  expect(service.failures("/a.A/Get", within(1), 100)).toBe(20);
  expect(service.failures("/a.A/Get", within(APP_MS - 20), 100)).toBe(20);
  expect(service.failures("/a.A/Unknown", GRPC, 100)).toBe(20);
  expect(service.ejections).toBe(0);
});

test("an app that reports a short deadline as exceeded is not ejected", () => {
  const service = new TwoEndpoints((request) => (request.includes("grpc-timeout") ? 4 : 0));
  expect(service.failures("/a.A/Get", GRPC, 100)).toBe(0);
  expect(service.failures("/a.A/Get", within(APP_MS + 20), 100)).toBe(20);
  expect(service.ejections).toBe(0);
});

test.each([
  ["shop", 2],
  ["default", 0],
])("a short timeout of a route in namespace %s causes %d ejections", (namespace, ejections) => {
  const service = new TwoEndpoints(healthy, "timeout: 1ms", namespace);
  expect(service.failures("/", "")).toBe(20);
  expect(service.ejections).toBe(ejections);
});

test("the timeout of a client's own route ejects an endpoint that hangs", () => {
  const service = new TwoEndpoints(hangsAtOne, "timeout: 500ms", "default");
  expect(service.failures("/", "")).toBeLessThanOrEqual(3);
  expect(service.ejections).toBe(1);
});

test("a client that withholds its request body ejects no endpoint", () => {
  const service = new TwoEndpoints(() => undefined, "timeout: 500ms");
  expect(service.failures("/", "content-length: 1\r\n")).toBe(20);
  expect(service.ejections).toBe(0);
});

test.each([
  ["the route's timeout", "timeout: 500ms", ""],
  ["the timeout of a try", "retries: { attempts: 1, perTryTimeout: 500ms, retryOn: '409' }", ""],
  ["its deadline", "retries: { attempts: 0 }", within(500)],
])("a client that ends its body just before %s ejects no endpoint", (_, route, fields) => {
  const service = new TwoEndpoints((request) => (request.endsWith("!") ? 0 : undefined), route);
  for (let i = 0; i < 6; i++) {
    service.call(fields);
    service.call(fields, 480);
  }
  expect(service.ejections).toBe(0);
});

test.each([
  ["a short deadline", 3, within(APP_MS - 10), 0],
  ["an unknown method", 8, GRPC, 12],
  // grpc-go responds with 400 and INTERNAL to a malformed grpc-timeout.
  ["INTERNAL with status 400", 13, `${GRPC}x-malformed: 1\r\n`, 13],
])("rejected calls, in turn with %s, eject no endpoint", (_, rejection, fields, status) => {
  const service = new TwoEndpoints((request) => {
    if (!request.endsWith("!")) return undefined;
    return request.includes("x-rejected") ? rejection : status;
  });
  for (let i = 0; i < 6; i++) {
    service.call(`${GRPC}x-malformed: 1\r\nx-rejected: 1\r\n`);
    service.call(fields);
  }
  expect(service.ejections).toBe(0);
});

test("gRPC calls above the destination's rate limit eject nothing, and count as limited", () => {
  const mesh = new DocumentMesh(
    `{apiVersion: ironmesh.dev/v1, kind: RateLimit, metadata: {name: a}, spec: {limits: [{name: a, requests: 1, per: 1h}]}}
---
{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: a}, spec: {host: server, trafficPolicy: ${POLICY}}}`,
    { sharesConnections: true },
  );
  listen(
    mesh,
    responding(() => "HTTP/1.1 200 OK\r\ngrpc-status: 0\r\ncontent-length: 0\r\n\r\n"),
  );
  for (let i = 0; i < 6; i++) {
    mesh.dial("server", 80).send(`POST /a.A/Get HTTP/1.1\r\nhost: server\r\n${GRPC}\r\n`);
    mesh.clock.pass(500);
  }
  expect(mesh.client.count("ironmesh_endpoint_ejections_total")).toBe(0);
  expect(mesh.client.count("istio_requests_total", { response_flags: "RL" })).toBe(5);
});
