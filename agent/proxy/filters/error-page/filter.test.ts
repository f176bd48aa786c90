// Tests ErrorPages through a gateway's agent and a backend's agent.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { gateway, HTTP, path, policy, rules, to } from "#test/support/gateway/gateway-api-yaml.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import { OK } from "#test/support/http/one-hop.ts";
import { preferredOffer } from "./accept.ts";

const PAGE = policy("ErrorPage", "pages: [{ body: sorry }]");
const SET =
  "{ type: ResponseHeaderModifier, responseHeaderModifier: { set: [{ name: x-route, value: new }] } }";
const SITE =
  gateway(HTTP) +
  rules(
    `matches: [{ ${path("/a")} }], ${to("web")}, filters: [${SET}], timeouts: { request: 100ms }`,
  );
const GET = "GET /a; host: a";
const APPS_503 = "HTTP/1.1 503 No\r\ncontent-length: 3\r\n\r\napp";

/** The app sends `responses` in turn, where `reset` is a reset. Without any, it does not listen. */
function worldWith(yaml: string, ...responses: string[]): GatewayMesh {
  const world = new GatewayMesh("", []);
  world.use(new GatewayMesh(yaml).resources);
  if (responses.length > 0)
    world.mesh.server.network.listen(8_080, (stream) => {
      const app = new TextEnd().attach(stream);
      app.onText = () => {
        const response = responses.shift() ?? OK;
        if (response === "reset") stream.reset();
        else app.send(response);
      };
    });
  return world;
}

const summary = (response: string): string =>
  `${response.slice(9, 12)} ${response.split("\r\n\r\n")[1]}`;

test.each<[string, number, string[]]>([
  ["is down", 503, []],
  ["resets", 503, ["reset"]],
  ["sends no HTTP", 502, ["nonsense\r\n\r\n"]],
  ["is silent", 504, [""]],
])(
  "an app that %s gets the page for %d, and the same logs as without it",
  (_, status, responses) => {
    const [withPage, without] = [PAGE, ""].map((page) => {
      const world = worldWith(SITE + page, ...responses);
      const response = world.rawResponse(GET);
      const records = [...world.mesh.client.records(), ...world.mesh.server.records()];
      const fields = ["response_code", "response_flags", "response_code_details", "upstream_host"];
      return { response, logs: records.map((record) => fields.map((field) => record[field])) };
    });
    expect(summary(withPage?.response ?? "")).toBe(`${status} sorry`);
    expect(withPage?.response).toContain(
      "x-route: new\r\ncontent-type: text/html; charset=utf-8\r\nvary: accept\r\n",
    );
    expect(withPage?.logs).toHaveLength(2);
    expect(withPage?.logs).toEqual(without?.logs);
  },
);

test("an app's own 503 keeps its body, also on a stream that has carried an agent's error", () => {
  const world = worldWith(SITE + PAGE, "nonsense\r\n\r\n", APPS_503);
  expect([GET, GET].map((request) => summary(world.rawResponse(request)))).toEqual([
    "502 sorry",
    "503 app",
  ]);
});

test.each(["3\r\napp\r\n0\r\n\r\n", "9\r\napp"])(
  "interceptErrors replaces the body %j and only its headers",
  (body) => {
    const kept = "retry-after: 5\r\nset-cookie: a\r\nset-cookie: b\r\n";
    const dropped =
      "ETag: 1\r\ncontent-encoding: gzip\r\ncontent-security-policy: a\r\nx-route: old\r\n";
    const page = policy(
      "ErrorPage",
      "pages: [{ body: é, contentType: a/b, interceptErrors: true }]",
    );
    const world = worldWith(
      SITE + page,
      `HTTP/1.1 503 No\r\n${kept}${dropped}transfer-encoding: chunked\r\n\r\n${body}`,
    );
    const client = world.dial(80);
    client?.send("GET /a HTTP/1.1\r\nhost: a\r\n\r\n".repeat(2));
    world.mesh.clock.pass(50);
    expect(client?.text).toStartWith(
      `HTTP/1.1 503 Service Unavailable\r\n${kept}x-route: new\r\ncontent-type: a/b\r\nvary: accept\r\ncontent-length: 2\r\n\r\n\xc3\xa9HTTP/1.1 200`,
    );
  },
);

