// Tests an agent as an ingress, egress and cross-network gateway. Host a is the ingress gateway, b
// runs the app, and c has no agent.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import type { ChatOutcome } from "#test/e2e/programs/ws-peer.ts";
import { curlGateway, GATEWAY_WORKLOAD, gatewayMesh } from "#test/e2e/support/gateway-mesh.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { PEERS, UID } from "#test/e2e/support/ports.ts";
import { RESOURCES } from "#test/e2e/support/resources.ts";
import { writeCredential } from "#test/support/gateway/credential-files.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { PeerPrograms } from "#test/support/hosts/peer-programs.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";

const can = await canRun("gateways");
const CONFLICT_PORT = 8_888;
const EXTERNAL_PORT = 7_100;
const GATEWAY = `${GATEWAY_WORKLOAD}apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: 80, name: http, protocol: HTTP }
      hosts: ["*.example.com"]
    - port: { number: ${CONFLICT_PORT}, name: taken, protocol: HTTP }
      hosts: ["*"]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: shop }
spec:
  hosts: [shop.example.com]
  gateways: [public]
  http: [{ route: [{ destination: { host: web, port: { number: 80 } } }] }]
`;
let mesh: Mesh;
let holder: ChildProcess;

beforeAll(async () => {
  if (!can) return;
  mesh = await gatewayMesh();
});
afterAll(() => mesh?.down());

const get = (path: string, host: string, ...args: readonly string[]): Promise<string> =>
  curlGateway(mesh, `${args.includes("--cacert") ? "https" : "http"}://${host}${path}`, ...args);

/** Routes every host name to third-party servers on b. */
const PEERS_AT_EDGE = `${GATEWAY}---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: peers }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.chat} }
  services:
    - { name: chat, ports: [{ port: ${PEERS.chat}, protocol: HTTP }] }
    - { name: calls, ports: [{ port: ${PEERS.grpc}, protocol: GRPC }] }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: peers }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: 8443, name: https, protocol: HTTPS }
      hosts: ["*"]
      tls: { mode: SIMPLE, credentialName: shop }
    - port: { number: 8444, name: grpc, protocol: GRPC }
      hosts: ["*"]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: peers }
spec:
  hosts: ["*"]
  gateways: [peers]
  http:
    - match: [{ port: 8443 }]
      route: [{ destination: { host: chat } }]
    - route: [{ destination: { host: calls } }]
`;

const EXTERNAL_HOST = "far.example.org";
/**
 * Requests to that host leave the mesh through an egress gateway on b, whose policy selects the
 * allowed clients.
 */
const EGRESS = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: egress, labels: { istio: egressgateway } }
spec:
  hosts: [b]
  serviceAccount: egress
  process: { agent: true }
  services: [{ name: egress, ports: [{ port: 443, protocol: HTTPS }] }]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: far }
spec:
  hosts: [${EXTERNAL_HOST}]
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }]
  endpoints: [{ address: ${ADDRESS.c}, ports: { http: ${EXTERNAL_PORT} } }]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: egress }
spec:
  selector: { istio: egressgateway }
  servers:
    - port: { number: 443, name: https, protocol: HTTPS }
      hosts: [${EXTERNAL_HOST}]
      tls: { mode: ISTIO_MUTUAL }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: far }
spec:
  hosts: [${EXTERNAL_HOST}]
  gateways: [mesh, egress]
  http:
    - match: [{ gateways: [mesh] }]
      route: [{ destination: { host: egress, port: { number: 443 } } }]
    - match: [{ gateways: [egress] }]
      route: [{ destination: { host: ${EXTERNAL_HOST} } }]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: egress }
spec:
  selector: { matchLabels: { istio: egressgateway } }
  rules: [{ from: [{ source: { principals: ["cluster.local/ns/default/sa/client"] } }] }]
