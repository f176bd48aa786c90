// Tests Gateway API gateways with third-party clients: curl, Node's gRPC client, bash's /dev/tcp
// and dig. Host a is the gateway, b runs the apps, and c has no agent.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { curlGateway, GATEWAY_WORKLOAD, gatewayMesh } from "#test/e2e/support/gateway-mesh.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { PEERS, SECURE, UID } from "#test/e2e/support/ports.ts";
import { RESOURCES } from "#test/e2e/support/resources.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { testCa, testLeaf, testServerPem } from "#test/support/security/test-pki.ts";

const can = await canRun("gateways of the Gateway API");
const route = (kind: string, spec: string): string => `
apiVersion: gateway.networking.k8s.io/v1
kind: ${kind}
metadata: { name: ${kind.toLowerCase()} }
spec: { parentRefs: [{ name: public }], ${spec} }
---`;
const GATEWAY = `${GATEWAY_WORKLOAD}apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: peers }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.chat} }
  services:
    - { name: calls, ports: [{ port: 80, targetPort: ${PEERS.grpc} }] }
    - name: vault
      ports:
        - { name: one, port: 443, targetPort: ${SECURE.one}, protocol: HTTPS }
        - { name: two, port: 444, targetPort: ${SECURE.two}, protocol: HTTPS }
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: names }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: 0 }
  services: [{ name: names, ports: [{ port: 53, protocol: UDP }] }]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: public }
spec:
  gatewayClassName: istio
  listeners:
    - { name: http, port: 80, protocol: HTTP }
    - { name: vault, port: 443, protocol: TLS, tls: { mode: Passthrough } }
    - { name: raw, port: 7000, protocol: TCP }
    - { name: secured, port: 7443, protocol: TCP }
    - { name: dns, port: 53, protocol: UDP }
    - { name: https, port: 443, protocol: HTTPS, hostname: shop.test, tls: { certificateRefs: [{ name: shop }] } }
---${route("HTTPRoute", "rules: [{ matches: [{ path: { value: /status } }], backendRefs: [{ name: web, port: 80 }] }]")}${route(
  "GRPCRoute",
  "rules: [{ matches: [{ method: { service: peer.Peer, method: Hold } }], backendRefs: [{ name: calls, port: 80 }] }]",
)}${route("TLSRoute", "hostnames: ['*.vault.test'], rules: [{ backendRefs: [{ name: vault, port: 443 }] }]")}${route(
  "TCPRoute",
  "rules: [{ backendRefs: [{ name: raw, port: 9000 }] }]",
).replace(
  "name: public",
  "name: public, sectionName: raw",
)}${route("UDPRoute", "rules: [{ backendRefs: [{ name: names, port: 53 }] }]")}
`;

/** Only the gateway's mesh identity may connect to the apps. */
const backendTls = (hostname: string): string => `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: strict }
spec: { mtls: { mode: STRICT } }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: only-edge }
spec:
  targetRefs: [{ kind: Service, name: vault }]
  rules: [{ from: [{ source: { serviceAccounts: [default/edge] } }] }]
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: { name: vault }
spec:
  targetRefs: [{ group: "", kind: Service, name: vault }]
  validation: { hostname: ${hostname}, caCertificateRefs: [{ group: "", kind: ConfigMap, name: vault-ca }] }
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: secured }
spec:
  parentRefs: [{ name: public }]
  hostnames: [secured.test]
  rules: [{ backendRefs: [{ name: vault, port: 443 }] }]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: { name: secured }
spec:
  parentRefs: [{ name: public }]
  hostnames: [h2.test]
  rules: [{ backendRefs: [{ name: vault, port: 444 }] }]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: { name: secured }
spec:
  parentRefs: [{ name: public, sectionName: secured }]
  rules: [{ backendRefs: [{ name: vault, port: 443 }] }]
`;

const NO_NAMES = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: no-names }
spec:
  selector: { matchLabels: { istio: ingressgateway } }
  action: DENY
  rules: [{ from: [{ source: { ipBlocks: ["${ADDRESS.c}/32"] } }], to: [{ operation: { ports: ["53"] } }] }]
