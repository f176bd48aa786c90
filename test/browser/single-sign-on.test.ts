// Tests docs/examples/single-sign-on.yaml with real agents, oidc-provider and Chromium. Hosts a and b are
// gateways with four threads, and b runs under Deno. The provider on c has a private CA, and ends a
// session whose refresh token is used twice.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { GATEWAY_WORKLOAD } from "#test/e2e/support/gateway-mesh.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { writeCredential } from "#test/support/gateway/credential-files.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { SITE_CLIENT } from "#test/support/security/site-provider.ts";
import { testCa, testServerPem } from "#test/support/security/test-pki.ts";
import { type Browser, CHROMIUM, launchBrowser } from "#test/support/telemetry/browser.ts";

const can = await canRun("single sign-on");
const ISSUER = `https://${ADDRESS.c}:7010`;
const WIKI = "https://wiki.example.com";

/** Responds with the request's headers, and accepts WebSockets. */
const APP = `require("node:http").createServer((request, response) => {
  response.setHeader("content-type", "text/plain");
  response.end(JSON.stringify(request.headers));
}).on("upgrade", ({ headers }, socket) => {
  const accept = require("node:crypto").createHash("sha1").update(headers["sec-websocket-key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest("base64");
  socket.on("error", () => {}).write("HTTP/1.1 101 OK\\r\\nupgrade: websocket\\r\\nconnection: upgrade\\r\\nsec-websocket-accept: " + accept + "\\r\\n\\r\\n");
}).listen(8300, () => console.log("app listens"))`;

const RESOURCES = `${GATEWAY_WORKLOAD.replace("[a]", "[a, b]").replace("name: edge", "name: edge, namespace: istio-system")}
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: wiki }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.versionOne} }
  services: [{ name: wiki, ports: [{ port: 8300, protocol: HTTP }] }]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: sites }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: 443, name: https, protocol: HTTPS }
      hosts: ["*.example.com"]
      tls: { mode: SIMPLE, credentialName: sites }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: wiki }
spec: { hosts: ["*.example.com"], gateways: [sites], http: [{ route: [{ destination: { host: wiki } }] }] }
---
`;
const EXAMPLE = readFileSync("docs/examples/single-sign-on.yaml", "utf8").replace(
  "https://id.example.com",
  ISSUER,
);

let mesh: Mesh;
let browser: Browser;

function writeFile(name: string, text: string): string {
  writeFileSync(`${mesh.hosts.directory}/${name}`, text, { mode: 0o755 });
  return `${mesh.hosts.directory}/${name}`;
}

const storeSecret = (secret: string): Promise<string> =>
  mesh.meshctl(
    "resource",
    "secret",
    "create",
    "wiki-login",
    `--client-secret=${writeFile("secret", `${secret}\n`)}`,
    `--ca=${mesh.hosts.directory}/ca.pem`,
    "--confirm=broken-calls",
  );

if (can)
  beforeAll(async () => {
    mesh = await Mesh.up({ underDeno: ["b"] });
    for (const host of ["a", "b"]) {
      await mesh.meshctl("host", "grant", "add", host, "istio-system/edge");
      await writeCredential(
        `${mesh.stateOf(`agent-${host}`)}/credentials`,
        "sites",
        await testCa(),
        ["*.example.com"],
      );
    }
    const { certificatePem, keyPem } = await testServerPem([ADDRESS.c]);
    writeFile("ca.pem", certificatePem);
    const provider = await mesh.hosts.nodeProgram("test/e2e/programs/site-provider.ts");
    const pemFile = writeFile("provider.pem", keyPem + certificatePem);
    mesh.hosts.spawn("c", ["node", provider, ISSUER, WIKI, pemFile], {
      uid: UID.outside,
      log: "provider",
    });
    mesh.hosts.spawn("b", ["node", "-e", APP], { uid: UID.versionOne, log: "app" });
    for (const log of ["provider", "app"])
      await eventually(`${log} starts`, () => mesh.log(log).includes("listens"));
    await storeSecret(SITE_CLIENT.secret);
    await mesh.apply(RESOURCES + EXAMPLE);
    const executable = writeFile(
      "chromium.sh",
      `#!/bin/sh\nexec ip netns exec ${mesh.hosts.namespaceOf("c")} ${CHROMIUM} "$@"\n`,
    );
    const args = [
      "--ignore-certificate-errors",
      "--no-proxy-server",
      `--host-resolver-rules=MAP *.example.com ${ADDRESS.a}`,
    ];
    browser = await launchBrowser(`${mesh.hosts.directory}/chromium`, { executable, args });
    // The provider's forms load a font from the internet.
    await browser.page.context().route(/fonts\.googleapis/, (route) => route.abort());
    browser.page.context().setDefaultTimeout(60_000);
    browser.page.setDefaultTimeout(60_000);
  });
