// Tests a compressing gateway with Chromium and curl, and compares it with nginx's gzip module.
// nginx also serves the files, so the validators and ranges are those of a real server.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { writeFileSync } from "node:fs";
import { createServer, type ServerResponse } from "node:http";
import { promisify } from "node:util";
import { freePort } from "#test/support/base/free-port.ts";
import { appAt, RealGateway } from "#test/support/gateway/real-gateway.ts";
import { ordersJson } from "#test/support/http/json-bodies.ts";
import { type Browser, launchBrowser } from "#test/support/telemetry/browser.ts";

const ENCODINGS = ["gzip", "br", "zstd"];
const FILES = {
  "index.html": "<!doctype html><link rel=icon href=data:,>",
  "small.json": ordersJson(3_000),
  "large.json": ordersJson(2_000_000),
  "image.png": ordersJson(3_000),
};
const ports = {
  gateway: await freePort(),
  files: await freePort(),
  events: await freePort(),
  nginx: await freePort(),
};
let edge: RealGateway;
let browser: Browser;
let nginx: ChildProcess;

/** Sends each event only when the client asks for it, so an event that is held back stops the test. */
let stream: ServerResponse | undefined;
const events = createServer(({ url }, response) => {
  if (url === "/events") stream = response.writeHead(200, { "content-type": "text/event-stream" });
  else response.end();
  if (url === "/events/cut") stream?.destroy();
  else stream?.write("data: x\n\n");
});

const compressionFor = (name: string): string => `---
apiVersion: ironmesh.dev/v1
kind: Compression
metadata: { name: ${name}, namespace: istio-system }
spec:
  to: [{ operation: { hosts: ["${name}.localhost"] } }]
  encodings: [{ name: ${name} }]
  contentTypes: [application/json, text/event-stream]
`;

const RESOURCES = `${appAt("files", ports.files)}${appAt("events", ports.events)}
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: ${ports.gateway}, name: https, protocol: HTTPS }
      hosts: ["*"]
      tls: { mode: SIMPLE, credentialName: shop }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: shop }
spec:
  hosts: ["*"]
  gateways: [public]
  http:
    - match: [{ uri: { prefix: /events } }]
      route: [{ destination: { host: events.test } }]
    - route: [{ destination: { host: files.test } }]
      headers: { response: { set: { cache-control: no-cache } } }
${ENCODINGS.map(compressionFor).join("")}`;

const nginxConfig = (root: string): string => `
daemon off; master_process off; pid ${root}/pid; events {}
http {
  access_log off; types { text/html html; application/json json; image/png png; }
  ${["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((name) => `${name}_temp_path ${root};`).join(" ")}
  server { listen 127.0.0.1:${ports.files}; root ${root}; }
  server {
    listen 127.0.0.1:${ports.nginx};
    gzip on; gzip_vary on; gzip_min_length 1024; gzip_types application/json;
    location / { proxy_pass http://127.0.0.1:${ports.files}; }
  }
}`;

const gatewayFor = (encoding: string) => `https://${encoding}.localhost:${ports.gateway}`;
const NGINX = `http://127.0.0.1:${ports.nginx}`;

async function curl(url: string, ...options: string[]) {
  const args = [
    "-sSi4",
    "--noproxy",
    "*",
    "--compressed",
    "--cacert",
    edge.caFile,
    ...options,
    url,
  ];
  const { stdout } = await promisify(execFile)("curl", args, { maxBuffer: 1e7 });
  const [head = "", body] = stdout.split("\r\n\r\n");
  const [encoding, etag, vary, ranges] = ["content-encoding", "etag", "vary", "accept-ranges"].map(
    (name) => new RegExp(`^${name}: (.*)`, "im").exec(head)?.[1],
  );
  return { status: Number(head.split(" ")[1]), encoding, etag, vary, ranges, body };
}

