// Tests OAuth logins through the filter of `meshctl port-forward`, with the requests that Chromium
// really sends.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { type AddressInfo, connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { BrowserFilter } from "#cli/port-forward/browser-filter.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { type Browser, launchBrowser } from "#test/support/telemetry/browser.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-chromium-"));
const html = (text: string) => new Response(text, { headers: { "content-type": "text/html" } });
const redirect = (location: string) => new Response(null, { status: 302, headers: { location } });

/** The provider has a session, shows its form, or posts the code as with `response_mode=form_post`. */
function provide({ url, method }: Request): Response {
  const { pathname, searchParams } = new URL(url);
  const callback = searchParams.get("redirect_uri") ?? "";
  if (pathname === "/session" || method === "POST") return redirect(callback);
  const action = pathname === "/form_post" ? callback : url;
  return html(`<form method=post action="${action}"><button>Continue</button></form>`);
}

const { certificates, keyPem } = await testLeaf(await testCa(), ["login.test"]);
const tls = { cert: certificates.join("\n"), key: keyPem };
const providers = {
  https: Bun.serve({ hostname: "127.0.0.1", port: 0, tls, fetch: provide }),
  http: Bun.serve({ hostname: "127.0.0.1", port: 0, fetch: provide }),
};
const app = Bun.serve({
  hostname: "127.0.0.1",
  port: 0,
  fetch({ url }) {
    const { pathname, search, searchParams, origin } = new URL(url);
    if (pathname === "/login")
      return redirect(`${searchParams.get("at")}?redirect_uri=${origin}/callback`);
    if (pathname === "/callback") return redirect("/home");
    return html(pathname === "/home" ? "<h1>Welcome</h1>" : `<a href="/login${search}">Log in</a>`);
  },
});

let browser: Browser;
beforeAll(async () => {
  const args = ["--ignore-certificate-errors", "--no-proxy-server"];
  browser = await launchBrowser(directory, { args });
}, 60_000);
afterAll(async () => {
  await browser.close();
  for (const server of [app, ...Object.values(providers)]) await server.stop(true);
  rmSync(directory, { recursive: true });
});

/** Resolves to the app's greeting, or to the filter's error. */
async function logIn(at: string, allowedOrigins: readonly string[]): Promise<string> {
  const blocked = Promise.withResolvers<string>();
  const listener = createServer((socket) => {
    const upstream = connect(app.port ?? 0, "127.0.0.1");
    const filter = new BrowserFilter({ allowedHosts: [], allowedOrigins, isTls: false });
    filter.on("error", ({ message }) => blocked.resolve(message));
    for (const stream of [socket, filter, upstream]) stream.on("error", () => socket.destroy());
    socket.pipe(filter).pipe(upstream).pipe(socket);
  });
  await new Promise<void>((resolve) => listener.listen(0, "127.0.0.1", resolve));
  const page = await browser.page.context().newPage();
  await page.goto(`http://localhost:${(listener.address() as AddressInfo).port}/?at=${at}`);
  await page.click("a");
  if (!at.endsWith("/session")) await page.click("button");
  const greeting = page.innerText("h1:text-is('Welcome')").catch(String);
  const result = await Promise.race([greeting, blocked.promise]);
  await page.close();
  listener.close();
  return result;
}

test.each([
  ["https", "/session", "--allow-origin with its provider's origin"],
  ["https", "/form", "--allow-origin with its provider's origin"],
  ["http", "/form", "--allow-origin ORIGIN"],
  ["http", "/form_post", "--allow-origin ORIGIN"],
] as const)(
  "a login by %s at %s is blocked, until its origin is allowed",
  async (scheme, path, advice) => {
    const { origin } = providers[scheme].url;
    expect(await logIn(origin + path, [])).toEndWith(advice.replace("ORIGIN", origin));
    expect(await logIn(origin + path, [origin])).toBe("Welcome");
  },
  60_000,
);

test("a form that is posted from HTTPS hides its origin, so it needs the origin null", async () => {
  const { origin } = providers.https.url;
  expect(await logIn(`${origin}/form_post`, [origin])).toEndWith("--allow-origin null");
  expect(await logIn(`${origin}/form_post`, ["null"])).toBe("Welcome");
}, 60_000);

test("a site that names itself stays blocked when another origin is allowed", async () => {
  const at = `${providers.http.url.origin}/form`;
  expect(await logIn(at, ["https://login.test"])).toStartWith("blocked");
}, 60_000);
