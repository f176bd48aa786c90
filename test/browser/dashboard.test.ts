// Tests the dashboard in a real browser, against a real config server whose hosts report traffic
// over real sessions.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { Page } from "playwright-core";
import { ReportingMesh, sample } from "#test/support/server/reporting-mesh.ts";
import { type Browser, openBrowser, smallTexts } from "#test/support/telemetry/browser.ts";

const TIMEOUT_MS = 60_000;

async function logIn({ page }: Browser, mesh: ReportingMesh): Promise<void> {
  await page.goto(`${mesh.registry.url}/`);
  await page.fill("#token", mesh.operatorToken);
  await page.click("button[type=submit]");
  await page.waitForSelector(".sentence:not(:empty)");
}

const textOf = (page: Page, selector: string): Promise<string> => page.innerText(selector);
/** The browser's `window`. The tests are compiled without DOM types. */
interface StyledWindow {
  getComputedStyle(element: unknown): { getPropertyValue(name: string): string };
}
/** The computed colour, as `rgb(r, g, b)`. */
const colour = (page: Page, selector: string, property: string): Promise<string> =>
  page.$eval(
    selector,
    (element, name) =>
      (globalThis as unknown as StyledWindow).getComputedStyle(element).getPropertyValue(name),
    property,
  );

