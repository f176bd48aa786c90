// Tests docs/examples/login.yaml with real agents, oauth2-proxy (test/peers/authority), oidc-provider and
// Chromium. Host a is the gateway, b runs the app and oauth2-proxy, and c the issuer and the browser.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { GATEWAY_WORKLOAD, gatewayMesh } from "#test/e2e/support/gateway-mesh.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { writeCredential } from "#test/support/gateway/credential-files.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { testCa } from "#test/support/security/test-pki.ts";
import { type Browser, CHROMIUM, launchBrowser } from "#test/support/telemetry/browser.ts";

const can = await canRun("oauth2-proxy");
const ISSUER = `http://${ADDRESS.c}:7010`;
const SECRET = "a-secret-of-a-test-client";
const SHOP = "https://shop.example.com";
const WIKI = "https://wiki.example.com";

const workload = (name: string, uid: number, port: number): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name} }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${uid} }
  services: [{ name: ${name}, ports: [{ port: ${port}, protocol: HTTP }] }]
---
`;
/** Responds with the request's headers. */
const SITE = `require("node:http").createServer({ maxHeaderSize: 65536 }, (request, response) => {
  response.setHeader("content-type", "text/plain");
  response.end(JSON.stringify(request.headers));
}).listen(8300, () => console.log("site listens"))`;

/** The arguments that the users' page lists, with this test's issuer. */
function documentedArguments(): string[] {
  const page = readFileSync("docs/tasks/end-users.md", "utf8");
  const listed = /^oauth2-proxy (--[^`]+)/m.exec(page)?.[1] ?? "";
  return listed.replace("https://id.example.com", ISSUER).match(/--\S+/g) ?? [];
}

let mesh: Mesh;
let browser: Browser;

async function start(host: "b" | "c", log: string, uid: number, command: readonly string[]) {
  mesh.hosts.spawn(host, command, { uid, log });
  await eventually(`${log} starts`, () => /listens|Cookie settings/.test(mesh.log(log)));
}

if (can)
  beforeAll(async () => {
    mesh = await gatewayMesh();
    const { directory, publicDir } = mesh.hosts;
    const credentials = `${mesh.stateOf("agent-a")}/credentials`;
    await writeCredential(credentials, "sites", await testCa(), ["*.example.com"]);
    const issuer = await mesh.hosts.nodeProgram("test/e2e/programs/site-issuer.ts");
    await start("c", "issuer", UID.outside, ["node", issuer, ISSUER, SECRET]);
    await start("b", "site", UID.versionOne, ["node", "-e", SITE]);
    await start("b", "oauth2-proxy", UID.extAuthz, [
      publicDir.copy(process.env["IRONMESH_OAUTH2_PROXY"] ?? "", "oauth2-proxy"),
      ...documentedArguments(),
      `--client-secret=${SECRET}`,
      `--cookie-secret=${"s".repeat(32)}`,
      "--cookie-refresh=2s",
    ]);
    await mesh.apply(
      GATEWAY_WORKLOAD +
        workload("site", UID.versionOne, 8300) +
        workload("oauth2-proxy", UID.extAuthz, 4180) +
        readFileSync("docs/examples/login.yaml", "utf8").replace("https://id.example.com", ISSUER),
    );
    const executable = `${directory}/chromium.sh`;
    const script = `#!/bin/sh\nexec ip netns exec ${mesh.hosts.namespaceOf("c")} ${CHROMIUM} "$@"\n`;
    writeFileSync(executable, script, { mode: 0o755 });
    const resolver = `--host-resolver-rules=MAP *.example.com ${ADDRESS.a}`;
    const args = ["--ignore-certificate-errors", "--no-proxy-server", resolver];
    browser = await launchBrowser(`${directory}/chromium`, { executable, args });
    // The issuer's forms load a font from the internet.
    await browser.page.route(/fonts\.googleapis/, (route) => route.abort());
    browser.page.setDefaultTimeout(60_000);
  });
afterAll(async () => {
  await browser?.close();
  await mesh?.down();
});

/** Opens the URL without a session, and logs in at the issuer. Returns the final status. */
async function logIn(user: string, url: string): Promise<number> {
  const { page } = browser;
  await page.context().clearCookies();
  await page.goto(url);
  await page.fill("[name=login]", user);
  await page.fill("[name=password]", "any");
  await page.click("text=Sign-in >> nth=-1");
  const back = page.waitForResponse(url);
  await page.click("text=Continue");
  const status = (await back).status();
  await page.waitForURL(url);
  return status;
}

const headersAtApp = async (): Promise<Record<string, string>> =>
  JSON.parse(await browser.page.innerText("body"));

/** Fetches from the current page. Returns the status, or the error if the page cannot read it. */
const statusOf = (url: string): Promise<number | string> =>
  browser.page.evaluate(
    (to) =>
      fetch(to, { credentials: "include", headers: { accept: "application/json" } }).then(
        ({ status }) => status,
        String,
      ),
    url,
  );

const sessionCookies = async (): Promise<string> =>
  (await browser.page.context().cookies(SHOP))
    .filter(({ name }) => /^_oauth2_proxy(_\d+)?$/.test(name))
    .map(({ value }) => value)
    .join("");

timed(can, "a login through oauth2-proxy", () => {
  test("returns to the requested page, whose app gets the claims of a user in 101 groups", async () => {
    expect(await logIn("ann", `${WIKI}/page?x=1`)).toBe(200);
    const headers = await headersAtApp();
    expect(headers).toMatchObject({ host: "wiki.example.com", "x-email": "ann@example.com" });
    expect(JSON.parse(atob(headers["x-groups"] ?? ""))).toHaveLength(101);
    expect(headers).not.toHaveProperty("authorization");
  });

  test("holds for a second site, and survives the renewal of its large cookies", async () => {
    const first = await sessionCookies();
    expect(first.length).toBeGreaterThan(8_192);
    const statuses = new Set<number | undefined>();
    await eventually("oauth2-proxy renews the session", async () => {
      statuses.add((await browser.page.goto(`${SHOP}/`))?.status());
      return statuses.size > 1 || (await sessionCookies()) !== first;
    });
    statuses.add((await browser.page.goto(`${SHOP}/`))?.status());
    expect([...statuses]).toEqual([200]);
    expect(await headersAtApp()).toMatchObject({ "x-email": "ann@example.com" });
  });

  test("works over HTTP/2 with 120 further cookies", async () => {
    const names = Array.from({ length: 120 }, (_, i) => `c${i}`);
    await browser.page.context().addCookies(names.map((name) => ({ name, value: "1", url: SHOP })));
    expect((await browser.page.goto(`${SHOP}/cookies`))?.status()).toBe(200);
    expect((await headersAtApp())["cookie"]?.match(/\bc\d+=1/g)).toHaveLength(120);
    expect(await mesh.accessOf("a", "/cookies")).toMatchObject({ protocol: "HTTP/2" });
  });

  test("lets another site's page read the 401 of an ended session", async () => {
    expect(await statusOf(`${WIKI}/api`)).toBe(200);
    await browser.page.context().clearCookies();
    expect(await statusOf(`${WIKI}/api`)).toBe(401);
  });

  test("opens no path that oauth2-proxy itself serves without a session", async () => {
    expect(await statusOf(`${WIKI}/ping`)).toBe(403);
  });

  test("denies a user outside the group, with a 403 that another site's page can read", async () => {
    expect(await logIn("guest", `${SHOP}/cart`)).toBe(403);
    expect(await statusOf(`${WIKI}/api`)).toBe(403);
  });
});