beforeAll(async () => {
  edge = await RealGateway.start();
  const { directory } = edge;
  await edge.addCredential("shop", ...ENCODINGS.map((name) => `${name}.localhost`));
  for (const [name, text] of Object.entries({ ...FILES, "nginx.conf": nginxConfig(directory) }))
    writeFileSync(`${directory}/${name}`, text);
  nginx = spawn("nginx", ["-e", "stderr", "-c", `${directory}/nginx.conf`], { stdio: "inherit" });
  events.listen(ports.events, "127.0.0.1");
  edge.use(RESOURCES);
  browser = await launchBrowser(`${directory}/profile`, {
    args: [`--ignore-certificate-errors-spki-list=${edge.keyHash("shop")}`],
  });
  await curl(NGINX, "--retry", "5", "--retry-connrefused");
});
afterAll(async () => {
  await browser?.close();
  nginx?.kill();
  events.close();
  edge?.stop();
});

describe.each(ENCODINGS)("%s", (encoding) => {
  test.each(["small.json", "large.json"] as const)(
    "Chromium decodes %s, and revalidates its copy",
    async (file) => {
      await browser.page.goto(gatewayFor(encoding));
      const path = `/${file}?${encoding}`;
      for (let i = 0; i < 2; i++) {
        const [coding, etag, text] = await browser.page.evaluate(async (url) => {
          const response = await fetch(url);
          return [
            response.headers.get("content-encoding"),
            response.headers.get("etag"),
            await response.text(),
          ];
        }, path);
        expect([coding, etag?.slice(0, 2), text === FILES[file]]).toEqual([encoding, "W/", true]);
      }
      const logged = () => edge.records.filter((record) => record["path"] === path);
      while (logged().length < 2) await Bun.sleep(20);
      expect(logged().map((record) => record["response_code"])).toEqual([200, 304]);
    },
  );

  test("Chromium gets each event at once, and an error if the app dies", async () => {
    await browser.page.goto(gatewayFor(encoding));
    const seen = await browser.page.evaluate(async () => {
      const { headers, body } = await fetch("/events");
      const reader = body?.getReader();
      const results: unknown[] = [headers.get("content-encoding")];
      for (const next of ["next", "next", "cut"]) {
        results.push(new TextDecoder().decode((await reader?.read())?.value));
        await fetch(`/events/${next}`);
      }
      return [...results, await reader?.read().catch(() => "failed")];
    });
    expect(seen).toEqual([encoding, ...Array(3).fill("data: x\n\n"), "failed"]);
  });

  test.each(["--http1.1", "--http2"])("curl %s decodes a large body", async (version) => {
    const response = await curl(`${gatewayFor(encoding)}/large.json`, version);
    expect([response.encoding, response.body === FILES["large.json"]]).toEqual([encoding, true]);
  });
});

test("the gateway responds like nginx, except for the Vary and the ETag that RFC 9110 requires", async () => {
  const { etag: weak = "" } = await curl(`${NGINX}/small.json`);
  const vary = "Accept-Encoding";
  const cases: [file: string, options: string[], status: number, differences?: object][] = [
    ["small.json", [], 200],
    ["small.json", ["--head"], 200],
    ["small.json", ["--http1.0", "--no-alpn"], 200],
    ["small.json", ["-H", "accept-encoding: gzip;q=0"], 200],
    ["index.html", [], 200],
    ["image.png", [], 200],
    ["small.json", ["-H", `if-match: ${weak}`], 412],
    ["small.json", ["-r", "5-1999", "-H", `if-range: ${weak}`], 200],
    ["small.json", ["-r", "5-1999", "-H", `if-range: ${weak.slice(2)}`], 206, { vary }],
    ["small.json", ["-H", `if-none-match: ${weak}`], 304, { vary, etag: weak }],
  ];
  for (const [file, options, status, differences] of cases) {
    const theirs = await curl(`${NGINX}/${file}`, ...options);
    const ours = await curl(`${gatewayFor("gzip")}/${file}`, ...options);
    expect({ options, ...ours }).toEqual({ options, ...theirs, ...differences });
    expect(ours.status).toBe(status);
    if (differences !== undefined) expect(theirs).not.toMatchObject(differences);
  }
  expect(edge.bugs).toEqual([]);
});