test("HEAD gets the page's length, and gRPC and a client that accepts no page get none", () => {
  const world = worldWith(SITE + PAGE);
  expect(world.rawResponse("HEAD /a; host: a")).toEndWith("content-length: 5\r\n\r\n");
  for (const field of [
    "content-type: application/grpc",
    "content-type: application/grpc-web",
    "accept: a/b",
  ])
    expect(world.rawResponse(`${GET}; ${field}`)).toBe(
      worldWith(SITE).rawResponse(`${GET}; ${field}`),
    );
});

test("other statuses get a page only if it lists them, and a denial of either agent keeps its id", () => {
  expect(summary(worldWith(SITE + PAGE).rawResponse("GET /b; host: a"))).toStartWith(
    "404 no route",
  );
  const page = policy("ErrorPage", "pages: [{ body: other, statuses: [404, 413] }]");
  for (const metadata of [undefined, "name: backend"]) {
    const world = worldWith(SITE + page + policy("BodyLimit", "maxSize: 0", metadata));
    expect(summary(world.rawResponse("GET /b; host: a"))).toBe("404 other");
    expect(world.rawResponse(`${GET}; content-length: 1`)).toMatch(
      / 413 .*x-ironmesh-decision: .*\nother$/s,
    );
  }
});

test("a host's page precedes a general one, and a backend's page precedes the gateway's", () => {
  const pages = policy(
    "ErrorPage",
    "pages: [{ body: all }, { body: b, to: [{ operation: { hosts: [b] } }] }]",
  );
  const world = worldWith(SITE + pages);
  expect(["a", "b:80"].map((host) => summary(world.rawResponse(`GET /a; host: ${host}`)))).toEqual([
    "503 all",
    "503 b",
  ]);
  const own = policy("ErrorPage", "pages: [{ body: own }]", "name: web");
  const meshWide = policy(
    "ErrorPage",
    "pages: [{ body: mesh }]",
    "name: a, namespace: istio-system",
  );
  expect(summary(worldWith(SITE + meshWide + own).rawResponse(GET))).toBe("503 own");
});

const istioSite = (route: string): string => `
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers: [{ port: { number: 80, name: http, protocol: HTTP }, hosts: ['*'] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec: { hosts: ['*'], gateways: [public], http: [{ ${route} }] }
---`;
const TO_WEB = "route: [{ destination: { host: web } }]";
const ALWAYS = "percentage: { value: 100 }";

test.each([
  ["directResponse: { status: 503 }", "503 sorry"],
  [
    "directResponse: { status: 503, body: { string: own } }, headers: { response: { set: { Content-Type: a/b } } }",
    "503 own",
  ],
  [
    `${TO_WEB}, fault: { delay: { fixedDelay: 10ms, ${ALWAYS} }, abort: { httpStatus: 503, ${ALWAYS} } }`,
    "503 sorry",
  ],
  [`${TO_WEB}, retries: { attempts: 1, retryOn: 5xx }`, "200 ok"],
])("with an ErrorPage, the route %s responds with %s", (route, expected) => {
  expect(summary(worldWith(istioSite(route) + PAGE, "reset").rawResponse(GET))).toBe(expected);
});

test("a response that a page replaces counts for outlier detection", () => {
  const ejection = `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: web }
spec: { host: web, trafficPolicy: { outlierDetection: { consecutive5xxErrors: 1, maxEjectionPercent: 100 } } }
`;
  const world = worldWith(SITE + PAGE + ejection, "reset");
  for (let i = 0; i < 2; i++) expect(summary(world.rawResponse(GET))).toBe("503 sorry");
  expect(world.mesh.client.records()[1]).toMatchObject({ response_flags: "UH" });
});

test.each([
  ["*/*", "text/html"],
  ["text/html,application/xml;q=0.9,*/*;q=0.8", "text/html"],
  ["application/json, text/plain, */*", "application/json"],
  ["text/html;q=0, */*", "application/json"],
  ["text/html; q=0.5, Application/*", "application/json"],
  ["text/html;q=2, */*;q=0", "none"],
])("Accept: %s chooses %s", (accept, expected) => {
  const offers = [{ mediaType: "text/html" }, { mediaType: "application/json" }];
  expect(preferredOffer(offers, accept)?.mediaType ?? "none").toBe(expected);
});
