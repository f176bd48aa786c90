// Tests how the dashboard shows requests that a policy denies, in a real browser.
import { expect, test } from "bun:test";
import { ReportingMesh, sample } from "#test/support/server/reporting-mesh.ts";
import { openBrowser } from "#test/support/telemetry/browser.ts";

test("an edge with only denied requests shows no success rate and offers an explanation", async () => {
  const mesh = await ReportingMesh.start();
  await mesh.declare("vm1", "cart");
  await mesh.declare("vm2", "orders");
  await mesh.join("vm1", "10.0.0.1", "cart");
  await mesh.join("vm2", "10.0.0.2", "orders");
  const denyAll = {
    apiVersion: "security.istio.io/v1",
    kind: "AuthorizationPolicy",
    metadata: { name: "nobody", namespace: "default" },
    spec: { action: "ALLOW", rules: [] },
  };
  await mesh.apply([denyAll]);
  const denials = { failedResponses: [{ status: 403, flags: "-", count: 600 }] };
  await mesh.steady({ vm1: [sample("cart", "orders", denials)] });
  const { page, close } = await openBrowser(mesh.registry);
  await page.goto(`${mesh.registry.url}/`);
  await page.fill("#token", mesh.operatorToken);
  await page.click("button[type=submit]");
  expect(await page.locator(".label[data-health=degraded] text").textContent()).toMatch(
    /^\d+\.\d\/s · 100 % refused$/,
  );
  await page.click(".cards g[aria-label^=orders]");
  const cell = (title: string) => page.innerText(`.edges tbody [data-title=${title}]`);
  expect([await cell("Caller"), await cell("Success"), await cell("Refused")]).toEqual([
    "cart",
    "–",
    "100 %",
  ]);
  await page.click("text=Why refused?");
  // These hosts recall nothing. incident.test.ts has real agents.
  expect(await page.innerText(".why .notes:not(:empty)")).toContain("but some are missing");
  await close();
  await mesh.close();
});