afterAll(async () => {
  await browser?.close();
  await mesh?.down();
});

const cookieText = async (): Promise<string> =>
  (await browser.page.context().cookies(WIKI))
    .map(({ name, value }) => `${name}=${value}`)
    .join("; ");

/** Sends the cookie on eight connections to each gateway at once, and ignores new cookies. */
async function statusesAt(hosts: readonly ("a" | "b")[], cookie: string): Promise<string[]> {
  const urls = hosts.flatMap((host) => [
    "-o",
    "/dev/null",
    `https://${host}.example.com/[1-8]`,
    "--resolve",
    `${host}.example.com:443:${ADDRESS[host]}`,
  ]);
  const curl =
    "curl -sk --http1.1 -Z --parallel-immediate -w %{http_code}\\n -H host:wiki.example.com".split(
      " ",
    );
  const { stdout } = await mesh.hosts.run("c", [...curl, "-H", `cookie: ${cookie}`, ...urls], {
    uid: UID.outside,
  });
  return [...new Set(stdout.trim().split("\n"))];
}

const refreshCount = (): number => mesh.log("provider").split("granted refresh_token").length - 1;

/** Returns the number of refreshes. Without a grace period, a failed one fails the requests. */
async function requestUntilRefreshed(
  hosts: readonly ("a" | "b")[],
  cookie: string,
): Promise<number> {
  const before = refreshCount();
  const statuses = new Set<string>();
  await eventually("a refresh", async () => {
    for (const status of await statusesAt(hosts, cookie)) statuses.add(status);
    return refreshCount() > before || !statuses.has("200") || statuses.size > 1;
  });
  expect([...statuses]).toEqual(["200"]);
  return refreshCount() - before;
}

const openWebSocket = (): Promise<string> =>
  browser.page.evaluate(
    (url) =>
      new Promise<string>((resolve) => {
        const socket = new WebSocket(url);
        socket.onopen = socket.onerror = ({ type }: Event) => resolve(type);
      }),
    WIKI.replace("https", "wss"),
  );

