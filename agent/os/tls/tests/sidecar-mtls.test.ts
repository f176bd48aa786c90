// Tests the mTLS of Istio's sidecars on an app's port, through the data path and on real sockets.
import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Server, type Socket } from "node:net";
import tls from "node:tls";
import { Loop } from "#agent/os/loop/loop.ts";
import type { InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import { SERVER_ID, SERVER_NAME, serverWith } from "#test/support/mesh/mesh-fixture.ts";
import { realPlane } from "#test/support/mesh/real-proxy.ts";
import { type TestCa, type TestLeaf, testCa, testLeaf } from "#test/support/security/test-pki.ts";

const POD = "spiffe://mesh/ns/shop/sa/cart";
const REQUEST = "GET / HTTP/1.1\r\nhost: a\r\nx-forwarded-client-cert: forged\r\n\r\n";
const loop = new Loop();
const bugs: unknown[] = [];
const apps: Server[] = [];
let root: TestCa;
let own: TestLeaf;
let pod: TestLeaf;

beforeAll(async () => {
  root = await testCa();
  own = await testLeaf(root, [SERVER_ID]);
  pod = await testLeaf(root, [POD]);
  loop.onBug = (error) => bugs.push(error);
  await loop.start();
});
afterEach(() => {
  for (const app of apps.splice(0)) app.close();
  expect(bugs).toEqual([]);
});
afterAll(() => loop.stop());

const greet = (socket: Socket): void => void socket.on("error", () => {}).write("220 ready");
const echoHead = (socket: Socket): void => {
  socket.on("error", () => {});
  socket.on("data", (head) =>
    socket.write(`HTTP/1.1 200 OK\r\ncontent-length: ${head.length}\r\n\r\n${head}`),
  );
};
const credentials = (leaf: TestLeaf) => ({ key: leaf.keyPem, cert: leaf.certificates.join("\n") });

/** By default the port is exported, STRICT and opaque, and its app sends first. */
async function start(
  changes: Partial<InboundPort> = {},
  app = createServer(greet),
  workload: Partial<LocalWorkload> = {},
) {
  apps.push(app);
  await once(app.listen(0, "127.0.0.1"), "listening");
  const original = { address: "127.0.0.1", port: (app.address() as AddressInfo).port };
  const defaults = { isExported: true, mtls: "strict", protocol: "tcp" } as const;
  const port = { ...defaults, appAddress: original.address, appPort: original.port, ...changes };
  const host = realPlane(loop, "127.0.0.1", serverWith(port, workload), loop.onBug);
  const refusals: string[] = [];
  const refuse = host.plane.refuse.bind(host.plane);
  host.plane.refuse = (stream, reason, about) => {
    refusals.push(reason);
    refuse(stream, reason, about);
  };
  const meshPort = host.listenMesh({ identities: [own], trustBundle: [root.anchor] });
  return { ...host, ...port, refusals, meshPort, port: host.listen("inbound", original) };
}

const sidecar = (port: number, options: tls.ConnectionOptions = credentials(pod)) =>
  tls.connect({
    host: "127.0.0.1",
    port,
    servername: "outbound_.80_._.server.default.mesh",
    ALPNProtocols: ["istio-peer-exchange", "istio"],
    rejectUnauthorized: false,
    ...options,
  });

/** Resolves to the next chunk, or to "closed". */
const read = (socket: Socket): Promise<string> =>
  new Promise((resolve) => {
    socket.once("data", (bytes) => resolve(String(bytes)));
    for (const event of ["error", "close"]) socket.on(event, () => resolve("closed"));
  });
const request = (socket: Socket): Promise<string> => {
  socket.write(REQUEST);
  return read(socket);
};

for (const mtls of ["strict", "permissive"] as const)
  test(`an HTTP app gets a sidecar's identity under ${mtls}`, async () => {
    const { port } = await start({ mtls, protocol: "http" }, createServer(echoHead));
    const client = sidecar(port);
    const head = await request(client);
    expect(head).toContain(`x-forwarded-client-cert: By=${SERVER_ID};URI=${POD}\r\n`);
    expect(head).not.toContain("forged");
    expect(client.alpnProtocol).toBe("istio");
    expect(client.getPeerCertificate().subjectaltname).toBe(`URI:${SERVER_ID}`);
    const plain = await request(connect(port, "127.0.0.1"));
    expect(plain).toMatch(mtls === "strict" ? /^closed$/ : /^HTTP\/1.1 200/);
    expect(plain).not.toContain("client-cert");
  });

test("a server-first app greets sidecars, and silent plaintext clients under PERMISSIVE", async () => {
  const { port } = await start({ mtls: "permissive" });
  const clients = [sidecar(port), connect(port, "127.0.0.1")];
  expect(await Promise.all(clients.map(read))).toEqual(clients.map(() => "220 ready"));
});

test("a plaintext client that half-closes at once gets the greeting", async () => {
  const { port } = await start({ mtls: "permissive" });
  expect(await read(connect(port, "127.0.0.1").end())).toBe("220 ready");
});

test("the app's own TLS passes under PERMISSIVE, and counts as plaintext under STRICT", async () => {
  const greeting = async (mtls: InboundPort["mtls"]) => {
    const { port } = await start({ mtls, isTls: true }, tls.createServer(credentials(own), greet));
    return read(sidecar(port, { ALPNProtocols: ["h2", "istio-h2"] }));
  };
  expect(await greeting("permissive")).toBe("220 ready");
  expect(await greeting("strict")).toBe("closed");
});

test("a port that is not exported does not terminate a sidecar's TLS", async () => {
  const { port, refusals } = await start({ isExported: undefined });
  expect(await read(sidecar(port))).toBe("closed");
  expect(refusals).toEqual(["plaintext_to_strict"]);
});

test("a sidecar passes the certificate checks of the mesh port", async () => {
  const { port, refusals, plane } = await start({ mtls: "permissive" });
  const clients = {
    no_certificate: {},
    untrusted_issuer: credentials(await testLeaf(await testCa(), [POD])),
    expired: credentials(await testLeaf(root, [POD], -60_000)),
    wrong_trust_domain: credentials(await testLeaf(root, ["spiffe://other/ns/shop/sa/cart"])),
    tls_error: { ...credentials(pod), maxVersion: "TLSv1.2" as const },
  };
  for (const options of Object.values(clients))
    expect(await read(sidecar(port, options))).toBe("closed");
  expect(refusals).toEqual(Object.keys(clients));
  expect(plane.openConnections).toBe(0);
});

test("a policy applies to the sidecar's identity", async () => {
  const rules = [{ from: [{ principals: ["mesh/ns/shop/sa/cart"] }], to: [], when: [] }];
  const authorization = { deny: [], allow: [{ policy: "default/p", rules }] };
  const { port } = await start({}, undefined, { authorization });
  expect(await read(sidecar(port))).toBe("220 ready");
  expect(await read(sidecar(port, credentials(own)))).toBe("closed");
});

test("a compromised root ends a sidecar's connection and its session", async () => {
  const { port, meshTls } = await start();
  const options: tls.ConnectionOptions = credentials(pod);
  const client = sidecar(port).on("session", (session) => Object.assign(options, { session }));
  expect(await read(client)).toBe("220 ready");
  expect(await read(sidecar(port, options))).toBe("220 ready");
  meshTls.setKeys({ identities: [own], trustBundle: [(await testCa()).anchor] });
  expect(await read(client)).toBe("closed");
  expect(await read(sidecar(port, options))).toBe("closed");
});

test("the mesh port shares a sidecar's TLS context, and retains its own protocols", async () => {
  const { port, meshPort, appPort } = await start();
  expect(await read(sidecar(port))).toBe("220 ready");
  const servername = SERVER_NAME.replace(/^\d+/, `${appPort}`);
  expect(await read(sidecar(meshPort, { ...credentials(pod), servername }))).toBe("closed");
  const agent = sidecar(meshPort, { ...credentials(pod), servername, ALPNProtocols: ["h2"] });
  expect(await read(agent)).toBe("220 ready");
});

test("a ListenerPolicy limits a sidecar's connection", async () => {
  const { port } = await start({ protocol: "http" }, createServer(echoHead), {
    listenerPolicies: [
      { name: "default/once", scope: {}, listeners: ["INBOUND"], settings: { requestsMax: 1 } },
    ],
  });
  expect(await request(sidecar(port))).toContain("connection: close");
});