`;

/** Puts hosts a and b in two networks. Host b is reachable only through its gateway. */
const SITES = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: site-a, labels: { topology.istio.io/network: site-a } }
spec: { hosts: [a], serviceAccount: edge, process: { agent: true } }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata:
  name: site-b
  labels: { istio: eastwestgateway, topology.istio.io/network: site-b }
spec: { hosts: [b], serviceAccount: egress, process: { agent: true } }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: cross-network-gateway }
spec:
  selector: { istio: eastwestgateway }
  servers:
    - port: { number: 15443, name: tls, protocol: TLS }
      tls: { mode: AUTO_PASSTHROUGH }
      hosts: ["*.local"]
`;

/** An HTTPS server of the Gateway, whose credentialName is `name`. */
const https = (name: string, host: string, mode: string): string => `
    - port: { number: 443, name: ${name}, protocol: HTTPS }
      hosts: ["${host}"]
      tls: { mode: ${mode}, credentialName: ${name} }`;
const TLS = `${GATEWAY}---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: secure }
spec:
  selector: { istio: ingressgateway }
  servers:${https("shop", "*.example.com", "SIMPLE")}${https("inner", "inner.example.com", "MUTUAL")}
    - port: { number: 443, name: passed, protocol: TLS }
      hosts: [passed.example.org]
      tls: { mode: PASSTHROUGH }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: secure }
spec:
  hosts: ["*.example.com"]
  gateways: [secure]
  http: [{ route: [{ destination: { host: web, port: { number: 80 } } }] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: passed }
spec:
  hosts: [passed.example.org]
  gateways: [secure]
  tls: [{ match: [{ sniHosts: [passed.example.org] }], route: [{ destination: { host: raw, port: { number: 9000 } } }] }]
`;

