// Sends each kind of call to the outside through the real Squid. test/deno runs this file too.
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { type ChildProcess, spawn } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { createServer as createTlsServer } from "node:https";
import { type AddressInfo, connect, createServer as createTcpServer, type Server } from "node:net";
import { tmpdir } from "node:os";
import { pipeline } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import { senderOf } from "#agent/audit/export/sinks.ts";
import { messageOf } from "#agent/base/errors.ts";
import { ConsulHttp } from "#agent/io/consul/http.ts";
import { type ClientTls, httpRequest, targetOf } from "#agent/io/http-client.ts";
import { Throttle } from "#agent/io/throttle.ts";
import { fetchKeys } from "#agent/pki/fetch-keys.ts";
import { providerFetch } from "#agent/pki/oidc/provider-fetch.ts";
import { termsOf } from "#registry/credentials/acme-order.ts";
import { download } from "#registry/plugins/download.ts";
import { PlatformClient } from "#registry/sources/platform-client.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { configureSquid, EXTERNAL, PROXY_LOGIN } from "#test/support/security/squid.ts";
import { type TestCa, testCa, testLeaf } from "#test/support/security/test-pki.ts";

const LIMITS = { timeoutMs: 20_000, bytesMax: 8_000_000 };
const KEY = generateKeyPairSync("ec", { namedCurve: "P-256" }).publicKey.export({ format: "jwk" });
const BODY = JSON.stringify({ keys: [KEY], meta: { termsOfService: "terms" } });
const VARIABLES = ["HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY", "SSL_CERT_FILE"];
const original = VARIABLES.map((name) => [name, process.env[name] ?? ""]);
const servers: Server[] = [];
const ports = { proxy: 0, tlsProxy: 0, http: 0, https: 0 };
let directory: string;
let squid: ChildProcess;
let originCa: TestCa;
let requests: { headers: IncomingMessage["headers"]; port: number | undefined }[];

async function listen(server: Server): Promise<number> {
  servers.push(server);
  await once(server.listen(0, "127.0.0.1"), "listening");
  return (server.address() as AddressInfo).port;
}

function respond(request: IncomingMessage, response: ServerResponse): void {
  requests.push({ headers: request.headers, port: request.socket.remotePort });
  if (request.url === "/downgrade") response.writeHead(302, { location: urlOf("http") });
  if (request.url === "/echo") request.pipe(response);
  else response.end(request.url === "/v1/logs" ? "" : BODY);
}

const urlOf = (scheme: "http" | "https", host = EXTERNAL.allowed) =>
  `${scheme}://${host}:${ports[scheme]}/`;
const useProxy = (url: string) => Object.assign(process.env, { HTTPS_PROXY: url, HTTP_PROXY: url });
/** Resolves with the body or the error's message. */
const get = (url: string, tls?: ClientTls, limits = LIMITS) =>
  httpRequest(targetOf(new URL(url), tls), limits).then(({ body }) => String(body), messageOf);

beforeAll(async () => {
  directory = mkdtempSync(`${tmpdir()}/ironmesh-squid-`);
  chmodSync(directory, 0o755);
  const companyCa = await testCa("company");
  originCa = await testCa("origin");
  writeFileSync(`${directory}/cas.pem`, `${companyCa.pem}\n${originCa.pem}`);
  const { certificates, keyPem: key } = await testLeaf(originCa, [
    ...Object.values(EXTERNAL),
    "localhost",
  ]);
  ports.https = await listen(createTlsServer({ cert: certificates[0], key }, respond));
  ports.http = await listen(createServer(respond));
  [ports.proxy, ports.tlsProxy] = [await freePort(), await freePort()];
  const { command, isReady } = await configureSquid({
    directory: `${directory}/squid`,
    address: "127.0.0.1",
    port: ports.proxy,
    tlsPort: ports.tlsProxy,
    companyCa,
  });
  squid = spawn(command[0] ?? "", command.slice(1), { stdio: "inherit" });
  while (!isReady() && squid.exitCode === null) await sleep(50);
});
beforeEach(() => {
  requests = [];
  useProxy(`http://${PROXY_LOGIN}@127.0.0.1:${ports.proxy}`);
  Object.assign(process.env, { NO_PROXY: "other.test", SSL_CERT_FILE: `${directory}/cas.pem` });
});
afterAll(async () => {
  Object.assign(process.env, Object.fromEntries(original));
  if (squid.kill()) await once(squid, "exit");
  for (const server of servers) server.close();
  rmSync(directory, { recursive: true });
});