/** WCAG 2.2 contrast ratio. */
function contrast(a: string, b: string): number {
  const luminance = (text: string): number => {
    const [red = 0, green = 0, blue = 0] = (text.match(/\d+/g) ?? []).map((part) => {
      const share = Number(part) / 255;
      return share <= 0.04045 ? share / 12.92 : ((share + 0.055) / 1.055) ** 2.4;
    });
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const [light, dark] = [luminance(a), luminance(b)].sort((x, y) => y - x) as [number, number];
  return (light + 0.05) / (dark + 0.05);
}

describe("dashboard with six services", () => {
  let mesh: ReportingMesh;
  let browser: Browser;
  beforeAll(async () => {
    mesh = await ReportingMesh.start();
    await mesh.declare("web", "visitor", "page", "cart");
    await mesh.declare("stock", "orders", "ledger", "idle");
    await mesh.join("web", "10.0.0.1", "visitor", "page", "cart");
    await mesh.join("stock", "10.0.0.2", "orders", "ledger", "idle");
    await mesh.steady({
      web: [
        sample("visitor", "page"),
        sample("page", "cart"),
        sample("cart", "orders", {
          failed: 240,
          failedResponses: [{ status: 503, flags: "UF", count: 240 }],
        }),
      ],
      stock: [sample("orders", "ledger", { security: "none" })],
    });
    browser = await openBrowser(mesh.registry);
  }, TIMEOUT_MS);
  afterAll(async () => {
    await browser.close();
    await mesh.close();
  }, TIMEOUT_MS);

  test(
    "login shows an error for a wrong token and opens the graph for the right one",
    async () => {
      const { page } = browser;
      await page.goto(`${mesh.registry.url}/`);
      await page.fill("#token", "wrong");
      await page.click("button[type=submit]");
      await page.waitForSelector(".login-error:not(:empty)");
      expect(await textOf(page, ".login-error")).toBe("the operator token is unknown or revoked");
      await logIn(browser, mesh);
      expect(await page.locator(".cards g").count()).toBe(5);
      expect(await page.evaluate("document.cookie")).toBe("");
    },
    TIMEOUT_MS,
  );

  test("a failing edge is red and is named in its label and its tooltip", async () => {
    const { page } = browser;
    expect(await page.textContent(".label[data-health=failing] title")).toContain(
      "failed, most by 503 UF (the endpoint could not be reached)",
    );
    expect(await page.locator(".label[data-health=failing] text").textContent()).toBe(
      "✕ 40 % failed",
    );
    expect(await colour(page, ".line[data-health=failing] .stroke", "stroke")).toBe(
      "rgb(196, 18, 47)",
    );
    expect(await page.locator(".line[data-health=failing]").count()).toBe(1);
  });

  test("each edge shows its rate, success rate, latency and encryption", async () => {
    const { page } = browser;
    const labels = await page.locator(".label[data-health=ok] text").allTextContents();
    expect(labels).toHaveLength(3);
    for (const label of labels) expect(label).toMatch(/^\d+\.\d\/s · 100 % · 7\.0 ms$/);
    const locks = page.locator(".labels .lock");
    expect(
      await locks.evaluateAll((all) => all.map((one) => one.getAttribute("data-mtls")).sort()),
    ).toEqual(["all", "all", "all", "none"]);
    await page.selectOption("[aria-label=Form]", "table");
    expect(await page.locator(".edges tbody tr").count()).toBe(4);
    expect(await page.locator('.edges [aria-label="plaintext"]').count()).toBe(1);
    await page.selectOption("[aria-label=Form]", "drawing");
  });

  test("a service without traffic is listed instead of drawn", async () => {
    expect(await textOf(browser.page, ".quiet .chip")).toBe("idle");
  });

  test(
    "pointing at a service dims all but its neighbours, and a click opens its page",
    async () => {
      const { page } = browser;
      await page.hover('.cards g[aria-label^="orders"]');
      expect(await page.locator(".cards g.dim").count()).toBe(2);
      await page.click('.cards g[aria-label^="orders"]');
      for (const [caption, ...parts] of [
        ["Callers", "cart", "failed, most by 503 UF", "60.0 %"],
        ["Upstreams", "ledger", "healthy"],
        ["Endpoints", "10.0.0.2:", "connected"],
        ["Policies and routes", "default/orders", "Workload"],
        ["Last changes", "apply Workload default/orders"],
      ]) {
        const row = await textOf(page, `table:has(caption:text-is("${caption}")) tbody tr`);
        for (const part of parts) expect(row).toContain(part);
      }
      expect(await textOf(page, ".summary .state")).toBe("failing");
      await page.mouse.move(0, 0);
      await page.goBack();
      await page.waitForSelector(".cards g");
      expect(await page.locator(".cards g.dim").count()).toBe(0);
    },
    TIMEOUT_MS,
  );

  test("a service can be focused and opened with the keyboard", async () => {
    const { page } = browser;
    await page.focus('.cards g[aria-label^="page"]');
    await page.keyboard.press("Enter");
    expect(await textOf(page, "h1:focus")).toBe("page.default.mesh");
    await page.goBack();
  });

  test("the graph pans by drag and keys, zooms by wheel and buttons, and fits again", async () => {
    const { page } = browser;
    const view = async () => {
      const text = (await page.getAttribute("svg.graph > g", "transform")) ?? "";
      const [x = 0, y = 0, scale = 0] = text
        .split(/[(), ]+|[a-z]{2,}/)
        .filter(Boolean)
        .map(Number);
      return { x, y, scale };
    };
    // A problem that begins or ends would change the banner's height, and so the graph's.
    const banner = page.locator(".problem-banner");
    await banner.evaluate(({ style }) => style.setProperty("display", "none"));
    await page.evaluate(
      "new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))",
    );
    await page.click("[aria-label='Fit all']");
    const fitted = await view();
    const { x, y } = (await page.locator("svg.graph").boundingBox()) ?? { x: 0, y: 0 };
    await page.mouse.move(x + 5, y + 5);
    await page.mouse.down();
    await page.mouse.move(x + 45, y + 35);
    await page.mouse.up();
    const dragged = await view();
    expect([dragged.x - fitted.x, dragged.y - fitted.y].map(Math.round)).toEqual([40, 30]);
    await page.dispatchEvent("svg.graph", "keydown", { key: "ArrowLeft", shiftKey: true });
    expect((await view()).x).toBeCloseTo(dragged.x + 60);
    await page.click("[aria-label='Zoom in']");
    expect((await view()).scale).toBeCloseTo(fitted.scale * 1.25);
    await page.dispatchEvent("svg.graph", "wheel", { deltaY: 500 });
    expect((await view()).scale).toBeLessThan(fitted.scale);
    await page.click("[aria-label='Fit all']");
    expect(await view()).toEqual(fitted);
    expect(await page.locator("svg.graph.moved").count()).toBe(0);
    await banner.evaluate(({ style }) => style.removeProperty("display"));
  });

  test("searching for a service dims the others", async () => {
    const { page } = browser;
    await page.fill("input[type=search]", "ledger");
    expect(await page.locator(".cards g:not(.dim)").count()).toBe(2); // the service and its client
    await page.fill("input[type=search]", "");
    expect(await page.locator(".cards g.dim").count()).toBe(0);
  });

  test("the light and dark themes follow the system setting and have enough contrast", async () => {
    const { page } = browser;
    const grounds: string[] = [];
    for (const colorScheme of ["light", "dark"] as const) {
      await page.emulateMedia({ colorScheme });
      const ground = await colour(page, "body", "background-color");
      grounds.push(ground);
      const card = await colour(page, ".cards .card", "fill");
      expect(contrast(await colour(page, "body", "color"), ground)).toBeGreaterThan(7);
      expect(contrast(await colour(page, ".cards .sub", "fill"), card)).toBeGreaterThan(4.5);
      const failing = ".label[data-health=failing]";
      const pill = await colour(page, `${failing} rect`, "fill");
      expect(contrast(await colour(page, `${failing} text`, "fill"), pill)).toBeGreaterThan(4.5);
    }
    expect(new Set(grounds).size).toBe(2);
  });

  test(
    "new traffic appears without a reload",
    async () => {
      const { page } = browser;
      await mesh.steady({ web: [sample("page", "idle")] });
      await page.waitForSelector('.cards g[aria-label^="idle: healthy"]');
      expect(await page.locator(".quiet .chip").allInnerTexts()).not.toContain("idle");
    },
    TIMEOUT_MS,
  );

  test(
    "a rollout's progress and rollback reason appear without a reload",
    async () => {
      const { page } = browser;
      await page.click('.cards g[aria-label^="page"]');
      await page.waitForSelector(".figures dd");
      expect(await page.locator(".rollouts").isVisible()).toBe(false);
      const spec = { from: { host: "page" }, to: { host: "idle" }, steps: [10] };
      const rollout = {
        apiVersion: "ironmesh.dev/v1",
        kind: "Rollout",
        metadata: { name: "page" },
        spec,
      };
      await mesh.request("POST", "/v1/apply?now=1&force=1", { documents: [rollout] });
      await page.waitForSelector(".rollouts li[data-health=ok]");
      const traffic = await textOf(page, ".rollouts li");
      for (const part of ["default/page", "running, 10 %", "no agent has reported any"])
        expect(traffic).toContain(part);
      await mesh.request("POST", "/v1/rollouts/default/page", { action: "abort" });
      await page.waitForSelector(".rollouts li[data-health=failing]");
      const after = await textOf(page, ".rollouts li");
      for (const part of ["rolled_back, 0 %", "aborted by"]) expect(after).toContain(part);
      await page.click("header nav a:text-is('Services')");
      await page.waitForSelector(".services .rollouts li[data-health=failing]");
    },
    TIMEOUT_MS,
  );

  test(
    "the dashboard contacts only its server, logs no errors and blocks injected scripts",
    async () => {
      const { page, requested: requestedUrls, errors: complaints } = browser;
      const { host } = new URL(mesh.registry.url);
      expect(requestedUrls.filter((url) => new URL(url).host !== host)).toEqual([]);
      expect(requestedUrls).toContain(`wss://${host}/dashboard/live`);
      // The 401s come from the request before login and from the wrong token.
      expect(complaints.filter((text) => !text.includes("401 (Unauthorized)"))).toEqual([]);
      await page.addScriptTag({ content: "document.title = 'taken'" }).catch(() => undefined);
      expect(await page.title()).not.toBe("taken");
      const assigned = await page.evaluate(
        "try { document.body.innerHTML = '<b>x</b>'; 'parsed' } catch (error) { error.name }",
      );
      expect(assigned).toBe("TypeError");
    },
    TIMEOUT_MS,
  );

  test(
    "logging out also ends the session in another window",
    async () => {
      const { page } = browser;
      const other = await page.context().newPage();
      await other.goto(`${mesh.registry.url}/dashboard/`);
      await other.waitForSelector(".mesh");
      await page.click("text=Log out");
      await page.waitForSelector("#token");
      await other.waitForSelector("#token");
      expect(await other.innerText(".login-error")).toBe("Your session has ended: log in again.");
      await other.close();
    },
    TIMEOUT_MS,
  );
});

test(
  "an unprotected task is a failure in the status bar, and the view of hosts has its reason",
  async () => {
    const mesh = await ReportingMesh.start();
    const facts = { principal: "marathon" };
    const spec = { source: "mesos", mesos: facts, serviceAccount: "api" };
    await mesh.apply([
      { apiVersion: "ironmesh.dev/v1", kind: "TaskWorkload", metadata: { name: "api" }, spec },
    ]);
    await mesh.registry.close();
    const task = { source: "mesos", id: "<b>1", node: "n", address: "10.0.0.9", facts };
    const tasks = [{ ...task, labels: {}, isReady: true, ports: [], cgroups: [] }];
    await mesh.changeStore(1, () => [], "mesos", [], [], tasks);
    await mesh.restart();
    const browser = await openBrowser(mesh.registry);
    await logIn(browser, mesh);
    expect(await browser.page.title()).toBe("✕ Error at TaskWorkload default/api");
    expect(await textOf(browser.page, ".problem-banner")).toContain("task <b>1 has no identity");
    await browser.page.click("header nav a:text('Hosts')");
    expect(await textOf(browser.page, ".remarks[data-health=failing]")).toBe(
      "TaskWorkload default/api: task <b>1 has no identity: no joined host has the address 10.0.0.9",
    );
    await browser.close();
    await mesh.close();
  },
  TIMEOUT_MS,
);

test(
  "the ARIA status announces a change of mesh health, but not a change of counts",
  async () => {
    const mesh = await ReportingMesh.start();
    await mesh.declare("vm1", "web", "cart", "orders");
    await mesh.join("vm1", "10.0.0.1", "web", "cart", "orders");
    const browser = await openBrowser(mesh.registry);
    const { page } = browser;
    const spoken = () => page.locator(".bar > [role=status]").textContent();
    await logIn(browser, mesh);
    expect(await spoken()).toBe("No traffic");
    const edges = [
      sample("web", "cart", { requests: 6 }),
      sample("web", "orders", { requests: 6 }),
    ];
    await mesh.steady({ vm1: edges.slice(0, 1) });
    await page.waitForSelector(".sentence:text-is('The only edge is healthy')");
    await mesh.steady({ vm1: edges });
    await page.waitForSelector(".sentence:text-is('All 2 edges are healthy')");
    expect(await spoken()).toBe("The only edge is healthy");
    await browser.close();
    await mesh.close();
  },
  TIMEOUT_MS,
);

test(
  "the dashboard of an empty mesh explains that no service is declared yet",
  async () => {
    const mesh = await ReportingMesh.start();
    const browser = await openBrowser(mesh.registry);
    await logIn(browser, mesh);
    expect(await textOf(browser.page, ".empty")).toContain("No service is declared yet");
    expect(await textOf(browser.page, ".sentence")).toBe("No traffic");
    await browser.close();
    await mesh.close();
  },
  TIMEOUT_MS,
);

test(
  "an edge leaves the graph when its traffic ends, and when its service is deleted",
  async () => {
    const mesh = await ReportingMesh.start();
    await mesh.declare("vm1", "web", "cart", "nightly", "old");
    await mesh.join("vm1", "10.0.0.1", "web", "cart", "nightly", "old");
    await mesh.report("vm1", [sample("web", "nightly", { requests: 3 })], 5_000);
    await mesh.steady({ vm1: [sample("web", "cart"), sample("web", "old")] });
    const browser = await openBrowser(mesh.registry);
    const { page } = browser;
    const cards = () => page.locator(".cards .name").allTextContents();
    await logIn(browser, mesh);
    expect(await cards()).toEqual(["cart", "old", "web"]);
    await page.selectOption("[aria-label='Time window']", "900");
    await page.waitForSelector(".cards .name:text-is('nightly')");
    const path = "/v1/resources/ironmesh.dev%2Fv1/Workload/default/old?force=1";
    expect((await mesh.request("DELETE", path)).status).toBe(200);
    await page.waitForSelector(".cards .name:text('old')", { state: "detached" });
    expect(await cards()).toEqual(["cart", "nightly", "web"]);
    await browser.close();
    await mesh.close();
  },
  TIMEOUT_MS,
);

test(
  "the dashboard reports a stopped server and requires a new login after its restart",
  async () => {
    const mesh = await ReportingMesh.start();
    const browser = await openBrowser(mesh.registry);
    await logIn(browser, mesh);
    await mesh.registry.close();
    await browser.page.waitForSelector(".mesh.stale");
    expect(await textOf(browser.page, ".sentence")).toBe(
      "The server is not responding; showing the last known state",
    );
    await mesh.restart();
    await browser.page.waitForSelector("#token");
    await browser.page.fill("#token", mesh.operatorToken);
    await browser.page.click("button[type=submit]");
    await browser.page.waitForSelector(".empty h2");
    await mesh.close();
    await browser.close();
  },
  TIMEOUT_MS,
);

test(
  "100 ungrouped services start readable, fit without overlap on request, and never have small text",
  async () => {
    const mesh = await ReportingMesh.start();
    const names = Array.from({ length: 100 }, (_, i) => `service-${i}`);
    const traffic: Record<string, ReturnType<typeof sample>[]> = {};
    for (let host = 0; host < 10; host++) {
      const own = names.slice(host * 10, host * 10 + 10);
      await mesh.declare(`vm${host}`, ...own);
      await mesh.join(`vm${host}`, `10.0.1.${host + 1}`, ...own);
      traffic[`vm${host}`] = own.flatMap((name, i) => {
        const at = host * 10 + i;
        const called = [at + 13, at + 29, at * 2 + 1].filter((to) => to < 100);
        return [...new Set(called)].map((to) => sample(name, names[to] ?? ""));
      });
    }
    await mesh.steady(traffic);
    const browser = await openBrowser(mesh.registry);
    const { page } = browser;
    await logIn(browser, mesh);
    expect(await page.locator(".cards g").count()).toBe(30);
    await page.selectOption("[aria-label=Grouping]", "none");
    await page.waitForSelector("text=Drag to see the rest");
    expect(await smallTexts(page)).toEqual([]);
    expect(await page.locator(".cards .name:visible").count()).toBe(100);
    // A problem that begins would change the banner's height, and so the graph's.
    await page
      .locator(".problem-banner")
      .evaluate(({ style }) => style.setProperty("display", "none"));
    await page.click("[aria-label='Fit all']");
    expect(await smallTexts(page)).toEqual([]);
    const boxes = await page.locator(".cards g .card").evaluateAll((all) =>
      all.map((one) => {
        const { left, top, right, bottom } = one.getBoundingClientRect();
        return { left, top, right, bottom };
      }),
    );
    expect(boxes).toHaveLength(100);
    for (const [i, a] of boxes.entries())
      for (const b of boxes.slice(i + 1))
        expect(
          a.right <= b.left || b.right <= a.left || a.bottom <= b.top || b.bottom <= a.top,
        ).toBe(true);
    const stage = await page.locator("svg.graph").boundingBox();
    for (const { left, right, top, bottom } of boxes) {
      expect(left).toBeGreaterThanOrEqual((stage?.x ?? 0) - 1);
      expect(right).toBeLessThanOrEqual((stage?.x ?? 0) + (stage?.width ?? 0) + 1);
      expect(top).toBeGreaterThanOrEqual((stage?.y ?? 0) - 1);
      expect(bottom).toBeLessThanOrEqual((stage?.y ?? 0) + (stage?.height ?? 0) + 1);
    }
    await page.hover('.cards g[aria-label^="service-42:"]');
    expect(await page.locator(".cards .name:visible").allTextContents()).toContain("service-42");
    expect(browser.errors.filter((text) => !text.includes("401"))).toEqual([]);
    await browser.close();
    await mesh.close();
  },
  TIMEOUT_MS,
);
