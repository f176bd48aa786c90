// The proposal of `meshctl adopt` in a real browser. IRONMESH_SCREENSHOTS=DIRECTORY saves a picture.
import { expect, test } from "bun:test";
import type { ProposalView } from "#agent/api/operator/proposal.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";
import { crowdedCells, openBrowser, openView } from "#test/support/telemetry/browser.ts";

const DAY = { from: "2026-12-23T14:00:00.000Z", until: "2026-12-24T14:00:00.000Z" };
const listener = (user: string, program: string, port: number, more: object = {}) => ({
  protocol: "tcp",
  port,
  addresses: ["0.0.0.0"],
  uid: port,
  user,
  program,
  ...more,
});
const call = (port: number, from: string, count: number) => ({
  protocol: "tcp",
  port,
  from,
  count,
});

const DB = {
  ...DAY,
  host: "db1",
  addresses: ["10.0.0.2"],
  opened: [],
  listeners: [
    listener("postgres", "postgres", 5432, {
      unit: "postgresql.service",
      openings: { other: 8_214 },
    }),
    listener("root", "sshd", 22),
    listener("memcache", "memcached", 11_211),
  ],
  received: [call(5432, "10.0.0.1", 8_213), call(5432, "10.0.7.40", 1), call(22, "10.0.7.1", 4)],
};
const WEB = {
  ...DAY,
  host: "web1",
  addresses: ["10.0.0.1"],
  listeners: [listener("www-data", "apache2", 80, { openings: { http: 17_280 } })],
  received: [call(80, "10.0.0.250", 17_280)],
  opened: [
    { uid: 80, user: "www-data", to: "10.0.0.2", port: 5432, count: 8_117 },
    { uid: 0, container: "reports", to: "10.0.0.2", port: 5432, count: 96 },
  ],
};

test("the dashboard shows the CLI's proposal with its evidence, to operators only", async () => {
  const mesh = await ReportingMesh.start();
  for (const seen of [DB, WEB]) {
    await mesh.join(seen.host, seen.addresses[0] ?? "");
    expect((await mesh.requestAs(seen.host, "PUT", "/v1/observation", seen)).status).toBe(200);
  }
  expect((await mesh.requestAs("db1", "GET", "/dashboard/proposal")).status).toBe(401);
  const { page, close } = await openBrowser(mesh.registry, {
    viewport: { width: 1440, height: 560 },
  });
  await page.goto(`${mesh.registry.url}/`);
  await page.fill("#token", mesh.operatorToken);
  await page.click("button[type=submit]");
  await openView(page, "Policies", "Proposal");
  const card = page.locator(".proposal article", { hasText: "postgresql:5432" });
  await card.waitFor();
  expect(await card.locator("td").allInnerTexts()).toEqual([
    ...["www-data on web1", "by identity", "8,117 calls"],
    ...["container reports on web1", "by identity", "96 calls"],
    ...["10.0.7.40, which was not observed", "by address", "1 call"],
  ]);
  expect(await page.locator(".proposal").innerText()).toContain("memcached at TCP 11211");
  const { yaml } = (await mesh.request<ProposalView>("GET", "/v1/adoption/proposal")).body;
  expect(await page.locator(".proposal pre").textContent()).toBe(yaml);
  expect(await crowdedCells(page)).toEqual([]);
  const directory = process.env["IRONMESH_SCREENSHOTS"];
  if (directory !== undefined) await page.screenshot({ path: `${directory}/proposal.png` });
  // The dashboard picks up new observations, and escapes HTML in strings that a host reported.
  const listeners = [listener("nobody", "<b>idle</b>", 7000)];
  await mesh.requestAs("db1", "PUT", "/v1/observation", { ...DB, listeners });
  await page.locator(".proposal td", { hasText: "<b>idle</b> at TCP 7000" }).waitFor();
  await close();
  await mesh.close();
});
