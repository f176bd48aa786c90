// Tests TLS session resumption with real sockets. Two data planes on one loop stand for two threads.
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from "bun:test";
import { once } from "node:events";
import { mkdtempSync, rmSync, utimesSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import tls from "node:tls";
import { SILENT_LOG } from "#agent/base/log.ts";
import { Loop } from "#agent/os/loop/loop.ts";
import { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { writeCredential } from "#test/support/gateway/credential-files.ts";
import { compileFor, GATEWAY_WORKLOAD, readAll } from "#test/support/gateway/gateway-mesh.ts";
import { realPlane } from "#test/support/mesh/real-proxy.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { ThreadGateways } from "./gateways.ts";
import { resumptionMemory } from "./resumption-memory.ts";
import { TlsTermination } from "./termination.ts";

const ca = await testCa();
const directory = mkdtempSync(`${tmpdir()}/ironmesh-resumption-`);
const bugs: unknown[] = [];
const clients: tls.TLSSocket[] = [];
let loop: Loop;
let port: number;
let otherPort: number;
let first: Thread;
let second: Thread;
let skippedMs = 0;

type Thread = ReturnType<typeof startThread>;
function startThread(index: number, memory: ReturnType<typeof resumptionMemory>) {
  const { plane } = realPlane(loop, "edge", {}, (bug) => bugs.push(bug));
  const deps = { loop, plane, log: SILENT_LOG, index, credentialDirs: [directory] };
  const termination = new TlsTermination({ ...deps, resumptionMemory: memory });
  const store = new ListenerStore({ thread: index, notifySocket: undefined, stored: [] }, loop);
  const gateways = new ThreadGateways({ ...deps, termination, store, listensIpv6: false });
  termination.mailbox.open();
  return { plane, gateways, mailbox: termination.mailbox };
}

beforeAll(async () => {
  loop = new Loop();
  loop.wallMs = () => Date.now() + skippedMs;
  await loop.start();
  await writeCredential(directory, "shop", ca, ["*.example.com"]);
  port = await freePort();
  otherPort = await freePort();
});
beforeEach(() => {
  const memory = resumptionMemory();
  first = startThread(0, memory);
  second = startThread(1, memory);
  skippedMs = 0;
  acceptOn(first);
});
afterEach(() => {
  for (const client of clients.splice(0)) client.destroy();
  for (const { gateways, mailbox } of [first, second]) {
    gateways.update([]);
    mailbox.close();
  }
  expect(bugs).toEqual([]);
});
afterAll(() => {
  loop.stop();
  rmSync(directory, { recursive: true });
});

/** Gives both threads a new snapshot. Only `listening` has the listeners. */
function acceptOn(listening: Thread, settings = "mode: SIMPLE"): void {
  const servers = [port, otherPort].map(
    (number) =>
      `{ port: { number: ${number}, name: p${number}, protocol: HTTPS }, hosts: ["*"], tls: { credentialName: shop, ${settings} } }`,
  );
  const yaml = `${GATEWAY_WORKLOAD.replace("serviceAccount", "proxyProtocol: true, $&")}
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec: { selector: { istio: ingressgateway }, servers: [${servers}] }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: shop }
spec:
  hosts: ["*"]
  gateways: [public]
  http:
    - directResponse: { status: 200 }
      headers: { response: { set: { x-client: "%DOWNSTREAM_REMOTE_ADDRESS%" } } }
`;
  const { snapshot } = compileFor("edge", { edge: "127.0.0.1" }, readAll(yaml));
  for (const thread of [first, second]) {
    thread.plane.swap(snapshot);
    thread.gateways.update(thread === listening ? (snapshot.gateways ?? []) : []);
  }
}

type Options = tls.ConnectionOptions & { readonly from?: string };

/** Sends one request, and leaves the connection open. */
async function visit({ from = "192.0.2.1", port: to = port, ...options }: Options) {
  const socket = net.connect(to, "127.0.0.1");
  await once(socket, "connect");
  await new Promise((sent) => socket.write(`PROXY TCP4 ${from} 192.0.2.9 4711 443\r\n`, sent));
  const client = tls.connect({ socket, servername: "a.example.com", ca: ca.pem, ...options });
  clients.push(client);
  let session: Buffer | undefined;
  client.on("session", (issued) => {
    session = issued;
  });
  client.write("GET / HTTP/1.1\r\nhost: a.example.com\r\n\r\n");
  const response = await new Promise((resolve) => {
    for (const event of ["data", "error", "close"]) client.on(event, resolve);
  });
  if (!Buffer.isBuffer(response)) return { handshake: "rejected", session };
  expect(`${response}`).toContain(`x-client: ${from}:4711`);
  await new Promise(setImmediate);
  return { handshake: client.isSessionReused() ? "resumed" : "full", session };
}

/** Makes a full handshake. The result connects again with its session. */
async function returningClient(options: Options = {}) {
  const { handshake, session } = await visit(options);
  expect(handshake).toBe("full");
  return async (changes: Options = {}) =>
    (await visit({ ...options, session, ...changes })).handshake;
}

for (const maxVersion of ["TLSv1.2", "TLSv1.3"] as const) {
  test(`${maxVersion}: a session resumes at another thread, with a new snapshot and a new address`, async () => {
    const again = await returningClient({ maxVersion });
    acceptOn(second);
    expect(await again()).toBe("resumed");
    expect(await again({ from: "192.0.2.2" })).toBe("resumed");
    expect([first.plane.openConnections, second.plane.openConnections]).toEqual([3, 0]);
  });

  test(`${maxVersion}: a session is bound to its server name, its port and its TLS settings`, async () => {
    const again = await returningClient({ maxVersion });
    expect(await again({ servername: "b.example.com" })).toBe("full");
    expect(await again({ port: otherPort })).toBe("full");
    expect(await again()).toBe("resumed");
    acceptOn(first, "mode: SIMPLE, cipherSuites: [ECDHE-ECDSA-AES128-GCM-SHA256]");
    expect(await again()).toBe("full");
  });

  test(`${maxVersion}: no session replaces a client certificate`, async () => {
    const anonymous = await returningClient({ maxVersion });
    acceptOn(first, "mode: MUTUAL");
    expect(await anonymous()).toBe("rejected");
    const { certificates, keyPem: key } = await testLeaf(ca, ["ann.example.com"]);
    const again = await returningClient({ maxVersion, cert: certificates.join("\n"), key });
    expect(await again()).toBe("full");
    expect(await again({ cert: undefined, key: undefined })).toBe("rejected");
  });
}

test("a session ends when the gateway's certificate expires", async () => {
  const again = await returningClient();
  skippedMs = 3_600_000;
  expect(await again()).toBe("full");
});

test("a session survives a reload of the same certificate, but not its replacement", async () => {
  const reload = (): void => {
    const serves = first.plane.view?.snapshot.gateways?.[0]?.serves;
    const settings = serves?.is === "tls" ? serves.servers[0]?.terms : undefined;
    const states: string[] = [];
    first.gateways.inspect([settings ?? []].flat(), (all) =>
      states.push(...all.map(({ is }) => is)),
    );
    expect(states).toEqual(["usable"]);
  };
  const again = await returningClient();
  utimesSync(`${directory}/shop/tls.crt`, 1, 1);
  reload();
  expect(await again()).toBe("resumed");
  await writeCredential(directory, "shop", ca, ["*.example.com"]);
  reload();
  expect(await again()).toBe("full");
});

test("a thread that stopped accepting receives no clients until it accepts again", async () => {
  const again = await returningClient();
  acceptOn(second);
  expect(await again()).toBe("resumed");
  first.mailbox.close();
  expect(await again()).toBe("full");
  first.mailbox.open();
  expect(await again()).toBe("resumed");
});

test("a thread that stops serves the client in transit", async () => {
  const again = await returningClient();
  acceptOn(second);
  first.mailbox.onReady = () => first.mailbox.close();
  expect(await again()).toBe("resumed");
});

test("many connections with one session spread over the threads", async () => {
  const again = await returningClient();
  acceptOn(second);
  for (let i = 0; i < 30; i++) await again();
  expect([first.plane.openConnections, second.plane.openConnections]).toEqual([21, 10]);
});
