// Tests TLS origination to external services on real sockets, for each `tls` setting of a
// DestinationRule.
import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer as createPlainServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createServer, type Server, type TLSSocket } from "node:tls";
import { Loop } from "#agent/os/loop/loop.ts";
import { compileDocuments } from "#test/support/mesh/document-mesh.ts";
import { realPlane } from "#test/support/mesh/real-proxy.ts";
import {
  type TestCa,
  type TestLeaf,
  testCa,
  testLeaf,
  testRevocations,
} from "#test/support/security/test-pki.ts";
import { tlsClientInfo } from "#test/support/security/tls-client-info.ts";

const HERE = "127.0.0.1";
const loop = new Loop();
const directory = mkdtempSync(join(tmpdir(), "outside-tls-"));
const fileOf = (name: string): string => join(directory, name);
const bugs: unknown[] = [];
const local = realPlane(loop, "client-vm", {}, (error) => bugs.push(error), undefined, [directory]);
let ca: TestCa;
let client: TestLeaf;
let server: Server;
let port = 0;
/** How many connections the server has seen. */
let accepted = 0;

/** Responds to each request with the SNI, the client's certificate and the ALPN protocol. */
function respond(socket: TLSSocket): void {
  accepted++;
  const body = `${tlsClientInfo(socket)} ${socket.alpnProtocol}`;
  socket.on("error", () => {});
  socket.on("data", (bytes) => {
    if (bytes.toString().startsWith("GET"))
      socket.write(`HTTP/1.1 200 OK\r\ncontent-length: ${body.length}\r\n\r\n${body}`);
    else socket.end(body);
  });
}

async function serveAs(names: readonly string[]): Promise<TestLeaf> {
  const leaf = await testLeaf(ca, names);
  server?.close();
  server = createServer(
    {
      key: leaf.keyPem,
      cert: leaf.certificates.join("\n"),
      ca: ca.pem,
      requestCert: true,
      rejectUnauthorized: false,
      ALPNProtocols: ["http/1.1"],
    },
    respond,
  );
  server.on("tlsClientError", () => {});
  await new Promise<void>((resolve) => server.listen(0, HERE, () => resolve()));
  ({ port } = server.address() as { port: number });
  return leaf;
}

beforeAll(async () => {
  await loop.start();
  ca = await testCa();
  client = await testLeaf(ca, ["spiffe://client"]);
  writeFileSync(fileOf("ca.pem"), ca.pem);
  writeFileSync(fileOf("other.pem"), (await testCa("other")).pem);
  writeFileSync(fileOf("client.pem"), client.certificates.join("\n"));
  writeFileSync(fileOf("client.key"), client.keyPem);
});
afterAll(() => {
  server.close();
  loop.stop();
  rmSync(directory, { recursive: true });
  expect(bugs).toEqual([]);
});

/**
 * Applies a rule. `tls` is one line of YAML, in which `$` stands for the files' directory. `entry`
 * is an extra field of the ServiceEntry.
 */
function runRule(tls: string, entry = "", host = "api.example", address = HERE): void {
  const { client: snapshot } = compileDocuments(`
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: out }
spec:
  hosts: ["${host}"]
  resolution: STATIC
  ports:
    - { number: 80, name: http, protocol: HTTP, targetPort: ${port} }
    ${address.startsWith("unix:") ? "" : `- { number: 5000, name: tcp, protocol: TCP, targetPort: ${port} }`}
  endpoints: [{ address: "${address}" }]
  ${entry}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: out }
spec: { host: "${host}", trafficPolicy: { tls: ${tls.replaceAll("$", directory)} } }
`);
  local.plane.swap(snapshot);
}

/** Calls the service. Returns the response body, or the status of the agent's local reply. */
function request(host = "api.example", at = 80): Promise<string> {
  const service = local.plane.view?.snapshot.services.find((one) => one.isExternal);
  const entrance = local.listen("outbound", { address: service?.vip4 ?? "", port: at }, 0);
  return new Promise((resolve) => {
    let text = "";
    const socket = connect(entrance, HERE, () => {
      socket.write(at === 80 ? `GET / HTTP/1.1\r\nhost: ${host}\r\n\r\n` : "hello");
    });
    socket.on("data", (bytes) => {
      text += bytes;
      const [head = "", body = ""] = text.split("\r\n\r\n");
      if (at !== 80 || body === "") return;
      socket.destroy();
      resolve(head.startsWith("HTTP/1.1 200") ? body : head.slice(9, 12));
    });
    socket.on("close", () => resolve(text));
    socket.on("error", () => resolve("reset"));
  });
}

const CA = "caCertificates: $/ca.pem";
const EXPECTED = "api.example nobody http/1.1";