const { signal } = new AbortController();
const noTimers = { after: () => ({ cancel: () => {} }) };
const RECORD = JSON.stringify({ time: new Date().toISOString() });
const CALLS: Record<string, (url: string) => Promise<boolean>> = {
  JWKS: async (url) => (await fetchKeys(url, { ...LIMITS, endpointsOf: () => [] })).ok,
  OIDC: async (url) => {
    const post = { method: "POST", body: new URLSearchParams({ code: "1" }) };
    return (await (await providerFetch(url, undefined)(`${url}echo`, post)).text()) === "code=1";
  },
  ACME: async (directory) => (await termsOf({ directory })) === "terms",
  Wasm: async (url) => (await download(new URL(url), 1_000, { signal })).status === 200,
  audit: async (url) => {
    const sink = { name: "siem", otlp: { url: `${url}v1/logs` } };
    const send = senderOf(
      sink,
      { logDir: "", source: "server" },
      { signal, credentials: () => undefined, throttle: new Throttle(0) },
    );
    return (await send([RECORD])) === 0;
  },
  source: async (url) => {
    const client = new PlatformClient({ headers: () => ({}), whenRefused: "" }, noTimers);
    const { chunks } = await client.open(new URL(url), { signal });
    return (await Array.fromAsync(chunks)).join("") === BODY;
  },
};
for (const [name, call] of Object.entries(CALLS))
  test(`${name} requests trust the host's CAs: in a tunnel, under inspection, and directly`, async () => {
    for (const host of [EXTERNAL.allowed, EXTERNAL.inspected, "localhost"])
      expect(await call(urlOf("https", host))).toBe(true);
    expect(requests.map(({ headers }) => "via" in headers)).toEqual([false, true, false]);
  });

test("Consul's client reuses its tunnel", async () => {
  const consul = new ConsulHttp({ url: urlOf("https") });
  for (const path of ["/1", "/2"]) expect((await consul.send({ path }, LIMITS)).text).toBe(BODY);
  consul.close();
  expect(requests[1]?.port).toBe(requests[0]?.port);
});

test("large bodies pass http and https proxies, and the server gets no proxy credentials", async () => {
  const body = "x".repeat(3_000_000);
  for (const proxy of [
    `${PROXY_LOGIN}@127.0.0.1:${ports.proxy}`,
    `https://${PROXY_LOGIN}@127.0.0.1:${ports.tlsProxy}`,
  ])
    for (const url of [urlOf("http"), urlOf("https")].map((base) => new URL("echo", base))) {
      useProxy(proxy);
      const response = await httpRequest({ ...targetOf(url), method: "PUT", body }, LIMITS);
      expect(response.body).toHaveLength(body.length);
      expect(requests.at(-1)?.headers.host).toBe(url.host);
      expect(requests.at(-1)?.headers["proxy-authorization"]).toBeUndefined();
    }
});

test("a server with another CA or name receives no request through a tunnel", async () => {
  expect(await get(urlOf("https", EXTERNAL.inspected), { ca: originCa.pem })).toMatch(
    /certificate/i,
  );
  expect(await get(urlOf("https"), { servername: "other.test" })).toContain("other.test");
  const tunnelToOrigin = createTcpServer((socket) =>
    socket.once("data", () => {
      socket.write("HTTP/1.1 200 OK\r\n\r\n");
      pipeline(socket, connect(ports.https, "127.0.0.1"), socket, () => {});
    }),
  );
  useProxy(`127.0.0.1:${await listen(tunnelToOrigin)}`);
  for (const host of ["192.0.2.1", "[2001:db8::1]", "third.test"])
    expect(await get(urlOf("https", host))).toContain("does not match");
  expect(requests).toEqual([]);
});

test("a redirect to plain HTTP is rejected through a proxy too", async () => {
  const keys = await fetchKeys(`${urlOf("https")}downgrade`, { ...LIMITS, endpointsOf: () => [] });
  expect(JSON.stringify(keys)).toContain("which is not https");
});

test("a refusal names the proxy and the next action, but not the password", async () => {
  // On its inspecting port, Squid would accept the tunnel and deny the request in it.
  useProxy(`https://${PROXY_LOGIN}@127.0.0.1:${ports.tlsProxy}`);
  expect(await get(urlOf("https", EXTERNAL.denied))).toMatch(/HTTPS_PROXY.*403.*NO_PROXY/);
  useProxy(`http://mesh:wrong@127.0.0.1:${ports.proxy}`);
  for (const scheme of ["http", "https"] as const)
    expect(await get(urlOf(scheme))).toBe(
      `the proxy 127.0.0.1:${ports.proxy} (${scheme.toUpperCase()}_PROXY): status 407 for ${EXTERNAL.allowed}:${ports[scheme]}; check the user and password in its URL`,
    );
});

test("the connection to a silent or hostile proxy is closed", async () => {
  for (const [reply, reason] of [
    ["", "1000 ms through the proxy"],
    ["HTTP/1.1 200 OK\r\n\r\n", "1000 ms through the proxy"],
    ["x".repeat(20_000), "malformed"],
    ["HTTP/1.1 200 OK\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", "malformed"],
  ] as const) {
    const { promise: closed, resolve } = Promise.withResolvers();
    const proxy = createTcpServer((socket) =>
      socket.on("close", resolve).on("error", resolve).resume().write(reply),
    );
    useProxy(`127.0.0.1:${await listen(proxy)}`);
    const limits = reason === "malformed" ? LIMITS : { ...LIMITS, timeoutMs: 1_000 };
    expect(await get(urlOf("https"), {}, limits)).toContain(reason);
    await closed;
  }
});
