import { afterEach, expect, test } from "bun:test";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { createServer, type Server, type TLSSocket } from "node:tls";
import { testServerPem } from "#test/support/security/test-pki.ts";
import { type ClientTls, httpRequest, targetOf } from "./http-client.ts";

const [pem, otherPem] = [await testServerPem(["localhost"]), await testServerPem(["localhost"])];
const TRUSTED = { ca: pem.certificatePem };
const LIMITS = { timeoutMs: 30_000, bytesMax: 5 };
const responseOf = (length: number, body: string): string =>
  `HTTP/1.1 200 OK\r\ncontent-length: ${length}\r\n\r\n${body}`;

let server: Server | undefined;
afterEach(() => void server?.close());

/** `requests` collects the first bytes that the server receives on each connection. */
async function serve(respond: (socket: TLSSocket) => void) {
  const requests: string[] = [];
  server = createServer({ key: pem.keyPem, cert: pem.certificatePem }, (socket) => {
    socket.on("error", () => undefined);
    socket.once("data", (bytes) => {
      requests.push(String(bytes));
      respond(socket);
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const origin = `https://localhost:${(server.address() as AddressInfo).port}`;
  const get = (path: string, tls: ClientTls, limits = LIMITS) =>
    httpRequest(targetOf(new URL(path, origin), tls), limits);
  return { requests, get };
}

test.each<[string, ClientTls]>([
  ["another CA", { ca: otherPem.certificatePem }],
  ["another name", { ...TRUSTED, servername: "other.example" }],
  ["a rejected identity", { ...TRUSTED, checkServerIdentity: () => new Error("wrong identity") }],
  [
    "another CA and an attempt to skip the check",
    { ca: otherPem.certificatePem, rejectUnauthorized: false } as ClientTls,
  ],
])("a server with %s receives no byte of the request", async (_, tls) => {
  const { requests, get } = await serve((socket) => socket.end(responseOf(5, "hello")));
  await expect(get("/secret", tls)).rejects.toMatchObject({ code: "no_response" });
  expect(String((await get("/later", TRUSTED)).body)).toBe("hello");
  expect(requests.map((text) => text.split(" ")[1])).toEqual(["/later"]);
});

test.each<[string, (socket: TLSSocket) => void, number]>([
  ["too_large", (socket) => socket.write(responseOf(600, "hello!")), 30_000],
  ["truncated", (socket) => socket.end(responseOf(5, "hel")), 30_000],
  ["timeout", (socket) => socket.write(responseOf(5, "hel")), 1_000],
])(
  "an unfinished body gives %s, and the connection is closed",
  async (code, respond, timeoutMs) => {
    const closed = Promise.withResolvers<unknown>();
    const { get } = await serve((socket) => respond(socket.on("close", closed.resolve)));
    await expect(get("/", TRUSTED, { ...LIMITS, timeoutMs })).rejects.toMatchObject({ code });
    await closed.promise;
  },
);

test("a URL of another scheme is rejected", () => {
  expect(() => targetOf(new URL("ftp://example.com/"))).toThrow("neither http nor https");
});