test("a plaintext client reaches a TLS-only server with the rule, and not without it", async () => {
  await serveAs(["api.example"]);
  runRule(`{ mode: SIMPLE, ${CA} }`);
  expect(await request()).toBe(EXPECTED);
  expect(await request("api.example", 5000)).toBe("api.example nobody false");
  runRule("{ mode: DISABLE }");
  expect(await request()).toBe("503");
});

test("the server must present a certificate from a trusted CA with an expected name", async () => {
  await serveAs(["api.example", "*.w.example", "spiffe://x/y", HERE]);
  for (const [tls, expected] of [
    [`{ mode: SIMPLE, ${CA} }`, EXPECTED],
    ["{ mode: SIMPLE }", "503"], // The host does not trust the test CA.
    ["{ mode: SIMPLE, caCertificates: $/other.pem }", "503"],
    ["{ mode: SIMPLE, caCertificates: $/nowhere.pem }", "503"],
    ["{ mode: SIMPLE, insecureSkipVerify: true }", EXPECTED],
    [`{ mode: SIMPLE, ${CA}, sni: other.example }`, "503"],
    [`{ mode: SIMPLE, ${CA}, sni: a.w.example }`, "a.w.example nobody http/1.1"],
    [`{ mode: SIMPLE, ${CA}, sni: a.b.w.example }`, "503"],
    [`{ mode: SIMPLE, ${CA}, subjectAltNames: [other.example] }`, "503"],
    [`{ mode: SIMPLE, ${CA}, subjectAltNames: [other.example, "spiffe://x/y"] }`, EXPECTED],
    [`{ mode: SIMPLE, ${CA}, subjectAltNames: ["spiffe://x"] }`, "503"],
    [`{ mode: SIMPLE, ${CA}, subjectAltNames: [${HERE}] }`, EXPECTED],
  ] as const) {
    runRule(tls);
    expect([tls, await request()]).toEqual([tls, expected]);
  }
});

test("a ServiceEntry's subjectAltNames apply if the rule has none", async () => {
  await serveAs(["api.example"]);
  const entry = "subjectAltNames: [other.example]";
  runRule(`{ mode: SIMPLE, ${CA} }`, entry);
  expect(await request()).toBe("503");
  runRule(`{ mode: SIMPLE, ${CA}, subjectAltNames: [api.example] }`, entry);
  expect(await request()).toBe(EXPECTED);
});

test("a revoked certificate is rejected if caCrl names the list", async () => {
  const { certificates } = await serveAs(["api.example"]);
  for (const [revoked, expected] of [
    [[], EXPECTED],
    [certificates, "503"],
  ] as const) {
    const name = `${revoked.length}.crl`;
    writeFileSync(fileOf(name), await testRevocations(ca, revoked));
    runRule(`{ mode: SIMPLE, ${CA}, caCrl: $/${name} }`);
    expect(await request()).toBe(expected);
  }
});

test("an open connection is reset when the CRL file revokes its server", async () => {
  const { certificates } = await serveAs(["api.example"]);
  const replaceCrl = async (revoked: readonly string[]): Promise<void> => {
    writeFileSync(fileOf("new"), await testRevocations(ca, revoked));
    renameSync(fileOf("new"), fileOf("changing.crl"));
  };
  await replaceCrl([]);
  runRule(`{ mode: SIMPLE, ${CA}, caCrl: $/changing.crl }`);
  const closed = new Promise((resolve) =>
    server.once("secureConnection", (socket) => socket.once("close", resolve)),
  );
  expect(await request()).toBe(EXPECTED);
  await replaceCrl(certificates);
  await closed;
  expect(await request()).toBe("503");
});

test("a pooled connection is not reused shortly before its server's certificate ends", async () => {
  await serveAs(["api.example"]);
  runRule(`{ mode: SIMPLE, ${CA} }`);
  const before = accepted;
  expect([await request(), await request(), accepted - before]).toEqual([EXPECTED, EXPECTED, 1]);
  const now = spyOn(Date, "now").mockReturnValue(Date.now() + 3_550_000);
  expect(await request().finally(() => now.mockRestore())).toBe(EXPECTED);
  expect(accepted - before).toBe(2);
});

