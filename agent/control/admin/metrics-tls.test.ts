// Tests mTLS authentication of scrapers on the metrics port.

import { afterAll, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { connect as connectPlain } from "node:net";
import { connect } from "node:tls";
import { SILENT_LOG } from "#agent/base/log.ts";
import { listenOn } from "#agent/os/tcp/listening-socket.ts";
import { serveLocally } from "#agent/os/tcp/local-http.ts";
import { RevocationList } from "#agent/pki/revocation-list.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { stateFilesIn } from "#test/support/base/state-files.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { type TestLeaf, testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { MetricsTls } from "./metrics-tls.ts";

const idOf = (account: string) => [`spiffe://cluster.local/ns/monitoring/sa/${account}`];
const root = await testCa();
const timers = new VirtualClock();
let aheadMs = 0;
const list = new RevocationList();
const tls = new MetricsTls(
  { metricsScrapers: ["monitoring/prometheus"] },
  {
    control: () => undefined,
    revocations: { list },
    files: stateFilesIn("/nonexistent"),
    clock: { nowMs: () => timers.nowMs(), wallMs: () => Date.now() + aheadMs },
    timers,
    log: SILENT_LOG,
  },
);
tls.useKeys({ identities: [await testLeaf(root, idOf("host"))], trustBundle: [root.anchor] });
const port = await freePort();
const server = serveLocally(
  listenOn("127.0.0.1", port),
  (_method, target, socket) =>
    tls.authorize(socket, target) ?? { status: 200, contentType: "text/plain", body: "" },
  tls.makeListener,
);
afterAll(() => {
  server.close();
  tls.stop();
});

/** Returns a function that sends one request on the connection. It resolves to the status, or to "closed". */
function client(leaf?: TestLeaf): (path?: string) => Promise<string> {
  const own = leaf && { cert: leaf.certificates.join(""), key: leaf.keyPem };
  const socket = connect({ host: "127.0.0.1", port, rejectUnauthorized: false, ...own });
  socket.on("error", () => socket.destroy());
  return (path = "/metrics") =>
    new Promise((resolve) => {
      socket.once("data", (bytes) => resolve(bytes.toString().slice(9, 12)));
      socket.once("close", () => resolve("closed"));
      socket.write(`GET ${path} HTTP/1.1\r\nhost: agent\r\n\r\n`);
    });
}

test("reading metrics requires a valid mesh certificate of a listed service account", async () => {
  expect(await client(await testLeaf(root, idOf("prometheus")))()).toBe("200");
  expect(await client()("/healthz/ready")).toBe("200");
  expect(await client()("/healthz/ready/../../metrics")).toBe("403");
  for (const leaf of [
    undefined,
    await testLeaf(root, idOf("other")),
    await testLeaf(root, ["spiffe://other.example/ns/monitoring/sa/prometheus"]),
    await testLeaf(root, idOf("prometheus"), -60_000),
    await testLeaf(await testCa(), idOf("prometheus")),
  ])
    expect(await client(leaf)()).toMatch(/^(?:403|closed)$/);
});

test("a keep-alive connection closes when its certificate has expired", async () => {
  const request = client(await testLeaf(root, idOf("prometheus")));
  expect(await request()).toBe("200");
  aheadMs = 7_200_000;
  const status = await request();
  aheadMs = 0;
  expect(status).toBe("closed");
});

test("a keep-alive connection closes when its certificate is revoked", async () => {
  const leaf = await testLeaf(root, idOf("prometheus"));
  const request = client(leaf);
  expect(await request()).toBe("200");
  const id = new X509Certificate(leaf.certificates[0] ?? "").serialNumber
    .toLowerCase()
    .slice(0, 20);
  list.add(`${"A".repeat(86)} revoke ${id} 1 1 removed vm1 * 0`);
  expect(await request()).toBe("closed");
});

test("idle clients do not block a scraper, and are closed", async () => {
  const closed: Promise<unknown>[] = [];
  for (let i = 0; i < 65; i++) {
    const socket = connectPlain(port, "127.0.0.1").on("error", () => socket.destroy());
    closed.push(new Promise((resolve) => socket.resume().once("close", resolve)));
    await once(socket, "connect");
  }
  await closed[0];
  expect(await client(await testLeaf(root, idOf("prometheus")))()).toBe("200");
  timers.pass(5_000);
  await Promise.all(closed);
});

test("handshakes continue with the latest keys after the port pauses between batches", async () => {
  const next = await testCa();
  tls.useKeys({ identities: [await testLeaf(next, idOf("host"))], trustBundle: [next.anchor] });
  const leaf = await testLeaf(next, idOf("prometheus"));
  const statuses = await Promise.all(Array.from({ length: 50 }, () => client(leaf)()));
  expect([...new Set(statuses)]).toEqual(["200"]);
  expect(await client(await testLeaf(root, idOf("prometheus")))()).not.toBe("200");
});
