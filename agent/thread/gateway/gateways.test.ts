// Tests a gateway's port with real sockets and real TLS.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { createServer, type Server } from "node:http";
import net, { type AddressInfo } from "node:net";
import tls from "node:tls";
import { run } from "#cli/demo/lab/shell.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { appAt, RealGateway } from "#test/support/gateway/real-gateway.ts";

const NAME = "shop.example.com";
let edge: RealGateway;
let app: Server;
let port: number;

const resources = (): string => `${appAt("web", (app.address() as AddressInfo).port)}
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: ${port}, name: https, protocol: HTTPS }
      hosts: ["*.example.com"]
      tls: { mode: SIMPLE, credentialName: shop }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec: { hosts: ["*"], gateways: [public], http: [{ route: [{ destination: { host: web.test } }] }] }
`;

beforeAll(async () => {
  edge = await RealGateway.start();
  await edge.addCredential("shop", "*.example.com");
  app = createServer((request, response) => response.end(JSON.stringify(request.headers)));
  await new Promise<void>((resolve) => app.listen(0, "127.0.0.1", resolve));
  port = await freePort();
  edge.use(resources());
});
afterAll(() => {
  edge.stop();
  app.close();
});

/** Sends `before`, then a request over TLS, and returns the response. */
async function request(options: tls.ConnectionOptions = {}, before = ""): Promise<string> {
  const socket = net.connect(port, "127.0.0.1");
  await new Promise((resolve) => socket.once("connect", resolve));
  if (before !== "") socket.write(before);
  const client = tls.connect({ socket, servername: NAME, ca: edge.ca.pem, ...options });
  client.write(`GET / HTTP/1.1\r\nhost: ${NAME}\r\nconnection: close\r\n\r\n`);
  let text = "";
  for await (const chunk of client) text += chunk;
  return text;
}

test("a client is served with no ALPN, or with HTTP/1.0 or HTTP/1.1 in its ALPN list", async () => {
  for (const ALPNProtocols of [undefined, ["http/1.0"], ["http/1.1"], ["h3", "http/1.1"]])
    expect(await request({ ALPNProtocols })).toStartWith("HTTP/1.1 200 ");
  expect(edge.bugs).toEqual([]);
});

/**
 * Repeats a handshake and a request until the response arrives before the kernel's delayed ACK timer
 * (40 ms) can fire. Node's TLS client, unlike Bun's, uses Nagle's algorithm.
 */
const NAGLE = `
const [port, servername] = process.argv.slice(1);
const ask = () => new Promise((resolve) => {
  const client = require("node:tls").connect({ port, servername, rejectUnauthorized: false }, async () => {
    await new Promise((sent) => setTimeout(sent, 5)); // its last word of the handshake leaves by itself
    const startMs = performance.now();
    client.write("GET / HTTP/1.1\\r\\nhost: " + servername + "\\r\\n\\r\\n");
    client.once("data", () => { client.destroy(); resolve(performance.now() - startMs); });
  });
});
(async () => {
  for (let i = 0; i < 300; i++) if ((await ask()) < 30) return console.log("not delayed");
})();`;

test("a client with Nagle's algorithm does not wait for a delayed ACK", async () => {
  const { stdout, stderr } = await run(["node", "-e", NAGLE, `${port}`, NAME]);
  expect(stderr).toBe("");
  expect(stdout).toBe("not delayed\n");
});

test("clients that disconnect during their handshake leak nothing", async () => {
  const hello = await new Promise<Buffer>((resolve) => {
    const listener = net.createServer((socket) => socket.once("data", resolve)).listen(0);
    const { port: at } = listener.address() as AddressInfo;
    tls.connect({ port: at, servername: NAME }).on("error", () => {});
    listener.unref();
  });
  const over = Array.from({ length: 60 }, (_, i) => {
    const socket = net.connect(port, "127.0.0.1");
    socket.on("error", () => {}).resume();
    socket.write(i % 3 === 0 ? Buffer.concat([hello, Buffer.from("no TLS")]) : hello);
    setTimeout(() => (i % 2 === 0 ? socket.resetAndDestroy() : socket.end()), i % 5);
    return new Promise((resolve) => socket.once("close", resolve));
  });
  await Promise.all(over);
  expect(await request()).toStartWith("HTTP/1.1 200 ");
  while (edge.openConnections > 0) await new Promise((resolve) => setTimeout(resolve, 5));
  expect(edge.bugs).toEqual([]);
});

test("the app and the access log get the client address from a PROXY header before TLS", async () => {
  const agent = "process: { agent: true }";
  edge.use(resources(), (text) => text.replace(agent, `${agent}, proxyProtocol: true`));
  const text = await request({}, "PROXY TCP4 203.0.113.5 10.0.0.1 4321 443\r\n");
  expect(text).toContain('"x-forwarded-for":"203.0.113.5"');
  const clients = () => edge.records.map((record) => record["downstream_remote_address"]);
  while (!clients().includes("203.0.113.5:4321"))
    await new Promise((resolve) => setTimeout(resolve, 5));
});
