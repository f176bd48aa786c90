// Measures our own code's cost of a request without the kernel: the real data path over streams
// that accept every write at once. `bun test/bench/micro/script-cost.ts` prints nanoseconds a
// request, for the client's agent in plaintext and for the server's agent.

import type { MeshPeer, StreamHandler } from "#agent/base/net/net.ts";
import { compileTokenRules } from "#agent/policy/compile/workloads/request-authentication.ts";
import { ALPN_HTTP } from "#agent/proxy/upstream/mesh-alpn.ts";
import {
  CLIENT_ID,
  endpoint,
  SERVER_NAME,
  serverWorkload,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";
import { IGNORED, nanosOf, planeOf, TakingStream } from "./cost-proxy.ts";

const CONNECTIONS = 64;
const REQUESTS = 200_000;
const bytesOf = (text: string): Uint8Array => new TextEncoder().encode(text);
const REQUEST = bytesOf(
  "GET /100 HTTP/1.1\r\nHost: 240.240.0.1:9000\r\naccept: */*\r\nuser-agent: bench/1\r\n\r\n",
);
const TRACED = bytesOf(
  `GET /100 HTTP/1.1\r\nHost: 240.240.0.1:9000\r\naccept: */*\r\nuser-agent: bench/1\r\nx-request-id: ${crypto.randomUUID()}\r\ntraceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01\r\n\r\n`,
);
const RESPONSE = bytesOf(
  `HTTP/1.1 200 OK\r\nServer: nginx/1.22.1\r\nDate: Tue, 24 Nov 2026 15:15:21 GMT\r\nContent-Type: text/plain\r\nContent-Length: 100\r\nConnection: keep-alive\r\n\r\n${"x".repeat(100)}`,
);

/** The stream that was written to last. */
let asked: TakingStream | undefined;
const taking = (handler: StreamHandler, mesh?: MeshPeer): TakingStream =>
  new TakingStream(handler, mesh, (stream) => {
    asked = stream;
  });

function measure(
  name: string,
  request: Uint8Array,
  accept: (stream: TakingStream) => void,
  mesh?: MeshPeer,
): void {
  const streams = Array.from({ length: CONNECTIONS }, () => taking(IGNORED, mesh));
  streams.forEach(accept);
  const serveAll = (): void => {
    for (let i = 0; i < REQUESTS; i++) {
      streams[i % CONNECTIONS]?.receive(request);
      asked?.receive(RESPONSE);
    }
  };
  console.log(`${name.padEnd(34)} ${nanosOf(serveAll, REQUESTS)} ns a request`);
}

const caller = planeOf("client", { endpoints: [endpoint(0, { mesh: undefined })] }, (handler) =>
  taking(handler),
);
const original = { address: VIP, port: 80 };
measure("caller's agent, plaintext", REQUEST, (stream) =>
  caller.acceptOutbound(stream, original, undefined),
);
const server = planeOf("server", { workloads: [serverWorkload()] }, (handler) => taking(handler));
const peer = { identity: CLIENT_ID, serverName: SERVER_NAME, alpn: ALPN_HTTP };
measure("server's agent, behind mTLS", TRACED, (stream) => server.acceptMesh(stream), peer);

// An end user's JWT, which is cached after the first request. Its length is typical of Keycloak's.
const json = (value: object): string => Buffer.from(JSON.stringify(value)).toString("base64url");
const issuer = "https://id.test/realms/mesh";
const claims = {
  iss: issuer,
  sub: crypto.randomUUID(),
  exp: 4e9,
  aud: "orders",
  scope: "s".repeat(350),
};
const token = `${json({ alg: "ES256", kid: "one" })}.${json(claims)}.${"A".repeat(86)}`;
const [head = ""] = new TextDecoder().decode(TRACED).split("\r\n\r\n");
const WITH_TOKEN = bytesOf(`${head}\r\nauthorization: Bearer ${token}\r\n\r\n`);
const { publicKey } = await crypto.subtle.generateKey(
  { name: "ECDSA", namedCurve: "P-256" },
  true,
  ["sign", "verify"],
);
const jwks = JSON.stringify({
  keys: [{ ...(await crypto.subtle.exportKey("jwk", publicKey)), kid: "one" }],
});
const tokenRules = compileTokenRules(
  [
    {
      name: "a",
      namespace: "default",
      labels: {},
      title: "",
      spec: { jwtRules: [{ issuer, jwks }] },
    },
  ],
  { namespace: "default", labels: {} },
  "istio-system",
);
const guarded = planeOf("server", { workloads: [serverWorkload({ tokenRules })] }, (handler) =>
  taking(handler),
);
const first = taking(IGNORED, peer);
guarded.acceptMesh(first);
first.receive(WITH_TOKEN);
await new Promise((resolve) => setTimeout(resolve, 50));
measure("the same, asked for tokens", TRACED, (stream) => guarded.acceptMesh(stream), peer);
measure("the same, a known token", WITH_TOKEN, (stream) => guarded.acceptMesh(stream), peer);
measure("no rule, the same bytes", WITH_TOKEN, (stream) => server.acceptMesh(stream), peer);
