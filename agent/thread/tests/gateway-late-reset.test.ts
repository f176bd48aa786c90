// Repeats agent/proxy/connection/tests/late-reset.test.ts for a client whose TLS a gateway
// terminates.
import { expect, test } from "bun:test";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import tls from "node:tls";
import { Loop } from "#agent/os/loop/loop.ts";
import { setOption } from "#agent/os/loop/socket.ts";
import { SO_RCVBUF, SOL_SOCKET } from "#agent/os/sys/libc.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { appAt, RealGateway } from "#test/support/gateway/real-gateway.ts";

const NAME = "shop.example.com";
/**
 * Larger than the receive buffer of a client that does not read, and smaller than the agent's send
 * buffer.
 */
const BODY = "x".repeat(1_000_000);

const resources = (port: number): string => `
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  servers:
    - hosts: ["*"]
      port: { number: ${port}, name: it, protocol: HTTPS }
      tls: { mode: SIMPLE, credentialName: shop }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec: { hosts: ["*"], gateways: [public], http: [{ route: [{ destination: { host: web.test } }] }] }
`;

/**
 * Under load the kernel grows the buffer. If the whole response fitted, the reset would come early,
 * and node:tls would drop unread data.
 */
function fixReceiveBuffer(socket: tls.TLSSocket): void {
  const { fd } = (socket as unknown as { _handle: { fd: number } })._handle;
  expect(setOption(new Loop({ usesUring: false }), fd, SOL_SOCKET, SO_RCVBUF, 131_072)).toBe(0);
}

test("a broken response does not discard the pipelined response before it", async () => {
  const edge = await RealGateway.start();
  await edge.addCredential("shop", NAME);
  const app = createServer((socket) => {
    socket.on("error", () => {});
    socket.on("data", (request) => {
      const head = `HTTP/1.1 200 OK\r\ncontent-length: ${BODY.length}\r\n\r\n`;
      if (request.includes("/second")) socket.end(`${head}begun`);
      else socket.write(head + BODY);
    });
  });
  await new Promise<void>((resolve) => app.listen(0, "127.0.0.1", resolve));
  const port = await freePort();
  edge.use(appAt("web", (app.address() as AddressInfo).port) + resources(port));
  const client = tls.connect({ port, host: "127.0.0.1", servername: NAME, ca: edge.ca.pem });
  const closed = new Promise((resolve) => client.on("close", resolve).on("error", () => {}));
  await once(client, "secureConnect");
  fixReceiveBuffer(client);
  for (const path of ["first", "second"])
    client.write(`GET /${path} HTTP/1.1\r\nhost: ${NAME}\r\n\r\n`);
  while (edge.records.length < 2) await new Promise((resolve) => setTimeout(resolve, 5));
  let text = "";
  client.on("data", (chunk) => {
    text += chunk;
  });
  await closed;
  const left = [edge.openConnections, edge.bugs];
  edge.stop();
  app.close();
  expect(/x{1000,}/.exec(text)?.[0].length).toBe(BODY.length);
  expect(left).toEqual([0, []]);
});
