// Tests that a truncated response of the config server counts as unreachable.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { AddressInfo } from "node:net";
import { createServer, type Server, type TLSSocket } from "node:tls";
import { testServerPem } from "#test/support/security/test-pki.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { postJson } from "./server-client.ts";

const HEAD = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 9\r\n\r\n";
/** How much of its response a server sends before it is killed. */
const CUTS = {
  nothing: "",
  "a partial response head": HEAD.slice(0, 40),
  "a complete response head": HEAD,
  "a partial response body": `${HEAD}{"a"`,
};
let response = "";
let server: Server;
let pem: Awaited<ReturnType<typeof testServerPem>>;
let url = "";

beforeAll(async () => {
  pem = await testServerPem(["localhost"]);
  const onSocket = (socket: TLSSocket): void => {
    socket.on("error", () => undefined);
    socket.once("data", () => socket.end(response));
  };
  server = createServer({ key: pem.keyPem, cert: pem.certificatePem }, onSocket);
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  url = `https://localhost:${(server.address() as AddressInfo).port}`;
});
afterAll(() => void server.close());

// The runtime reports this only in the response's "error" event. Without a handler, a host would
// wait for its next certificate forever.
for (const [name, text] of Object.entries(CUTS))
  test(`a server that closes after ${name} is reported as unreachable at once`, async () => {
    response = text;
    const tls = {
      ca: [pem.certificatePem],
      ...({ minVersion: "TLSv1.3", rejectUnauthorized: true } as const),
      checkServerIdentity: () => undefined,
    };
    expect(await postJson(new URL(url), {}, tls)).toMatchObject({
      ok: false,
      error: { is: "unreachable" },
    });
    const pending = apiRequest({ url, trustBundle: [pem.certificatePem] }, "GET", "/");
    await expect(pending).rejects.toThrow();
  });