test("proxyProtocol sends its header before the TLS handshake", async () => {
  await serveAs(["api.example"]);
  const received: string[] = [];
  const behind = port;
  const balancer = createPlainServer((socket) => {
    socket.on("error", () => {});
    socket.once("data", (bytes: Buffer) => {
      const end = bytes.indexOf("\r\n") + 2;
      received.push(bytes.toString("latin1", 0, end));
      socket.unshift(bytes.subarray(end));
      const on = connect(behind, HERE).on("error", () => {});
      socket.pipe(on).pipe(socket);
    });
  });
  await new Promise<void>((resolve) => balancer.listen(0, HERE, () => resolve()));
  ({ port } = balancer.address() as { port: number });
  const tls = `{ mode: SIMPLE, ${CA} }`;
  runRule(`${tls}, proxyProtocol: {}`);
  expect(await request()).toBe(EXPECTED);
  expect(await request("api.example", 5000)).toBe("api.example nobody false");
  expect(received[0]).toMatch(/^PROXY TCP4 \S+ \S+ \d+ 80\r\n$/);
  expect(received[1]).toMatch(/^PROXY TCP4 \S+ \S+ \d+ 5000\r\n$/);
  runRule(tls);
  expect(await request()).toBe("503"); // The balancer reads the ClientHello as the header.
  balancer.close();
});

test("a server that does not speak TLS gets no request", async () => {
  let received = "";
  const plain = createPlainServer((socket) => {
    socket.on("error", () => {});
    socket.on("data", (bytes) => {
      received += bytes.toString("latin1");
      socket.end("HTTP/1.1 400 Bad Request\r\n\r\n");
    });
  });
  await new Promise<void>((resolve) => plain.listen(0, HERE, () => resolve()));
  ({ port } = plain.address() as { port: number });
  runRule(`{ mode: SIMPLE, ${CA} }`);
  expect(await request()).toBe("503");
  expect(received).not.toContain("GET");
  plain.close();
});

test("SNI follows each request's Host, and each Host has its own connections", async () => {
  await serveAs(["api.example", "*.w.example"]);
  runRule(`{ mode: SIMPLE, ${CA} }`);
  const before = accepted;
  for (const host of ["a.w.example", "A.W.example:80", "b.w.example", "a.w.example"])
    expect(await request(host)).toBe(`${host.slice(0, 11).toLowerCase()} nobody http/1.1`);
  expect(accepted - before).toBe(2);
  expect(await request("elsewhere.example")).toBe("503");
  expect(await request("api.example")).toBe(EXPECTED);
});

test("MUTUAL presents the client certificate, and reloads it when its files are replaced", async () => {
  await serveAs(["api.example"]);
  const files = "clientCertificate: $/client.pem, privateKey: $/client.key";
  runRule(`{ mode: MUTUAL, ${CA}, ${files} }`);
  expect(await request()).toBe("api.example URI:spiffe://client http/1.1");
  const next = await testLeaf(ca, ["spiffe://next"]);
  for (const [name, text] of [
    ["client.key", next.keyPem],
    ["client.pem", next.certificates.join("\n")],
  ] as const) {
    writeFileSync(fileOf("new"), text);
    renameSync(fileOf("new"), fileOf(name));
  }
  await new Promise((resolve) => setTimeout(resolve, 1_100));
  expect(await request("api.example", 5000)).toBe("api.example URI:spiffe://next false");
});

test("credentialName provides the CA, certificate and key", async () => {
  await serveAs(["api.example"]);
  const { keyPem, certificates } = await testLeaf(ca, ["spiffe://named"]);
  mkdirSync(fileOf("partner"));
  writeFileSync(fileOf("partner/ca.crt"), ca.pem);
  writeFileSync(fileOf("partner/tls.crt"), certificates.join("\n"));
  writeFileSync(fileOf("partner/tls.key"), keyPem);
  for (const [tls, expected] of [
    ["{ mode: SIMPLE, credentialName: partner }", EXPECTED],
    ["{ mode: SIMPLE }", "503"],
    ["{ mode: SIMPLE, credentialName: nowhere }", "503"],
    ["{ mode: MUTUAL, credentialName: partner }", "api.example URI:spiffe://named http/1.1"],
  ] as const) {
    runRule(tls);
    expect([tls, await request()]).toEqual([tls, expected]);
  }
});

test("an endpoint may be a Unix socket, with a path or an abstract name", async () => {
  const servers = [fileOf("app.sock"), "\0ironmesh-test"].map((path) =>
    createPlainServer((socket) => {
      socket.on("error", () => {});
      socket.on("data", () => socket.write("HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nunix"));
    }).listen(path),
  );
  for (const [address, expected] of [
    [`unix://${fileOf("app.sock")}`, "unix"],
    ["unix://@ironmesh-test", "unix"],
    [`unix://${fileOf("none.sock")}`, "503"],
  ] as const) {
    runRule("{ mode: DISABLE }", "", "api.example", address);
    expect([address, await request()]).toEqual([address, expected]);
  }
  for (const one of servers) one.close();
});
