// Login by OpenID Connect in Chromium, with the real oidc-provider on another site (localhost) than the page (127.0.0.1).
// IRONMESH_SCREENSHOTS names a directory for pictures.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { Page } from "playwright-core";
import type { FinishResponse, StartResponse } from "#agent/api/operator/oidc.ts";
import { browse, type LoginIssuer, startLoginIssuer } from "#test/support/security/login-issuer.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";
import { type Browser, openBrowser } from "#test/support/telemetry/browser.ts";

const TIMEOUT_MS = 120_000;
let mesh: ReportingMesh;
let issuer: LoginIssuer;
let browser: Browser;
let page: Page;

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  await mesh.declare("web", "shop");
  issuer = await startLoginIssuer([mesh.registry.url], {
    ann: { email: "ann@example.com", email_verified: true, groups: ["staff"] },
    eve: { groups: ["<b>guests</b>"] },
  });
  await mesh.request("PUT", "/v1/oidc", issuer.settings);
  await mesh.request("PUT", "/v1/oidc/bindings", { subject: "group:staff", roles: ["admin"] });
  browser = await openBrowser(mesh.registry);
  page = browser.page;
  await page.route(/fonts\.googleapis\.com/, (route) => route.abort()); // the provider's login forms load these fonts
}, TIMEOUT_MS);
afterAll(async () => {
  await browser.close();
  await Promise.all([mesh.close(), issuer.stop()]);
}, TIMEOUT_MS);

async function picture(name: string): Promise<void> {
  const directory = process.env["IRONMESH_SCREENSHOTS"];
  if (directory !== undefined) await page.screenshot({ path: `${directory}/${name}.png` });
}

async function fillForms(login: string): Promise<void> {
  await page.fill("[name=login]", login);
  await page.fill("[name=password]", "any");
  await page.click("text=Sign-in >> nth=-1");
  await page.click("text=Continue");
}

async function logIn(login: string): Promise<void> {
  await page.context().clearCookies();
  await page.goto(`${mesh.registry.url}/`);
  await page.click("#provider");
  await fillForms(login);
}

const errorText = (): Promise<string> => page.innerText("#login-error:not(:empty)");

test(
  "a user without a role sees the provider's claims, HTML-escaped",
  async () => {
    await logIn("eve");
    expect(await errorText()).toContain(
      "has no role in this mesh. The provider sent sub:eve, group:<b>guests</b>",
    );
    await page.waitForSelector("#provider");
    await picture("refused");
  },
  TIMEOUT_MS,
);

test(
  "a link to a view survives the redirect to the provider",
  async () => {
    const link = `${mesh.registry.url}/dashboard/#/services?range=day`;
    await page.context().clearCookies();
    await page.goto(link);
    await page.click("#provider");
    await fillForms("ann");
    await page.waitForSelector("h1:text-is('Services')");
    expect(page.url()).toBe(link);
    await page.click("text=Log out");
    await page.waitForSelector("#provider");
  },
  TIMEOUT_MS,
);

test(
  "a login opens the graph and survives a server restart, and its cookie is not an API token",
  async () => {
    await logIn("ann");
    await page.waitForSelector(".sentence:not(:empty)");
    expect(await page.innerText(".operator-name")).toBe("oidc:ann@example.com");
    expect(page.url()).toBe(`${mesh.registry.url}/dashboard/`);
    await picture("logged-in");
    const cookie = (await page.context().cookies()).find(({ name }) => name.startsWith("__Host-"));
    expect(cookie).toMatchObject({ httpOnly: true, secure: true, sameSite: "Strict" });
    const operator = cookie?.value ?? "";
    expect(
      (await apiRequest(mesh.registry, "GET", "/v1/status", undefined, { operator })).status,
    ).toBe(401);
    await mesh.registry.close();
    await mesh.restart();
    await page.reload();
    await page.waitForSelector(".sentence:not(:empty)");
  },
  TIMEOUT_MS,
);

test(
  "revoking a user ends the open dashboard's session, and logging out deletes the session",
  async () => {
    await mesh.request("DELETE", "/v1/oidc/sessions/oidc:ann@example.com");
    expect(await errorText()).toContain("Your session has ended");
    await logIn("ann");
    await page.click("text=Log out");
    await page.waitForSelector("#provider");
    await picture("login");
    expect((await mesh.request<object>("GET", "/v1/oidc/sessions")).body).toMatchObject({
      sessions: [],
    });
  },
  TIMEOUT_MS,
);

test(
  "the callback of a login that another browser started is rejected",
  async () => {
    const { url } = await page.evaluate(async () => {
      const response = await fetch("/dashboard/oidc/start", { method: "POST" });
      return (await response.json()) as { url: string };
    });
    await page.goto(await browse(url, "ann"));
    expect(await errorText()).toContain("That login was not started in this tab");
  },
  TIMEOUT_MS,
);

test(
  "for a CLI login, the page shows the response to paste, which completes the login",
  async () => {
    const started = await apiRequest<StartResponse>(mesh.registry, "POST", "/v1/oidc/start", {
      isPasted: true,
    });
    await page.context().clearCookies();
    await page.goto(started.body.url);
    await fillForms("ann");
    const request = { handle: started.body.handle, redirectUrl: await page.inputValue("#answer") };
    await picture("paste");
    const finished = await apiRequest<FinishResponse>(
      mesh.registry,
      "POST",
      "/v1/oidc/finish",
      request,
    );
    expect(finished.body).toMatchObject({ is: "done", roles: ["admin"] });
  },
  TIMEOUT_MS,
);
