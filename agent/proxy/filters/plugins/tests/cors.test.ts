// Plug-ins on both sides of Istio's CORS filter, at a gateway and on outbound requests.
import { describe, expect, test } from "bun:test";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { GatewayMesh, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";

const resource = (apiVersion: string, kind: string, spec: string, namespace = "default"): string =>
  `---\n{ apiVersion: ${apiVersion}, kind: ${kind}, metadata: { name: client, namespace: ${namespace} }, spec: ${spec} }\n`;
const TO_APP = "route: [{ destination: { host: web } }]";
const WITH_CORS = `${TO_APP}, corsPolicy: { allowOrigins: [{ exact: "http://page" }] }`;
const MESH = [
  resource(
    "ironmesh.dev/v1",
    "Workload",
    "{ hosts: [edge], serviceAccount: client, process: { user: client } }",
  ),
  resource(
    "networking.istio.io/v1",
    "Gateway",
    "{ selector: { istio: ingressgateway }, servers: [{ port: { number: 80, name: http, protocol: HTTP }, hosts: ['*'] }] }",
  ),
  resource(
    "networking.istio.io/v1",
    "VirtualService",
    `{ hosts: [web.default.mesh], gateways: [client, mesh], http: [
    { match: [{ uri: { exact: /office }, headers: { x-forwarded-for: { exact: 198.51.100.7 } } }], ${WITH_CORS} },
    { match: [{ uri: { exact: /plain } }, { uri: { exact: /office } }], ${TO_APP} },
    { match: [{ uri: { exact: /fault } }], ${WITH_CORS}, fault: {
      delay: { fixedDelay: 10ms, percentage: { value: 100 } }, abort: { httpStatus: 418, percentage: { value: 100 } } } },
    { ${WITH_CORS} }] }`,
  ),
].join("");

const REJECT = 'h:respond({ [":status"] = "400" }, "")';
const CALL =
  'h:httpCall("outbound|80||other.default.mesh", { [":method"] = "GET", [":path"] = "/", host = "other" }, "", 99)';
const inlineCode = (code: string) => `inlineCode: 'function envoy_on_request(h) ${code} end'`;
const extension = (code: string) =>
  resource(
    "extensions.istio.io/v1alpha1",
    "TrafficExtension",
    `{ match: [{ mode: CLIENT }], lua: { ${inlineCode(code)} } }`,
    "istio-system",
  );
const request = (line: string, origin = "page", rest = "\r\n") =>
  `${line} HTTP/1.1\r\nhost: web.default.mesh\r\norigin: http://${origin}\r\naccess-control-request-method: GET\r\n${rest}`;

describe.each(["GATEWAY", "SIDECAR_OUTBOUND"])("in the context %s", (context) => {
  const inserted = (side: string, name: string, code = REJECT) =>
    resource(
      "networking.istio.io/v1alpha3",
      "EnvoyFilter",
      `{ configPatches: [{ applyTo: HTTP_FILTER,
      match: { context: ${context}, listener: { filterChain: { filter: { name: envoy.filters.network.http_connection_manager, subFilter: { name: ${name} } } } } },
      patch: { operation: INSERT_${side}, value: { name: check, typed_config: {
        "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua, ${inlineCode(code)} } } } }] }`,
      "istio-system",
    );

  /** Each result has the status, `cors` if the origin is allowed, and `app` if the app got the request. */
  async function resultsOf(yaml: string, ...requests: string[]): Promise<string[]> {
    const gateway = new GatewayMesh(MESH, ["web", "other"]);
    const { client, server, clock, bugs } = gateway.mesh;
    for (const { plane } of [client, server]) installPlugins(plane, await sandboxRuntime(clock));
    gateway.use([...gateway.resources, ...readAll(yaml)]);
    return requests.map((text) => {
      const end =
        context === "GATEWAY" ? gateway.dial(80) : gateway.dialWithin("client", "web", 80);
      for (const part of text.split(/(?<=\r\n\r\n)/)) {
        end?.send(part);
        clock.pass(200);
      }
      expect(bugs).toEqual([]);
      return [
        end?.text.slice(9, 12),
        end?.text.includes("access-control-allow-origin: http://page") && "cors",
        gateway.reached.splice(0).some(({ app }) => app === "web") && "app",
      ]
        .filter(Boolean)
        .join(" ");
    });
  }

  test.each([
    ["AFTER", "envoy.filters.http.cors"],
    ["BEFORE", "istio.stats"],
    ["BEFORE", "envoy.router"],
  ])(
    "a plug-in %s %s gets all requests but the preflights to which the route responds",
    async (side, name) => {
      const requests = ["OPTIONS /", "OPTIONS /fault", "OPTIONS /plain", "GET /"].map((line) =>
        request(line),
      );
      expect(
        await resultsOf(inserted(side, name), ...requests, request("OPTIONS /", "other")),
      ).toEqual(["200 cors", "418", "400", "400 cors", "400"]);
    },
  );

  test("a preflight's route sees the address that a gateway adds to x-forwarded-for", async () => {
    expect(await resultsOf(inserted("BEFORE", "envoy.router"), request("OPTIONS /office"))).toEqual(
      [context === "GATEWAY" ? "200 cors" : "400"],
    );
  });

  test("a plug-in before the CORS filter gets preflights, also one without a phase", async () => {
    for (const yaml of [
      inserted("BEFORE", "envoy.cors"),
      inserted("AFTER", "envoy.fault"),
      extension(REJECT) + inserted("AFTER", "envoy.cors", ""),
    ])
      expect(await resultsOf(yaml, request("OPTIONS /"))).toEqual(["400"]);
  });

  test.each([
    ["/", ":path", "/plain", "400"],
    ["/plain", ":path", "/", "200 cors"],
    ["/", ":method", "GET", "400 cors"],
    ["/", ":authority", "other.default.mesh", "400"],
  ])(
    "a preflight to %s whose %s an earlier plug-in sets to %s gets %s",
    async (path, name, value, result) => {
      const earlier = extension(`${CALL} h:headers():replace("${name}", "${value}")`);
      expect(
        await resultsOf(earlier + inserted("BEFORE", "envoy.router"), request(`OPTIONS ${path}`)),
      ).toEqual([result]);
    },
  );

  test("a plug-in that fails while the body streams gets the CORS headers too", async () => {
    const yaml = inserted("BEFORE", "envoy.router", 'h:headers():replace("content-length", 1)');
    const post = request("POST /?delay=999", "page", "content-length: 2\r\n\r\nhi");
    expect(await resultsOf(yaml, post)).toEqual(["500 cors app"]);
  });

  test("a forwarded OPTIONS request passes the plug-ins on both sides once, with its body", async () => {
    const check = `${CALL} if h:body():length() ~= 2 or h:headers():get("x-seen") ~= "2" then ${REJECT} end`;
    const yaml =
      extension('local body = h:body() h:headers():add("x-seen", body:length())') +
      inserted("BEFORE", "envoy.router", check);
    expect(
      await resultsOf(yaml, request("OPTIONS /plain", "page", "content-length: 2\r\n\r\nhi")),
    ).toEqual(["200 app"]);
  });
});
