// Lua plug-ins at a gateway: behind a trusted proxy, with JWT rules of one host, and with gRPC-Web.
import { expect, test } from "bun:test";
import type { GatewayHttp } from "#agent/policy/gateway-ports.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { GATEWAY } from "#test/support/gateway/gateway-fixture.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import { Hop } from "#test/support/http/one-hop.ts";
import { changeWorkload, pluginConfig, withPlugins } from "#test/support/plugins/plugin-hop.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";

/** Compiles a gateway's workload with one policy. */
function workloadWith(kind: string, spec: string): LocalWorkload {
  const { mesh } = new GatewayMesh(`
apiVersion: security.istio.io/v1
kind: ${kind}
metadata: { name: policy, namespace: istio-system }
spec: ${spec}`);
  return mesh.client.plane.view?.snapshot.workloads[0] as LocalWorkload;
}

const PRIVATE = "default/private";
const withPrivateHost = ({ hosts }: GatewayHttp): GatewayHttp => ({
  is: "http",
  takesGrpcWeb: true,
  hosts: hosts.flatMap((host) => [host, { ...host, names: ["private"], gateways: [PRIVATE] }]),
});

async function gatewayWith(
  script: string,
  changes: Partial<LocalWorkload> = {},
  app?: () => undefined,
) {
  const hop = new Hop(app, { way: "gateway" });
  const { plane } = hop.mesh.client;
  const gateways = (GATEWAY.gateways ?? []).map((one) => ({
    ...one,
    at: { ...one.at, trustedProxies: 1 },
    serves: withPrivateHost(one.serves as GatewayHttp),
  }));
  if (plane.view !== undefined) plane.swap({ ...plane.view.snapshot, gateways });
  const source = `function envoy_on_request(handle) local headers = handle:headers() ${script} end`;
  const plugins = [pluginConfig("script", { code: { is: "lua", source } })];
  withPlugins(hop, "gateway", await sandboxRuntime(hop.mesh.clock), { ...changes, plugins });
  return hop.pass();
}

const FROM_CLIENT = "from: [{ source: { remoteIpBlocks: [192.0.2.1] } }]";
const get = (fields = ""): string =>
  `GET / HTTP/1.1\r\nhost: open\r\nx-forwarded-for: 192.0.2.1\r\n${fields}\r\n`;

test("a DENY sees the proxied client's address after a plug-in has changed the path", async () => {
  const { authorization } = workloadWith(
    "AuthorizationPolicy",
    `{ action: DENY, rules: [{ ${FROM_CLIENT}, to: [{ operation: { paths: [/admin] } }] }] }`,
  );
  const hop = await gatewayWith('headers:replace(":path", "/admin")', { authorization });
  expect([hop.send(get()).statuses, hop.seen]).toEqual([[403], ""]);
});

test("the WebSocket of an allowed, proxied client survives a new snapshot", async () => {
  const { authorization } = workloadWith("AuthorizationPolicy", `{ rules: [{ ${FROM_CLIENT} }] }`);
  const hop = await gatewayWith("", { authorization });
  const upgrade = "connection: upgrade\r\nupgrade: websocket\r\n";
  hop.send(get(upgrade)).respond(`HTTP/1.1 101 Go\r\n${upgrade}\r\n`);
  changeWorkload(hop.mesh.client, {});
  expect([hop.pass(5_000).statuses, hop.isOver]).toEqual([[101], false]);
});

test("a client cannot forge the claims of the host to which a plug-in moves its request", async () => {
  const { tokenRules = [] } = workloadWith(
    "RequestAuthentication",
    "{ jwtRules: [{ issuer: a, jwksUri: 'https://a/keys', outputClaimToHeaders: [{ header: x-user, claim: sub }] }] }",
  );
  const scope = {
    ports: [],
    clients: [{ port: 80, gateways: [PRIVATE], hosts: ["private"], others: [] }],
  };
  const hop = await gatewayWith('headers:replace(":authority", "private")', {
    tokenRules: tokenRules.map((rule) => ({ ...rule, ...scope })),
  });
  expect(hop.send(get("x-user: forged\r\n")).seen).toContain("host: private\r\n");
  expect(hop.seen).not.toContain("forged");
});

test("a gRPC-Web text request ends if a plug-in empties its body", async () => {
  const hop = await gatewayWith('handle:body():setBytes("")');
  const fields = "content-type: application/grpc-web-text\r\ncontent-length: 8\r\n";
  hop.send(`POST / HTTP/1.1\r\nhost: a\r\n${fields}\r\nAAAAAAA=`, hop.dial());
  expect(hop.seen).toMatch(/content-length: 0\r\n.*application\/grpc\r\n/s);
});

const TEXT_CALL =
  "POST / HTTP/1.1\r\nhost: a\r\ncontent-type: application/grpc-web-text\r\naccept: application/grpc-web-text\r\ncontent-length: 8\r\n\r\nAAAAAAA=";
/** Replaces the request's body, and copies the whole response body into a header. */
const replacingWith = (text: string): string => `handle:body():setBytes("${text}") end
  function envoy_on_response(handle)
    local body = handle:body()
    handle:headers():add("x-body", body:getBytes(0, body:length()))`;

test("a plug-in sees gRPC-Web in both directions, and the app sees gRPC", async () => {
  const hop = await gatewayWith(replacingWith(btoa("\0\0\0\0\x02hi")), {}, () => undefined);
  const client = hop.dial();
  hop.send(TEXT_CALL, client);
  expect(hop.seen).toEndWith("\r\n\r\n7\r\n\0\0\0\0\x02hi\r\n0\r\n\r\n");
  hop.apps[0]?.send(
    "HTTP/1.1 200 OK\r\ncontent-type: application/grpc\r\ntransfer-encoding: chunked\r\n\r\n6\r\n\0\0\0\0\x01x\r\n",
  );
  hop.pass();
  expect(client.text).toBe("");
  hop.apps[0]?.send("0\r\ngrpc-status: 0\r\n\r\n");
  hop.pass();
  const body = btoa("\0\0\0\0\x01x") + btoa("\x80\0\0\0\x0fgrpc-status:0\r\n");
  expect(client.text).toContain(`x-body: ${body}\r\n`);
  expect(client.text).toEndWith(`\r\n${body}\r\n0\r\n\r\n`);
});

test("if a plug-in writes invalid base64, the gRPC-Web error passes the plug-in too", async () => {
  const hop = await gatewayWith(replacingWith("!!!!"));
  const client = hop.dial();
  hop.send(TEXT_CALL, client);
  expect(hop.seen).not.toContain("!!!!");
  expect(atob(/x-body: (\S+)/.exec(client.text)?.[1] ?? "")).toContain("grpc-status:13");
});

test("the remote address is that of the proxied client, and the direct one is the proxy's", async () => {
  const hop = await gatewayWith(`local info = handle:streamInfo()
    headers:add("x-from", info:downstreamRemoteAddress() .. " " .. info:downstreamDirectRemoteAddress())`);
  expect(hop.send(get()).seen).toMatch(/x-from: 192\.0\.2\.1:0 (?!192\.0\.2\.1:)\d/);
});