`;

describe.skipIf(!can)("a Gateway of the Gateway API", () => {
  let mesh: Mesh;
  let certificate: string;
  let authority: string;

  beforeAll(async () => {
    mesh = await gatewayMesh();
    const { directory } = mesh.hosts;
    const { certificatePem, keyPem } = await testServerPem(["shop.test"]);
    const ca = await testCa();
    const leaf = await testLeaf(ca, ["*.vault.test"]);
    const file = (name: string, text: string): string => {
      writeFileSync(`${directory}/${name}`, text);
      return `${directory}/${name}`;
    };
    certificate = file("shop.pem", certificatePem);
    authority = file("authority.pem", ca.pem);
    const vault = [file("vault.pem", leaf.certificates.join("\n")), file("vault.key", leaf.keyPem)];
    const serve = async (name: string, ...args: readonly string[]): Promise<void> => {
      const program = await mesh.hosts.nodeProgram(`${import.meta.dirname}/../programs/${name}.ts`);
      mesh.hosts.spawn("b", ["node", program, ...args], { uid: UID.chat, log: name });
    };
    const resolver = await mesh.remote("b", 0);
    await resolver.run((kit, address) => kit.serveNames(address, "192.0.2.77"), ADDRESS.b);
    await serve("grpc-peer", "serve", `${PEERS.grpc}`);
    await serve("tls-backend", `${SECURE.one}`, "vault", ...vault);
    await serve("tls-backend", `${SECURE.two}`, "h2", ...vault, "h2");
    const files = ["--cert", certificate, "--key", file("shop.key", keyPem)];
    await mesh.meshctl("resource", "secret", "create", "shop", ...files);
    await mesh.apply(`${RESOURCES}---${GATEWAY}`);
  });
  afterAll(() => mesh?.down());

  /** The output of a client without an agent. */
  const run = async (...command: readonly string[]): Promise<string> =>
    (await mesh.hosts.run("c", command, { uid: UID.outside })).stdout;
  const get = (url: string, ...args: readonly string[]) => curlGateway(mesh, url, ...args);
  const call = async (verb: string): Promise<unknown> => {
    const program = await mesh.hosts.nodeProgram(`${import.meta.dirname}/../programs/grpc-peer.ts`);
    const job = JSON.stringify({ count: 10, bytes: 100 });
    return JSON.parse(await run("node", program, verb, `${ADDRESS.a}:80`, job));
  };

  test("routes requests by its HTTPRoute, and gRPC calls by its GRPCRoute to a port without a protocol", async () => {
    expect(await get("http://shop.test/status/201")).toBe("status 201\n 201");
    expect(await get("http://shop.test/other")).toEndWith(" 404");
    await eventually("the gRPC server responds", async () => {
      const { count } = (await call("both")) as { readonly count?: number };
      return count === 10;
    });
    // No rule matches this method, so the status is UNIMPLEMENTED.
    expect(await call("gone")).toMatchObject({ code: 12 });
  });

  test("is reported as Programmed, and all its routes as accepted and resolved", async () => {
    const stdout = await mesh.meshctl("get", "all");
    expect(stdout).toMatch(/^Gateway .* Accepted, Programmed, ResolvedRefs$/m);
    expect(stdout.match(/^[A-Z]+Route .* Accepted, ResolvedRefs$/gm)).toHaveLength(5);
  });

  test("passes TLS through by SNI, according to its TLSRoute", async () => {
    const trusted = ["--cacert", authority];
    await eventually("the HTTPS server responds", async () => {
      const response = await get("https://a.vault.test/", ...trusted);
      return response === "vault a.vault.test\n 200";
    });
    expect(await get("https://other.test/", "-k")).toBe(" 000");
  });

  test("terminates TLS for another listener on that port, with a certificate from the config server", async () => {
    const response = await get("https://shop.test/status/201", "--cacert", certificate);
    expect(response).toBe("status 201\n 201");
  });

  test("forwards opaque TCP according to its TCPRoute", async () => {
    const talk = `exec 3<>/dev/tcp/${ADDRESS.a}/7000; echo hello >&3; head -n 1 <&3`;
    expect(await run("timeout", "5", "bash", "-c", talk)).toBe("hello\n");
  });

  test("runs the TLS of a BackendTLSPolicy inside mesh mTLS, under STRICT", async () => {
    await mesh.meshctl("resource", "secret", "create", "vault-ca", "--ca", authority);
    await mesh.apply(backendTls("b.vault.test"));
    await eventually("the HTTPS server responds", async () => {
      return (await get("http://secured.test/")) === "vault b.vault.test\n 200";
    });
    expect(await get("http://h2.test/")).toBe("h2 b.vault.test\n 200");
    const SIZE_ONLY = ["-o", "/dev/null", "-w", "%{size_download} %{http_code}"];
    for (const port of [80, 7443])
      expect(await get(`http://secured.test:${port}/size/20000000`, ...SIZE_ONLY)).toBe(
        "20000000 200",
      );
    await mesh.apply(backendTls("other.test"));
    await eventually("the certificate is rejected", async () => {
      return (await get("http://secured.test/")).endsWith(" 503");
    });
  });

  test("forwards dig's datagrams according to its UDPRoute, until a policy denies them", async () => {
    const names = Array.from({ length: 20 }, (_, i) => `n${i}.example.org`);
    const dig = (server: string) =>
      run("dig", `@${server}`, "+short", "+tries=1", "+time=2", ...names);
    const all = names.map(() => "192.0.2.77\n").join("");
    await eventually(
      "the DNS query returns all records",
      async () => (await dig(ADDRESS.a)) === all,
    );
    for (const server of [ADDRESS.a, ADDRESS6.a])
      expect([server, await dig(server)]).toEqual([server, all]);
    await mesh.apply(NO_NAMES);
    await eventually("the DNS query is refused", async () => {
      const response = await run(
        "dig",
        `@${ADDRESS.a}`,
        "+short",
        "+tries=1",
        "+time=1",
        "a.example.org",
      );
      return !response.includes("192.0.2.77");
    });
    expect(await get("http://shop.test/status/201")).toBe("status 201\n 201");
  });
});
