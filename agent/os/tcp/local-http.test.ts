// Tests the HTTP server of the admin socket and the metrics port.
import { afterAll, expect, test } from "bun:test";
import { existsSync, mkdtempSync, rmSync, statSync } from "node:fs";
import { connect, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CannotListen } from "#agent/os/loop/listen-error.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { BACKLOG, listenLocally, listenOn } from "./listening-socket.ts";
import { type LocalServer, serveLocally } from "./local-http.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-local-"));
afterAll(() => rmSync(directory, { recursive: true }));
const respondWith = (body: string) => () => ({ status: 200, contentType: "text/plain", body });
const GET = "GET / HTTP/1.1\r\nhost: agent\r\n\r\n";
const unix = (name: string): string => join(directory, name);

/** Opens a keep-alive connection. `request` sends one request on it. */
async function openConnection(
  path: string,
): Promise<{ readonly ended: Promise<void>; request(): Promise<string> }> {
  const socket = connect({ path });
  await new Promise<void>((resolve) => socket.once("connect", () => resolve()));
  const ended = new Promise<void>((resolve) => socket.once("end", () => resolve()));
  return {
    ended,
    request: () =>
      new Promise((resolve) => {
        socket.once("data", (bytes) => resolve(bytes.toString().split("\r\n\r\n")[1] ?? ""));
        socket.write(GET);
      }),
  };
}

test("the admin socket has mode 0660, supports keep-alive, and replaces a stale socket file", async () => {
  const path = unix("admin.sock");
  serveLocally(listenLocally(path), respondWith("first")).close();
  const server = serveLocally(listenLocally(path), respondWith("second"));
  expect(statSync(path).mode & 0o777).toBe(0o660);
  const client = await openConnection(path);
  for (let i = 0; i < 3; i++) expect(await client.request()).toBe("second");
  server.close();
});

test("a closing server ends idle connections, serves pending and first requests, and leaves the socket to its successor", async () => {
  const path = unix("handed.sock");
  const requested = Promise.withResolvers<void>();
  const old = Promise.withResolvers<string>();
  let requests = 0;
  const first: LocalServer = serveLocally(listenLocally(path), async () => {
    if (requests++ === 0) return respondWith("at once")();
    requested.resolve();
    return respondWith(await old.promise)();
  });
  const [idle, busy, late] = [
    await openConnection(path),
    await openConnection(path),
    await openConnection(path),
  ];
  expect(await idle.request()).toBe("at once");
  const response = busy.request();
  await requested.promise;
  // Duplicates the descriptor, as another process would have its own for the same socket.
  const { openLibrary } = await import("#agent/os/sys/ffi.ts");
  const second = serveLocally(
    openLibrary("libc.so.6", { dup: "i32 i32" }).dup(first.fd),
    respondWith("new"),
  );
  first.close();
  await idle.ended;
  old.resolve("old");
  expect(await Promise.all([response, late.request()])).toEqual(["old", "old"]);
  await Promise.all([busy.ended, late.ended]);
  expect(existsSync(path)).toBe(true);
  for (let i = 0; i < 3; i++) expect(await (await openConnection(path)).request()).toBe("new");
  second.close();
});

test("a whole backlog of requests is served, as after a stall of the thread", async () => {
  const port = await freePort();
  const fd = listenOn("127.0.0.1", port);
  const sockets = Array.from({ length: BACKLOG }, () => connect(port, "127.0.0.1"));
  await Promise.all(sockets.map((socket) => new Promise((resolve) => socket.write(GET, resolve))));
  const server = serveLocally(fd, respondWith("ready"));
  const responses = await Promise.all(
    sockets.map(
      (socket) =>
        new Promise((resolve) =>
          socket.on("data", resolve).on("error", resolve).on("close", resolve),
        ),
    ),
  );
  for (const socket of sockets) socket.destroy();
  server.close();
  expect(responses.map(String).filter((text) => !text.startsWith("HTTP/1.1 200"))).toEqual([]);
});

test("clients that send no request or read no response do not block others", async () => {
  const path = unix("crowded.sock");
  const server = serveLocally(listenLocally(path), respondWith("x".repeat(4_000_000)));
  const open = (text: string): Promise<Socket> =>
    new Promise((resolve) => {
      const socket = connect({ path });
      socket.on("error", () => {}).pause();
      socket.once("connect", () => socket.write(text, () => resolve(socket)));
    });
  const slowClients = [];
  for (let i = 0; i < 200; i++) slowClients.push(await open(i % 2 === 0 ? "GET /" : GET));
  const reader = (
    await open("GET / HTTP/1.1\r\nhost: agent\r\nconnection: close\r\n\r\n")
  ).resume();
  let bytes = 0;
  reader.on("data", (part) => {
    bytes += part.length;
  });
  await new Promise((resolve) => reader.once("end", resolve));
  expect(bytes).toBeGreaterThan(4_000_000);
  for (const socket of slowClients) socket.destroy();
  server.close();
});

test("a port in use and an overlong socket path give clear errors", async () => {
  const { createServer } = await import("node:net");
  const occupant = createServer();
  await new Promise<void>((resolve) => occupant.listen(0, "127.0.0.1", resolve));
  const { port } = occupant.address() as { port: number };
  expect(() => listenOn("127.0.0.1", port)).toThrow(CannotListen);
  occupant.close();
  expect(() => listenLocally(unix("x".repeat(120)))).toThrow("108 bytes");
});

test("a streamed body arrives whole, compressed if the client accepts that", async () => {
  const port = await freePort();
  async function* body() {
    for (let i = 0; i < 20; i++) yield "x".repeat(50_000);
  }
  const server = serveLocally(listenOn("127.0.0.1", port), () => ({
    status: 200,
    contentType: "text/plain",
    body: body(),
  }));
  for (const [accepted, encoding] of [
    ["gzip, br", "gzip"],
    ["gzip;q=0", null],
    ["identity", null],
  ] as const) {
    const reply = await fetch(`http://127.0.0.1:${port}/`, {
      headers: { "accept-encoding": accepted },
    });
    expect([reply.headers.get("content-encoding"), (await reply.text()).length]).toEqual([
      encoding,
      1_000_000,
    ]);
  }
  server.close();
});

test("a ninth streamed response aborts the oldest one, and is sent whole", async () => {
  const port = await freePort();
  const mayEnd = Promise.withResolvers<void>();
  async function* body() {
    yield "first ";
    await mayEnd.promise;
    yield "last";
  }
  const server = serveLocally(listenOn("127.0.0.1", port), () => ({
    status: 200,
    contentType: "text/plain",
    body: body(),
  }));
  const texts: Promise<string>[] = [];
  for (let i = 0; i < 9; i++) {
    const headers = { "accept-encoding": "identity" };
    const reply = await fetch(`http://127.0.0.1:${port}/`, { headers });
    texts.push(reply.text().catch(() => "cut"));
  }
  mayEnd.resolve();
  expect(await Promise.all(texts)).toEqual(["cut", ...Array(8).fill("first last")]);
  server.close();
});
