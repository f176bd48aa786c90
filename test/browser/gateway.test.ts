// Tests an ingress gateway with a real browser: HTTP/2, cookies, CORS, WebSockets and TLS
// passthrough.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import type { Page } from "playwright-core";
import { freePort } from "#test/support/base/free-port.ts";
import { appAt, RealGateway } from "#test/support/gateway/real-gateway.ts";
import { type Browser, launchBrowser } from "#test/support/telemetry/browser.ts";

const COOKIE = "__Host-visitor=7";
/** The browser's `window`. The tests are compiled without DOM types. */
interface PageWindow {
  readonly performance: {
    getEntriesByType(kind: string): readonly { readonly nextHopProtocol: string }[];
  };
}

/** A config server of an earlier test file replaces the global Response with Hono's, which Bun.serve rejects. */
const BunResponse = (await fetch("data:,")).constructor as typeof Response;

/** Replies with a description of the request, and echoes WebSocket messages. */
const serveApp = (name: string, tls?: { readonly cert: string; readonly key: string }) =>
  Bun.serve({
    port: 0,
    hostname: "127.0.0.1",
    ...(tls === undefined ? {} : { tls }),
    async fetch(request, server) {
      if (server.upgrade(request)) return undefined;
      const { method, headers } = request;
      if (new URL(request.url).pathname === "/")
        return new BunResponse("<!doctype html><title>shop</title><link rel=icon href=data:,>", {
          headers: {
            "content-type": "text/html",
            "set-cookie": `${COOKIE}; Secure; Path=/; HttpOnly`,
          },
        });
      const bytes = (await request.arrayBuffer()).byteLength;
      const cookie = headers.get("cookie");
      const open = name === "own" ? { "access-control-allow-origin": "*" } : undefined;
      return BunResponse.json({ name, method, bytes, cookie }, { headers: open ?? {} });
    },
    websocket: {
      message(socket, message) {
        socket.send(message);
      },
    },
  });

let edge: RealGateway;
let browser: Browser;
let page: Page;
let port: number;
let gateway: string;
const apps: ReturnType<typeof serveApp>[] = [];

const resources = (own: number, web: number): string => `${appAt("web", web)}
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: own }
spec:
  hosts: [own.test]
  resolution: STATIC
  ports: [{ number: 443, name: tls, protocol: TLS }]
  endpoints: [{ address: 127.0.0.1, ports: { tls: ${own} } }]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: ${port}, name: https, protocol: HTTPS }
      hosts: ["*.example.com"]
      tls: { mode: SIMPLE, credentialName: shop }
    - port: { number: ${port}, name: passed, protocol: TLS }
      hosts: [own.example.com]
      tls: { mode: PASSTHROUGH }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: shop }
spec:
  hosts: ["*.example.com"]
  gateways: [public]
  http: [{ route: [{ destination: { host: web.test } }] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: api }
spec:
  hosts: [api.example.com]
  gateways: [public]
  http:
    - route: [{ destination: { host: web.test } }]
      corsPolicy:
        allowOrigins: [{ exact: "https://shop.example.com:${port}" }]
        allowMethods: [PUT]
        allowHeaders: [x-cart]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: own }
spec:
  hosts: [own.example.com]
  gateways: [public]
  tls: [{ match: [{ sniHosts: [own.example.com] }], route: [{ destination: { host: own.test } }] }]
`;

beforeAll(async () => {
  edge = await RealGateway.start();
  await edge.addCredential("shop", "*.example.com");
  const read = (file: string): string => readFileSync(`${edge.directory}/shop/${file}`, "utf8");
  const cert = read("tls.crt");
  const own = serveApp("own", { cert, key: read("tls.key") });
  const web = serveApp("web");
  apps.push(own, web);
  port = await freePort();
  gateway = resources(own.port ?? 0, web.port ?? 0);
  edge.use(gateway);
  browser = await launchBrowser(`${edge.directory}/profile`, {
    args: [
      `--ignore-certificate-errors-spki-list=${edge.keyHash("shop")}`,
      "--host-resolver-rules=MAP *.example.com 127.0.0.1",
    ],
  });
  page = browser.page;
  await page.goto(`https://shop.example.com:${port}/`);
});
afterAll(async () => {
  await browser?.close();
  for (const app of apps) app.stop(true);
  edge?.stop();
});

/** Runs fetch() in the page. Returns the JSON body, or the error text. */
const fetched = (host: string, method: string, cart?: string): Promise<unknown> =>
  page.evaluate(
    async ([url = "", method = "", cart = ""]) => {
      const headers = cart === "" ? {} : { "x-cart": cart };
      const body = method === "GET" ? null : "x".repeat(300_000);
      const response = await fetch(url, { method, headers, body }).catch(String);
      return typeof response === "string" ? response : response.json();
    },
    [`https://${host}:${port}/x`, method, cart ?? ""],
  );

describe("a browser at an ingress gateway", () => {
  test("a page loads over HTTP/2, and its cookie is sent back", async () => {
    const protocol = await page.evaluate(() => {
      const { performance } = globalThis as unknown as PageWindow;
      return performance.getEntriesByType("navigation")[0]?.nextHopProtocol;
    });
    expect(protocol).toBe("h2");
    const response = { name: "web", method: "POST", bytes: 300_000, cookie: COOKIE };
    expect(await fetched("shop.example.com", "POST")).toEqual(response);
  });

  test("cross-origin requests follow the corsPolicy", async () => {
    const response = { name: "web", method: "PUT", bytes: 300_000, cookie: null };
    expect(await fetched("api.example.com", "PUT", "3")).toEqual(response);
    expect(await fetched("api.example.com", "DELETE", "3")).toBe("TypeError: Failed to fetch");
    expect(await fetched("other.example.com", "GET")).toBe("TypeError: Failed to fetch");
  });

  test("a WebSocket shares the page's connection, and carries text and bytes", async () => {
    const echoed = await page.evaluate(
      (url) =>
        new Promise<unknown>((resolve) => {
          const socket = new WebSocket(url);
          socket.binaryType = "arraybuffer";
          const received: unknown[] = [];
          socket.onopen = () => {
            socket.send("grün");
            socket.send(new Uint8Array(100_000));
          };
          socket.onerror = () => resolve("failed");
          socket.onmessage = ({ data }) => {
            received.push(typeof data === "string" ? data : data.byteLength);
            if (received.length === 2) resolve(received);
          };
        }),
      `wss://shop.example.com:${port}/chat`,
    );
    expect(echoed).toEqual(["grün", 100_000]);
    const chats = edge.records.filter(({ path }) => path === "/chat");
    expect(chats.map(({ protocol }) => protocol)).toEqual(["HTTP/2"]); // RFC 8441
  });

  test("a passthrough host is reached after a 421, although the page's certificate covers it", async () => {
    expect(await fetched("own.example.com", "GET")).toMatchObject({ name: "own" });
    const misdirected = edge.records.filter((record) => record["response_code"] === 421);
    expect(misdirected.map((record) => record["authority"])).toEqual([`own.example.com:${port}`]);
    expect(edge.bugs).toEqual([]);
  });

  test("a Gateway that is removed and re-added serves requests again", async () => {
    edge.use("");
    edge.use(gateway);
    const response = { name: "web", method: "POST", bytes: 300_000 };
    expect(await fetched("shop.example.com", "POST")).toMatchObject(response);
  });
});
