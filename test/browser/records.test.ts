// The views of hosts, policies, explain, certificates and changes in Chromium, against a real server.
// With IRONMESH_SCREENSHOTS=DIRECTORY it saves each view, wide and light, and on a phone and dark.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import axe from "axe-core";
import type { Page } from "playwright-core";
import { WebSocket } from "ws";
import { QUOTA_PATH } from "#agent/api/session/session.ts";
import { NO_ROUTES } from "#agent/control/admin/gateways/gateway-problems.ts";
import type { TokenRequest, TokenResponse } from "#agent/quota/messages.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { addAbsentHosts, route, viewedMesh } from "#test/support/server/dashboard-mesh.ts";
import { type ReportingMesh, sample } from "#test/support/server/reporting-mesh.ts";
import {
  type Browser,
  crowdedCells,
  openBrowser,
  openView,
} from "#test/support/telemetry/browser.ts";

const SCREENSHOTS = process.env["IRONMESH_SCREENSHOTS"];
const directory = mkdtempSync(join(tmpdir(), "ironmesh-records-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
const run = (command: string) => meshctl(command.split(" ").slice(1), { env });
let mesh: ReportingMesh;
let browser: Browser;
let page: Page;

beforeAll(async () => {
  mesh = await viewedMesh();
  await mesh.steady({ vm1: [sample("cart", "orders")] });
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await run(`meshctl auth login ${url} --ca-sha256 ${caSha256} --token-file ${operatorTokenFile}`);
  browser = await openBrowser(mesh.registry);
  ({ page } = browser);
  page.setDefaultTimeout(60_000);
  await page.emulateMedia({ reducedMotion: "reduce" });
  await page.goto(`${url}/dashboard/#/hosts`);
  await page.fill("#token", mesh.operatorToken);
  await page.click("button[type=submit]");
});
afterAll(async () => {
  await browser.close();
  await mesh.close();
  rmSync(directory, { recursive: true });
});

const main = () => page.locator("main");
const open = (tab: string, view?: string) => openView(page, tab, view);
const clickLink = (name: string | RegExp) => main().getByRole("link", { name }).first().click();
const shows = (text: string) => main().getByText(text).filter({ visible: true }).first().waitFor();
const column = (n: number) =>
  page.locator(`main tbody tr:visible > :nth-child(${n})`).allInnerTexts();

/** Checks that the view shows no secret, is accessible and fits a phone. */
async function checkView(name: string): Promise<void> {
  expect(await page.content()).not.toContain("s3cret");
  if (await page.evaluate("typeof axe === 'undefined'")) await page.evaluate(axe.source);
  const violations = await page.evaluate(
    "axe.run({ preload: false }).then((all) => all.violations.map((one) => one.id + one.nodes[0].html))",
  );
  expect([name, violations]).toEqual([name, []]);
  expect(await crowdedCells(page)).toEqual([]);
  if (SCREENSHOTS) await page.screenshot({ path: `${SCREENSHOTS}/${name}.png` });
  await page.setViewportSize({ width: 390, height: 1_100 });
  await page.emulateMedia({ colorScheme: "dark" });
  if (SCREENSHOTS) await page.screenshot({ path: `${SCREENSHOTS}/${name}-phone.png` });
  const overflow = await main().evaluate((one) => one.scrollWidth - one.clientWidth);
  expect([name, overflow]).toEqual([name, 0]);
  expect(await crowdedCells(page)).toEqual([]);
  await page.setViewportSize({ width: 1_440, height: 860 });
  await page.emulateMedia({ colorScheme: "light" });
}

test("hosts: a host with warnings comes first, and its URL survives a reload and Back", async () => {
  await shows("the redirect rules are not applied");
  expect(await column(6)).toEqual(["not applied", "unknown", "declared, iptables"]);
  expect(await main().locator("thead th").last().innerText()).toBe("Load / cores");
  expect(await main().locator("tbody td:last-child").allInnerTexts()).toEqual([
    "0.42 / 4",
    "unknown",
    "0.42 / 4",
  ]);
  await checkView("hosts");
  await clickLink("vm2");
  await page.reload();
  await shows("<img src=x onerror=alert(1)>\\u202egnp");
  expect([page.url().split("#")[1], await page.locator("main img").count()]).toEqual([
    "/hosts?name=vm2",
    0,
  ]);
  await checkView("host");
  await page.goBack();
  await main().getByRole("button", { name: "Agent" }).click();
  expect(await column(3)).toEqual(["0.1.0", "1.9.0", "1.10.0"]);
});

test("certificates: those that need attention come first", async () => {
  await open("Hosts", "Certificates");
  await shows("renewal overdue");
  expect((await column(5))[0]).not.toBe("valid");
  await checkView("certificates");
  await clickLink(/^root/);
  await page.locator("main [aria-current]", { hasText: "root" }).waitFor();
  expect(await column(2)).toEqual(["root"]);
});

test("policies: a policy with a typo is marked as matching nothing, and a policy shows its text and author", async () => {
  await open("Policies");
  await shows("matches nothing");
  await checkView("policies");
  await clickLink("default/readers");
  await shows("kind: AuthorizationPolicy");
  expect(await main().locator(".facts").innerText()).toMatch(/admin[\s\S]*default\/orders/);
  await checkView("policy");
});

test("the search finds a policy by its name and a host by its address", async () => {
  for (const [text, heading] of [
    ["typo", "AuthorizationPolicy default/typo"],
    ["10.0.0.3", "vm3"],
  ] as const) {
    await page.fill("[role=combobox]", text);
    await page.locator("[role=option]").first().waitFor();
    await page.keyboard.press("Enter");
    await main().getByRole("heading", { name: heading }).waitFor();
  }
});

test("explain: the URL holds the query without credentials, and the result matches the CLI's", async () => {
  await open("Policies", "Explain");
  await page.click("main summary");
  const question = {
    from: "cart",
    to: "orders",
    header: "Authorization: Bearer s3cret",
    method: "POST",
  };
  for (const [name, value] of Object.entries(question))
    await page.fill(`main [name=${name}]`, value);
  await page.keyboard.press("Enter");
  await shows("To admit it");
  expect(page.url()).toEndWith(
    "#/explain?from=cart&to=orders&method=POST&header=Authorization%3D%28hidden%29",
  );
  await checkView("explain");
  await page.goto(page.url().split("&header")[0] ?? "");
  await page.reload();
  const command = await page.getByLabel("The same query as a command").innerText();
  const { out } = await run(command);
  const verdict = await page.locator(".verdict").innerText();
  const lines = out.split("\n").filter((line) => /^ {4}spec\.rules\[0\]/.test(line));
  expect([out.split(" ")[0], lines.length]).toEqual(["DENIED", 1]);
  for (const line of ["denied", out.split("\n")[1] ?? "", ...lines])
    expect(verdict).toContain(line.trim());
  await page.fill("main [name=method]", "GET");
  await shows("The query has changed.");
  await page.keyboard.press("Enter");
  await page.locator(".verdict .mark:text-is('allowed')").waitFor();
});

test("changes: the diff shows an update, and the shown command undoes it", async () => {
  await mesh.apply([route("9s", "s3cret-2")]);
  await open("Changes");
  await shows("apply VirtualService default/orders");
  await checkView("changes");
  await clickLink(/^version/);
  const command = await page.getByLabel("The command that undoes this change").innerText();
  expect(await page.locator("main ins").last().textContent()).toMatch(/timeout: 9s$/);
  await shows("It restores hidden values");
  await checkView("change");
  expect((await run(command)).exitCode).toBe(0);
  expect((await run("meshctl get vs orders -o yaml")).out).toMatch(
    /timeout: 1s[\s\S]*s3cret-1|s3cret-1[\s\S]*timeout: 1s/,
  );
  await page.reload();
  await shows("The resources are as they were before this change.");
});

test("gateways: a host reports only on its own Workload, and problems come first", async () => {
  const workload = (name: string) => ({
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name },
    spec: {
      hosts: ["vm1"],
      serviceAccount: name === "edge" ? "cart" : name,
      process: { agent: true },
    },
  });
  const listener = {
    resource: "Gateway default/public",
    port: 443,
    protocol: "HTTPS",
    hostnames: ["shop.example.com"],
    routes: ["default/shop:0"],
    certificates: [{ source: "shop", names: [], notAfterMs: 2e12 }],
    problems: [],
  };
  const listeners = [listener, { ...listener, routes: [], problems: [NO_ROUTES] }];
  const result = ["default/edge", "default/ungranted"].map((gateway) => ({
    gateway,
    isReady: true,
    problems: [],
    listeners,
  }));
  mesh.agent("vm1").serve("gateways", () => ({ result }));
  await mesh.apply([workload("edge"), workload("ungranted")]);
  await open("Services", "Gateways");
  await shows("the listener has no routes");
  expect((await column(6)).map((text) => text.split("\n")[0])).toEqual([
    "no routes",
    "no report",
    "ok",
  ]);
  await checkView("gateways");
});

test("with 1,000 hosts the page draws 50, and its filter searches all", async () => {
  await page.goto("about:blank");
  await addAbsentHosts(mesh, 997);
  await page.goto(`${mesh.registry.url}/dashboard/#/hosts`);
  await page.fill("#token", mesh.operatorToken);
  await page.click("button[type=submit]");
  await shows("1000 of 1000");
  expect(await column(1)).toHaveLength(50);
  await page.getByLabel("Filter hosts").fill("web-987");
  expect(await column(1)).toEqual([expect.stringContaining("web-987")]);
  expect(browser.errors.filter((text) => !text.includes("401"))).toEqual([]);
});

test("quotas: the page shows each consumer, the most used first", async () => {
  const limits = [
    { name: "monthly", scope: "MESH", requests: 50_000, per: "30d", by: { header: "x-api-key" } },
    { name: "total", scope: "MESH", requests: 100, dryRun: true },
  ];
  await mesh.apply([
    {
      apiVersion: "ironmesh.dev/v1",
      kind: "RateLimit",
      metadata: { name: "api", namespace: "default" },
      spec: { limits },
    },
  ]);
  const { url, trustBundle } = mesh.registry;
  const tls = { ...mesh.credentialsOf("vm1"), ca: [...trustBundle] };
  const socket = new WebSocket(url.replace("https", "wss") + QUOTA_PATH, tls);
  await once(socket, "message");
  const keys = [
    "<img src=x>",
    "claim=alice issuer=https://login.example.com",
    "header=sha256:ba7816bf8f01cfea414140de",
  ];
  const request = { limit: "default/api:monthly", prefetch: 0, returned: 0, kept: 0, denied: 0 };
  // The leases must not count as used.
  const requests = [1_250, 50_000, 42_100].map(
    (needed, id): TokenRequest => ({ ...request, id, needed, key: keys[id] ?? "" }),
  );
  const responses: TokenResponse[] = [];
  socket.on("message", (text) => responses.push(...JSON.parse(String(text)).responses));
  for (const batch of [
    requests,
    requests.map((first) => ({ ...first, needed: 0, lease: 5_000 })),
  ]) {
    socket.send(JSON.stringify(batch));
    for (const count = responses.length + batch.length; responses.length < count; ) {
      await Promise.race([once(socket, "message"), once(socket, "close")]);
      expect(socket.readyState).toBe(socket.OPEN);
    }
  }
  expect(responses.findLast(({ id }) => id === 2)?.grant?.tokens).toBeGreaterThan(500);
  socket.close();
  await page.goto(`${url}/dashboard/?again#/quotas`);
  await page.locator("#token, main tbody tr").first().waitFor();
  if (await page.isVisible("#token")) {
    await page.fill("#token", mesh.operatorToken);
    await page.click("button[type=submit]");
  }
  await shows("84 % used");
  expect(await column(1)).toEqual([...keys.slice(1), "<img src=x>", "(unused)"]);
  expect((await run("meshctl policy quota")).out).toMatch(/ba7816\w+ +42,?(100|09\d) /);
  await checkView("quotas");
});