describe.skipIf(!can)("an agent at the edge", () => {
  test("serves port 80 without root, and forwards to an app on another host over mTLS", async () => {
    const program = `require("node:net").createServer().listen(${CONFLICT_PORT})`;
    holder = mesh.hosts.spawn("a", ["node", "-e", program], { uid: UID.unmanaged, log: "holder" });
    await eventually("another program listens on the port", async () => {
      const { stdout } = await mesh.hosts.run("a", ["ss", "-ltn"], { uid: 0 });
      return stdout.includes(`:${CONFLICT_PORT} `);
    });
    await mesh.apply(`${RESOURCES}---${GATEWAY}`);
    expect(await get("/status/201", "shop.example.com")).toBe("status 201\n 201");
    expect(await get("/status/201", "other.example.com")).toEndWith("404");
    expect(await get("/status/201", "shop.example.com", "--http2-prior-knowledge")).toBe(
      "status 201\n 201",
    );
    expect(await get("/status/202", "shop.example.com", "-6")).toBe("status 202\n 202");
    const { downstream_remote_address } = await mesh.accessOf("a", "/status/202");
    expect(downstream_remote_address).toStartWith(`${ADDRESS6.c}:`);
    const { downstream_peer_identity } = await mesh.accessOf("b", "/status/201");
    expect(downstream_peer_identity).toEndWith("/ns/default/sa/edge");
  });

  test("logs a port conflict, and binds the port once it is free", async () => {
    const text = `another process has port ${CONFLICT_PORT}`;
    await eventually("the log names the port", () => mesh.log("agent-a").includes(text));
    holder.kill("SIGKILL");
    const url = `http://${ADDRESS.a}:${CONFLICT_PORT}/`;
    await eventually("the agent listens on the port", async () => {
      const { stdout } = await mesh.hosts.run("c", ["curl", "-s", "-w", "%{http_code}", url], {
        uid: UID.outside,
      });
      return stdout.endsWith("404");
    });
  });

  test("ends client TLS, requires a client certificate for one host, and rejects other names", async () => {
    const credentialDir = `${mesh.stateOf("agent-a")}/credentials`;
    const files = mesh.hosts.directory;
    const authority = await testCa();
    const client = await testLeaf(authority, ["spiffe://elsewhere/client"]);
    writeFileSync(`${files}/client.pem`, `${client.certificates.join("\n")}\n${client.keyPem}`);
    const keep = (name: string, host: string) =>
      writeCredential(credentialDir, name, authority, [host]);
    await keep("shop", "*.example.com");
    await keep("inner", "inner.example.com");
    writeFileSync(`${files}/authority.pem`, authority.pem);
    await mesh.apply(`${RESOURCES}---${TLS}`);
    const secure = (host: string, ...args: readonly string[]) =>
      get("/status/201", host, "--cacert", `${files}/authority.pem`, ...args);
    for (const args of [["--http1.1"], ["--http2"], ["--tls-max", "1.2"]])
      expect(await secure("shop.example.com", ...args)).toBe("status 201\n 201");
    expect(await secure("inner.example.com")).toBe(" 000");
    const clientCertArgs = ["--cert", `${files}/client.pem`];
    expect(await secure("inner.example.com", ...clientCertArgs)).toBe("status 201\n 201");
    expect(await secure("shop.example.com", "-H", "host: inner.example.com")).toEndWith("421");
    expect(await secure("unknown.example.org")).toBe(" 000");
  });

  test("accepts `openssl s_client` with TLS 1.2 and 1.3", async () => {
    const request =
      "GET /status/201 HTTP/1.1\r\nhost: shop.example.com\r\nconnection: close\r\n\r\n";
    const authority = `${mesh.hosts.directory}/authority.pem`;
    const name = ["-servername", "shop.example.com", "-verify_hostname", "shop.example.com"];
    const verified = ["-CAfile", authority, "-verify_return_error", ...name];
    for (const version of ["-tls1_2", "-tls1_3"]) {
      const way = ["-connect", `${ADDRESS.a}:443`, "-quiet", "-ign_eof", version, ...verified];
      const { stdout } = await mesh.hosts.run("c", ["openssl", "s_client", ...way], {
        uid: UID.outside,
        input: request,
      });
      expect(stdout).toStartWith("HTTP/1.1 201 ");
    }
  });

  test("completes the handshake of a client that needs 6 s for it", async () => {
    const program = `
      const tcp = require("node:net").connect(443, "${ADDRESS.a}");
      const socket = new (require("node:stream").Duplex)({
        read() {},
        write: (bytes, _, done) => tcp.write(bytes, done),
      });
      setTimeout(() => tcp.on("data", (bytes) => socket.push(bytes)), 6000);
      require("node:tls")
        .connect({ socket, servername: "shop.example.com", rejectUnauthorized: false })
        .on("data", (bytes) => process.stdout.write(bytes, () => process.exit()))
        .write("GET /status/201 HTTP/1.1\\r\\nhost: shop.example.com\\r\\n\\r\\n");`;
    const { stdout } = await mesh.hosts.run("c", ["node", "-e", program], { uid: UID.outside });
    expect(stdout).toStartWith("HTTP/1.1 201 ");
  });

  test("responds to all 4,000 HTTP/2 requests from h2load", async () => {
    const { env } = await PeerPrograms.unpack(mesh.hosts, undefined, /^(lib|nghttp2)/);
    const size = ["-n", "4000", "-c", "8", "-m", "50", "--connect-to", ADDRESS.a];
    const target = ["https://shop.example.com/status/201"];
    const { stdout } = await mesh.hosts.run(
      "c",
      ["h2load", ...size, ...target],
      { uid: UID.outside, env },
      100_000,
    );
    expect(stdout).toContain("4000 done, 4000 succeeded, 0 failed, 0 errored, 0 timeout");
  });

  test("forwards the client's certificate to the app in x-forwarded-client-cert", async () => {
    // Uses the files and configuration of an earlier test.
    const files = mesh.hosts.directory;
    const clientCertArgs = ["--cert", `${files}/client.pem`];
    const client = new X509Certificate(readFileSync(`${files}/client.pem`));
    const hash = client.fingerprint256;
    const forged = ["-H", "x-forwarded-client-cert: Hash=1"];
    for (const version of ["--http1.1", "--http2"]) {
      const way = ["--cacert", `${files}/authority.pem`, version, ...clientCertArgs, ...forged];
      const seen = await get("/", "inner.example.com", ...way);
      const text = JSON.parse(seen.slice(0, -3))["x-forwarded-client-cert"];
      expect(text).toStartWith(`Hash=${hash.replaceAll(":", "").toLowerCase()};Cert="-----BEGIN`);
      expect(text).toMatch(/;Subject="";URI=spiffe:\/\/elsewhere\/client,By=spiffe:[^,]+$/);
    }
  });

  test("forwards egress requests of the clients that its policy allows", async () => {
    await mesh.meshctl("host", "grant", "add", "b", "default/egress");
    const program = `require("node:http").createServer((q, r) => r.end([q.socket.remoteAddress, q.headers.host, q.headers["x-envoy-mine"]].join(" "))).listen(${EXTERNAL_PORT})`;
    mesh.hosts.spawn("c", ["node", "-e", program], { uid: UID.outside, log: "far" });
    await mesh.apply(`${RESOURCES}---${EGRESS}`);
    const call = async (uid: number): Promise<string> => {
      const field = ["-H", "x-envoy-mine: kept"]; // only headers of external clients are stripped
      const command = [
        "curl",
        "-s",
        "-m",
        "5",
        "-w",
        " %{http_code}",
        ...field,
        `http://${EXTERNAL_HOST}/`,
      ];
      return (await mesh.hosts.run("a", command, { uid })).stdout;
    };
    expect(await call(UID.client)).toBe(`::ffff:${ADDRESS.b} ${EXTERNAL_HOST} kept 200`);
    expect(await call(UID.unmanaged)).toEndWith(" 403");
  });

  test("carries WebSockets within TLS, and gRPC", async () => {
    await mesh.apply(`${RESOURCES}---${PEERS_AT_EDGE}`);
    for (const [name, port] of [
      ["ws-peer", PEERS.chat],
      ["grpc-peer", PEERS.grpc],
    ] as const) {
      const program = await mesh.hosts.nodeProgram(`${import.meta.dirname}/../programs/${name}.ts`);
      const as = { uid: UID.chat, log: name };
      mesh.hosts.spawn("b", ["node", program, "serve", `${port}`], as);
      await eventually(`${name} serves`, () => mesh.log(name).includes("serving"));
    }
    const call = async (name: string, ...args: readonly string[]): Promise<unknown> => {
      const program = await mesh.hosts.nodeProgram(`${import.meta.dirname}/../programs/${name}.ts`);
      // The certificate is for a name, but the client connects to an address.
      const env = { NODE_TLS_REJECT_UNAUTHORIZED: "0" };
      const ran = await mesh.hosts.run("c", ["node", program, ...args], { uid: UID.outside, env });
      if (ran.code !== 0) throw new Error(`${name}: ${ran.stderr}`);
      return JSON.parse(ran.stdout);
    };
    const chats = (await call("ws-peer", "call", `wss://${ADDRESS.a}:8443/chat`)) as ChatOutcome[];
    expect(chats.map(({ same, code }) => `${same} ${code}`)).toEqual(chats.map(() => "14 4001"));
    expect(chats).toHaveLength(20);
    const job = JSON.stringify({ count: 100, bytes: 100 });
    expect(await call("grpc-peer", "both", `${ADDRESS.a}:8444`, job)).toMatchObject({ count: 100 });
  });

  test("forwards cross-network requests when its port is the only one reachable", async () => {
    const wall = (verb: "-I" | "-D") =>
      mesh.hosts.run(
        "b",
        [
          "sh",
          "-ec",
          `iptables ${verb} INPUT -s ${ADDRESS.a} -m conntrack --ctstate NEW -p tcp ! --dport 15443 -j DROP
        iptables ${verb} INPUT -s ${ADDRESS.a} -p udp -j DROP`,
        ],
        { uid: 0 },
      );
    await mesh.meshctl("host", "grant", "add", "b", "default/egress");
    expect((await wall("-I")).code).toBe(0);
    await mesh.apply(`${RESOURCES}---${SITES}`);
    const response = await mesh.curl("http://web/status/203");
    expect([response.code, response.body]).toEqual(["203", "status 203\n"]);
    const { downstream_peer_identity } = await mesh.accessOf("b", "/status/203");
    expect(downstream_peer_identity).toEndWith("/ns/default/sa/client");
    expect(await mesh.endpointsAt("a")).toContain(`, by gateway ${ADDRESS.b}:15443`);
    expect((await wall("-D")).code).toBe(0);
  });
});