timed(can, "a login by an OIDCAuthentication", () => {
  test("returns two tabs to their pages, for a user in 500 groups", async () => {
    const { page } = browser;
    await page.context().addCookies([{ name: "app", value: '{"a":"b c"}', url: WIKI }]);
    const tabs = [page, await page.context().newPage()];
    for (const [i, tab] of tabs.entries()) await tab.goto(`${WIKI}/page?tab=${i}`);
    for (const [i, tab] of tabs.entries()) {
      await tab.bringToFront();
      await tab.fill("[name=login]", "ann500");
      await tab.fill("[name=password]", "any");
      await tab.click("text=Sign-in >> nth=-1");
      if (i === 0) await tab.click("text=Continue");
      await tab.waitForURL(`${WIKI}/page?tab=${i}`);
      expect(JSON.parse(await tab.innerText("body"))).toMatchObject({
        "x-email": "ann500@example.com",
        cookie: 'app={"a":"b c"}',
      });
    }
    await tabs[1]?.close();
    expect((await cookieText()).length).toBeGreaterThan(12_000);
    expect(await openWebSocket()).toBe("open");
    expect(await mesh.accessOf("a", "/oauth2/callback")).toMatchObject({ protocol: "HTTP/2" });
  });

  test("takes no cookie from a sibling domain, and sends it none", async () => {
    const { page } = browser;
    const before = await cookieText();
    await page.goto("https://evil.example.com/");
    expect(await page.innerText("body")).not.toContain("cookie");
    for (const name of before.match(/__Host-[^=]+/g) ?? [])
      for (const prefix of ["", "="])
        await page.evaluate(
          `document.cookie = "${prefix}${name}=1x; Domain=example.com; Path=/; Secure"`,
        );
    expect(await cookieText()).toBe(before);
  });

  test("refreshes once for all threads of two gateways, although every new cookie is lost", async () => {
    expect(await storeSecret(SITE_CLIENT.secret)).toContain("is unchanged, for a, b");
    await mesh.apply(`${EXAMPLE}  session: { refreshInterval: 4s, gracePeriod: 1ms }`);
    const startMs = Date.now();
    const refreshes = await requestUntilRefreshed(["a", "b"], await cookieText());
    expect(refreshes).toBeLessThanOrEqual(1 + (Date.now() - startMs) / 4_000);
    await requestUntilRefreshed(["b"], await cookieText());
  });

  test("survives an upgrade, and a restart without the config server", async () => {
    const before = await cookieText();
    expect((await mesh.upgrade("a")).code).toBe(0);
    await browser.page.goto(`${WIKI}/upgraded`);
    expect(await cookieText()).not.toBe(before);
    await mesh.kill("server");
    await mesh.kill("b");
    mesh.startAgent("b");
    await mesh.untilServing("b");
    await requestUntilRefreshed(["b"], await cookieText());
    mesh.startServer();
    await eventually(
      "the server is back",
      async () => (await mesh.operate("get", "oidc")).code === 0,
    );
  });

  test("is named by explain and before its deletion, and reveals no secret", async () => {
    const explained = await mesh.operate(
      ..."explain --from plaintext --to istio-system/edge --port 443 --host wiki.example.com --path /".split(
        " ",
      ),
    );
    expect(explained.stdout + explained.stderr).toContain("istio-system/wiki requires a login");
    const deleted = await mesh.operate("delete", "oidc", "wiki", "-n", "istio-system");
    expect(deleted.stdout + deleted.stderr).toContain("an OIDCAuthentication");
    const { cookieKeys } = JSON.parse(
      readFileSync(`${mesh.stateOf("agent-a")}/given-credentials/wiki-login/oidc.json`, "utf8"),
    );
    const search = [
      "grep",
      "-rlF",
      "-e",
      SITE_CLIENT.secret,
      "-e",
      cookieKeys["istio-system/wiki"],
    ];
    const logs = ["server", "agent-a", "agent-b"].map(
      (log) => `${mesh.hosts.directory}/${log}.log`,
    );
    const listed = writeFile(
      "listed",
      await mesh.meshctl("resource", "secret", "list", "-o", "json"),
    );
    const found = await mesh.hosts.run(
      "c",
      [...search, ...logs, listed, mesh.stateOf("server"), mesh.stateOf("agent-a")],
      { uid: 0 },
    );
    expect(found.stdout).toMatch(/^\S+\/oidc.json\n$/);
  });

  test("ends at a logout, also at the provider and for a copied cookie", async () => {
    const { page } = browser;
    await mesh.apply(EXAMPLE);
    const cookie = await cookieText();
    await page.goto(`${WIKI}/oauth2/logout`);
    await page.click("text=Yes, sign me out");
    await page.waitForURL(/success/);
    await page.goto("https://evil.example.com/");
    expect(await openWebSocket()).toBe("error");
    await page.goto(WIKI);
    await page.waitForSelector("[name=login]");
    expect(await statusesAt(["a"], cookie)).toEqual(["401"]);
    await eventually(
      "the logout reaches b",
      async () => `${await statusesAt(["b"], cookie)}` === "401",
    );
  });

  test("ends everywhere with a new client secret", async () => {
    const { page } = browser;
    await page.fill("[name=login]", "ann");
    await page.fill("[name=password]", "any");
    await page.click("text=Sign-in >> nth=-1");
    await page.click("text=Continue");
    await page.waitForURL(`${WIKI}/`);
    const cookie = await cookieText();
    expect(await statusesAt(["a", "b"], cookie)).toEqual(["200"]);
    await storeSecret("another");
    await eventually(
      "all sessions end",
      async () => `${await statusesAt(["a", "b"], cookie)}` === "401",
    );
    expect(mesh.log("agent-a") + mesh.log("agent-b")).not.toContain("internal error");
  });
});
