// Follows an incident in the dashboard from a harmful policy to its deletion, with real agents and
// Chromium.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import type { Page } from "playwright-core";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { type Browser, CHROMIUM, launchBrowser } from "#test/support/telemetry/browser.ts";

setDefaultTimeout(300_000);
const can = await canRun("an incident in the dashboard");
const meshTest = test.skipIf(!can);
const PAGE = `https://${ADDRESS.c}:15010/dashboard/`;
const SERVICE = `${PAGE}#/services?host=web.default.mesh`;
const TIME = /\d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC/;

const deny = (name: string, operation: string): string => `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: ${name} }
spec:
  selector: { matchLabels: { app: backend } }
  action: DENY
  rules: [{ to: [{ operation: { ${operation} } }] }]`;

const POOL = `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: pool }
spec: { host: web, trafficPolicy: { connectionPool: { http: { http2MaxRequests: 500 } } } }`;

let mesh: Mesh;
let browser: Browser;
let page: Page;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  await mesh.apply(deny("no-root", 'paths: ["/"]')); // would explain GET /
  const { directory } = mesh.hosts;
  const executable = `${directory}/chromium.sh`;
  const script = `#!/bin/sh\nexec ip netns exec ${mesh.hosts.namespaceOf("c")} ${CHROMIUM} "$@"\n`;
  writeFileSync(executable, script, { mode: 0o755 });
  const args = ["--ignore-certificate-errors", "--no-proxy-server"];
  const env = { TZ: "Asia/Kolkata" };
  browser = await launchBrowser(`${directory}/chromium`, { executable, args, env });
  page = browser.page;
  page.setDefaultTimeout(120_000);
  const calls = "while sleep 0.2; do curl -s -o /dev/null -d '' http://web/orders/7; done";
  mesh.hosts.spawn("a", ["sh", "-c", calls], { uid: UID.client, log: "calls" });
  await page.goto(SERVICE);
  await logIn(readFileSync(`${mesh.stateOf("server")}/operator-token`, "utf8"));
});
afterAll(async () => {
  await browser?.close();
  await mesh?.down();
});

async function logIn(token: string): Promise<void> {
  await page.fill("#token", token.trim());
  await page.click("button[type=submit]");
  await page.waitForSelector(".sentence:not(:empty)");
}

async function screenshot(name: string): Promise<void> {
  const directory = process.env["IRONMESH_SCREENSHOTS"];
  if (directory !== undefined) await page.screenshot({ path: `${directory}/incident-${name}.png` });
}

const lastChanges = () => page.locator("table:has(caption:text-is('Last changes')) tbody tr");

meshTest("a staged change is one row, whose page lists its phases", async () => {
  await page.waitForSelector(".sentence:has-text('healthy')");
  const file = `${mesh.hosts.directory}/staged.yaml`;
  writeFileSync(file, POOL);
  await mesh.meshctl("apply", "-f", file, "--yes", "--wait");
  await page.goto(`${PAGE}#/changes`);
  const rows = page.locator("tbody tr", { hasText: "stage " });
  await rows.first().waitFor();
  expect(await rows.allInnerTexts()).toEqual([
    expect.stringMatching(/apply DestinationRule default\/pool\s+stage \w+: promoted/),
  ]);
  await screenshot("changes");
  await rows.getByRole("link").click();
  await page.getByText("meshctl resource undo").waitFor();
  expect(await page.innerText("main")).toContain("sent to all hosts");
  expect(await page.innerText(".facts")).toMatch(TIME);
});

meshTest("the pill and the banner lead to the service and to the change", async () => {
  await mesh.apply(deny("no-orders", 'paths: ["/orders/*"]'));
  await page.waitForSelector(".problem-banner:has-text('no-orders was created')");
  expect(await page.innerText(".problem-banner")).toMatch(TIME);
  await screenshot("banner");
  await page.click(".problem-banner a:text('no-orders was created')");
  await page.waitForSelector("h2 a:text-is('AuthorizationPolicy default/no-orders')");
  await page.click(".sentence a:text-is('default/web')");
  await page.waitForSelector("h1:text-is('web.default.mesh')");
});

meshTest(
  "`Why refused?` names the policy of the refused call, and its path only with the tap role",
  async () => {
    const why = async (): Promise<string> => {
      await page.getByText("Why refused?").first().click();
      return page.innerText(".why .notes:not(:empty)");
    };
    expect(await why()).toMatch(/^POST \/orders\/7 AuthorizationPolicy default\/no-orders, /);
    await page.locator(".why").first().scrollIntoViewIfNeeded();
    await screenshot("why");
    await page.click(".why a:text-is('How to allow it')");
    await page.waitForSelector(".admit pre");
    const made = await mesh.meshctl(
      "auth",
      "operator",
      "create",
      "rita",
      "--role",
      "read",
      "-o",
      "json",
    );
    await page.click("text=Log out");
    await logIn(JSON.parse(made).token);
    await page.goto(SERVICE);
    const response = page.waitForResponse(/refusals/);
    expect(await why()).toMatch(/^AuthorizationPolicy default\/no-orders, .*role tap:default$/);
    expect(await (await response).text()).not.toContain("/orders/");
  },
);

meshTest(
  "the pill recovers with `meshctl status`, and the deleted policy keeps its changes",
  async () => {
    await page.selectOption("[aria-label='Time window']", "900");
    await mesh.meshctl("delete", "AuthorizationPolicy", "no-orders", "--yes", "--wait", "--now");
    await page.waitForSelector(".sentence:has-text('No alarm; 1 unhealthy edge in this window')");
    expect(JSON.parse((await mesh.operate("status", "-o", "json")).stdout).problems).toEqual([]);
    await lastChanges().getByText("delete AuthorizationPolicy default/no-orders").waitFor();
    await lastChanges().getByText("apply AuthorizationPolicy default/no-orders").waitFor();
    const age = () => lastChanges().first().locator("time").innerText();
    const before = await age();
    await eventually("the age grows", async () => (await age()) !== before, 70_000);
    await screenshot("recovered");
  },
);

meshTest("a paused view shows the figures of a newly selected window", async () => {
  await page.waitForSelector(".summary .state:text-is('degraded')");
  await page.click("[aria-label='Pause updates']");
  await eventually(
    "the last minute is clean",
    async () => {
      const { edges } = JSON.parse((await mesh.operate("edges", "-o", "json")).stdout);
      return edges.every(
        ({ figures }: { figures: { refusedRatio?: number } }) => !figures.refusedRatio,
      );
    },
    120_000,
  );
  await page.selectOption("[aria-label='Time window']", "60");
  await page.waitForSelector(".summary .state:text-is('healthy')");
  expect(await page.getAttribute(".pause", "aria-pressed")).toBe("true");
});

meshTest("a lost host is a link, and a logout that fails says so", async () => {
  await mesh.kill("b");
  await page.click(".sentence a:text-is('b')");
  await page.waitForSelector("main h2:has-text('b')");
  expect(page.url()).toEndWith("#/hosts?name=b");
  await page.route(/logout/, (route) => route.abort(), { times: 1 });
  await page.click("text=Log out");
  await page.waitForSelector("header .error:has-text('You are still logged in')");
  await screenshot("logout");
  await page.click("text=Log out");
  await page.waitForSelector("#token");
  await page.reload();
  await page.waitForSelector("#token");
});
