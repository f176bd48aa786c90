// Lua plug-ins at a gateway: behind a trusted proxy, with JWT rules of one host, and with gRPC-Web.
import { expect, test } from "bun:test";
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

async function gatewayWith(script: string, changes: Partial<LocalWorkload> = {}) {
  const hop = new Hop(undefined, { way: "gateway" });
  const { plane } = hop.mesh.client;
  const gateways = (GATEWAY.gateways ?? []).map((one) => ({
    ...one,
    at: { ...one.at, trustedProxies: 1 },
    serves: { ...one.serves, takesGrpcWeb: true as const },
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
  const scope = { ports: [], clients: [{ port: 80, hosts: ["private"], others: [] }] };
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
