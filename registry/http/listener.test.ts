// Tests the config server's TLS listener: timeouts, connection limits and certificate rotation.
import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { connect as connectTcp, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect, type TLSSocket } from "node:tls";
import { continueInBatches } from "#agent/os/tcp/accept-in-batches.ts";
import { CaFiles } from "#registry/ca/ca-files.ts";
import { Issuer } from "#registry/ca/issuer.ts";
import { Listener, type TlsCredentials } from "./listener.ts";

const TIMEOUT_MS = 100;
/** Longer than a test may take. */
const NEVER_MS = 3_600_000;
let directory: string;
let issuer: Issuer;
let listener: Listener;
let port: number;
/** Whether connections get a handshake. */
let isOpen = true;

async function credentials(): Promise<TlsCredentials> {
  const { keyPem, certificates } = await issuer.issueServer({ dns: [], ips: ["127.0.0.1"] });
  const { trustBundle } = issuer;
  return {
    keyPem,
    chainPem: [...certificates, issuer.rootPem],
    trustDomain: "mesh.test",
    trustBundle,
  };
}

beforeEach(async () => {
  directory = mkdtempSync(join(tmpdir(), "ironmesh-listener-"));
  const files = new CaFiles(directory);
  issuer = await Issuer.open("mesh.test", { files, nowMs: () => Date.now() });
  await listen(TIMEOUT_MS);
});
async function listen(
  timeoutMs: number,
  more: { readonly connectionsMax?: number; readonly handshakeTimeoutMs?: number } = {},
): Promise<void> {
  listener = new Listener(
    {
      credentials: await credentials(),
      handshakeTimeoutMs: timeoutMs,
      requestTimeoutMs: timeoutMs,
      ...more,
    },
    {
      fetch: async (request) => new Response(String((await request.arrayBuffer()).byteLength)),
      upgrade: (_request, socket) => socket.end(),
      continueInBatches,
      admits: () => isOpen,
    },
  );
  ({ port } = await listener.listen("127.0.0.1", 0));
}
afterEach(async () => {
  await listener.close();
  rmSync(directory, { recursive: true });
});

const dial = (): Promise<TLSSocket> =>
  new Promise((resolve, reject) => {
    const ca = [...issuer.trustBundle];
    const socket = connect({ host: "127.0.0.1", port, ca }, () => resolve(socket));
    socket.on("error", reject);
  });

const closed = (socket: Socket): Promise<string> =>
  new Promise((resolve) => {
    let text = "";
    socket.on("data", (data: Buffer) => {
      text += data.toString();
    });
    socket.on("error", () => undefined);
    socket.on("close", () => resolve(text));
  });

test("a client that stalls is disconnected in the head, in the body and between requests", async () => {
  await listener.close();
  await listen(TIMEOUT_MS, { handshakeTimeoutMs: NEVER_MS });
  const head = "POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 5\r\n";
  for (const begun of ["", "POST / HT", head, `${head}\r\nab`]) {
    const socket = await dial();
    if (begun !== "") socket.write(begun);
    expect(await closed(socket)).toBe("");
  }
  const patient = await dial();
  patient.write(`${head}\r\nabcde`);
  expect(await closed(patient)).toContain("200 OK");
});

test("no session ticket is issued, because a resumed session would outlive its certificate", async () => {
  await listener.close();
  await listen(10_000); // A handshake on a loaded machine may take longer than TIMEOUT_MS.
  const socket = await dial();
  let tickets = 0;
  socket.on("session", () => tickets++);
  socket.write("POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
  expect(await closed(socket)).toContain("200 OK");
  expect(tickets).toBe(0);
});

test("a client that never begins its handshake is disconnected", async () => {
  expect(await closed(connectTcp(port, "127.0.0.1"))).toBe("");
});

test("idle connections from one address do not lock other hosts out", async () => {
  await listener.close();
  await listen(10_000, { connectionsMax: 16 });
  const silent = await Promise.all(
    Array.from({ length: 60 }, async () => {
      const socket = connectTcp({ host: "127.0.0.1", port, localAddress: "127.0.0.2" });
      socket.on("error", () => {});
      await new Promise<void>((resolve) => socket.once("connect", () => resolve()));
      return socket;
    }),
  );
  for (let i = 0; i < 20; i++) {
    const host = await dial();
    host.write("GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    expect(await closed(host)).toContain("200 OK");
  }
  for (const socket of silent) socket.destroy();
});

test("an address over its limit is disconnected before the handshake, and its open connections survive", async () => {
  await listener.close();
  await listen(10_000);
  const before = await dial();
  isOpen = false;
  const outcome = dial().then(
    () => "open",
    () => "cut",
  );
  expect(await outcome).toBe("cut");
  isOpen = true;
  before.write("GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
  expect(await closed(before)).toContain("200 OK");
});

test("a renewed certificate is served to new connections at once, and open ones survive", async () => {
  await listener.close();
  await listen(10_000); // Issuing a certificate on a loaded machine takes longer than TIMEOUT_MS.
  const before = await dial();
  const next = await credentials();
  listener.rotate(next);
  const after = await dial();
  expect(after.getPeerX509Certificate()?.serialNumber).not.toBe(
    before.getPeerX509Certificate()?.serialNumber,
  );
  before.write("GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
  expect(await closed(before)).toContain("200 OK");
  after.destroy();
});
