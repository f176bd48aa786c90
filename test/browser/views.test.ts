// Tests every dashboard view in a real browser: light and dark, wide and on a phone, with 5, 200
// and 300 services. Also tests URLs, search, keyboard, charts and the scope of the graph. Full
// tier, like dashboard.test.ts.
// IRONMESH_SCREENSHOTS=DIRECTORY saves a picture of each view; `npm run docs:pictures` copies some
// of them to docs/.
import { afterAll, beforeAll, describe, expect, spyOn, test } from "bun:test";
import axe from "axe-core";
import type { Page } from "playwright-core";
import type { ListResponse } from "#agent/api/operator/operator-api.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import {
  type Browser,
  crowdedCells,
  openBrowser,
  openView,
  smallTexts,
} from "#test/support/telemetry/browser.ts";
import {
  company,
  flatCompany,
  lockedDatabase,
  type Showcase,
  shop,
  slowCanary,
} from "#test/support/telemetry/showcase.ts";

const TIMEOUT_MS = 300_000;
const DEAD = "https://127.0.0.1:1";
const SCREENS = { wide: { width: 1366, height: 768 }, phone: { width: 375, height: 740 } };

let showcase: Showcase;
let browser: Browser;
let page: Page;
const urlOf = (address: string): string => `${showcase.mesh.registry.url}/dashboard/${address}`;
/** Read in the page, because page.url() lags behind pushState(). */
const address = (): Promise<string> => page.evaluate("decodeURIComponent(location.hash)");
const cards = (): Promise<string[]> => page.locator(".cards .name").allTextContents();
const focused = (): Promise<string | null> => page.locator(":focus").getAttribute("aria-label");

/** The number of text lines in the first cell that matches the selector. */
const linesOf = (cell: string): Promise<number> =>
  page.evaluate(`{
    const range = new Range();
    range.selectNodeContents(document.querySelector("${cell}"));
    new Set([...range.getClientRects()].map(({ top }) => top)).size;
  }`);

async function logIn(): Promise<void> {
  await page.fill("#token", showcase.mesh.operatorToken);
  await page.click("button[type=submit]");
  await page.waitForSelector(".sentence:not(:empty)");
}

function serve(start: () => Promise<Showcase>): void {
  beforeAll(async () => {
    showcase = await start();
    browser = await openBrowser(showcase.mesh.registry, { viewport: SCREENS.wide });
    page = browser.page;
    await page.emulateMedia({ reducedMotion: "reduce" });
    await page.goto(urlOf(""));
    await logIn();
  }, TIMEOUT_MS);
  afterAll(async () => {
    await browser.close();
    await showcase.close();
  }, TIMEOUT_MS);
}

/**
 * Checks the current view in both themes and screen sizes. Returns axe-core violations, displayed
 * errors, crowded table cells, small text and sideways scrolling.
 */
async function faultsOf(name: string): Promise<string[]> {
  const faults: string[] = [];
  const directory = process.env["IRONMESH_SCREENSHOTS"];
  if (await page.evaluate("typeof axe === 'undefined'")) await page.evaluate(axe.source);
  await page.locator("[aria-busy=true]").first().waitFor({ state: "detached" });
  for (const [screen, colorScheme, isAudited] of [
    ["phone", "light", false],
    ["phone", "dark", true],
    ["wide", "dark", false],
    ["wide", "light", true],
  ] as const) {
    await page.setViewportSize(SCREENS[screen]);
    await page.emulateMedia({ colorScheme });
    const variant = `${name}-${screen}-${colorScheme}`;
    const found = await page.evaluate<string[]>(`(async () => {
      await new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
      const { violations = [] } = ${isAudited} && (await axe.run({ preload: false, resultTypes: ["violations"] }));
      const wide = [...document.querySelectorAll("html, main, main > *")].filter(
        (one) => one.clientWidth > 1 && one.scrollWidth > one.clientWidth + 1);
      return [
        ...violations.map(({ id, nodes }) => id + " " + nodes[0].html.slice(0, 200)),
        ...wide.map((one) => "scrolls sideways: " + one.tagName + " " + one.className),
        ...[...document.querySelectorAll(".error:not(:empty)")].map((one) => one.textContent),
      ];
    })()`);
    found.push(...(await crowdedCells(page)), ...(await smallTexts(page)));
    faults.push(...found.map((fault) => `${variant}: ${fault}`));
    if (directory !== undefined) await page.screenshot({ path: `${directory}/${variant}.png` });
  }
  return faults;
}

async function visitEveryView(size: number): Promise<void> {
  const faults: string[] = [];
  const tabs = await page.locator("header nav a").allInnerTexts();
  expect(tabs).toEqual(["Graph", "Services", "Failures", "Policies", "Hosts", "Changes"]);
  for (const tab of tabs.toReversed()) {
    await openView(page, tab);
    await page.waitForSelector(`header nav a[aria-current]:text-is("${tab}")`);
    const views = await page.locator("main nav a").allInnerTexts();
    for (const title of views.length === 0 ? [tab] : views) {
      if (views.indexOf(title) > 0) await page.click(`main nav a:text-is("${title}")`);
      await page.waitForSelector(`h1:focus:text-is("${title}")`);
      faults.push(...(await faultsOf(`${size}-${title.toLowerCase()}`)));
    }
  }
  expect(faults).toEqual([]);
  expect(browser.errors.filter((text) => !text.includes("401 (Unauthorized)"))).toEqual([]);
}

describe("a slow canary", () => {
  serve(slowCanary);

  test(
    "the table of edges has the slow edges, which lead to the version and the change",
    async () => {
      await page.waitForSelector(".sentence:has-text('Warning at default/reviews')", {
        timeout: TIMEOUT_MS,
      });
      expect(await page.innerText(".problem-banner strong")).toBe("! default/reviews:");
      const faults = await faultsOf("canary-graph");
      await page.selectOption("[aria-label=Form]", "table");
      expect(await page.locator(".edges .problem").allInnerTexts()).toEqual([
        "responses are slow: their p95 is now 885 ms, usually 14 ms",
        "responses are slow: their p95 is now 885 ms, usually 14 ms",
      ]);
      await page.click(".edges [data-title=To] a");
      await page.waitForSelector(
        "table:has(caption:text-is('Versions')) tr:has-text('v2'):has-text('10.0 %'):has-text('885 ms')",
      );
      await page.waitForSelector("tr:has-text('10.0.0.1:8003'):has-text('v2'):has-text('885 ms')");
      await page.locator(".change-mark[title*='Workload default/reviews-v2']").nth(2).waitFor();
      await page.click(".marked summary");
      faults.push(...(await faultsOf("canary-traffic")));
      await page.locator("caption:text-is('Routes')").scrollIntoViewIfNeeded();
      expect([...faults, ...(await faultsOf("canary-breakdown"))]).toEqual([]);
      await page.click(".marked tr:has-text('reviews-v2') a");
      await page.waitForSelector("text=meshctl resource undo");
    },
    TIMEOUT_MS,
  );
});

describe.each([5, 200])("a locked database behind a gateway, among %d services", (size) => {
  serve(() => lockedDatabase(size));

  test(
    "the header, the banner and the graph name the database, and its chart has its queries",
    async () => {
      await page.waitForSelector(".sentence:has-text('Error at default/postgres')", {
        timeout: TIMEOUT_MS,
      });
      expect(await page.title()).toBe("✕ Error at default/postgres");
      const affected = page.locator(".problem-banner li > div > span a").first();
      expect(await affected.getAttribute("href")).toMatch(/^#\/services\?host=\w+\.default\.mesh$/);
      expect(await page.locator(".problem-banner strong").allInnerTexts()).toEqual([
        "✕ default/postgres:",
      ]);
      await page.mouse.move(0, 0);
      const database = page.locator(".cards g[aria-label^='postgres: failing']");
      expect((await database.boundingBox())?.x).toBeWithin(0, SCREENS.wide.width - 100);
      const faults = await faultsOf(`${size}-lock`);
      await database.click();
      const requests = page.locator(".chart", { hasText: "Requests" });
      await requests.locator("canvas").waitFor();
      expect(await requests.locator(".notes").innerText()).toMatch(/^Highest: requests 8\d/);
      expect([...faults, ...(await faultsOf(`${size}-lock-service`))]).toEqual([]);
    },
    TIMEOUT_MS,
  );
});

describe("5 services", () => {
  serve(shop);

  test("every view is accessible and fits its screen", () => visitEveryView(5), TIMEOUT_MS);

  test(
    "a service's page shows an outage from two minutes ago, and the change before it",
    async () => {
      await page.goto(urlOf("#/"));
      await page.click(".cards g[aria-label^='payments:']");
      await page.waitForSelector(".service .problem-banner:has-text('default/payments')");
      expect(await page.innerText("header")).not.toContain("Next:");
      const errors = page.locator(".chart", { hasText: "Errors" });
      await errors.locator("canvas").waitFor();
      expect(await errors.locator(".notes").innerText()).toMatch(
        /^Highest: failed \d\d(\.\d)? % at/,
      );
      expect(await errors.locator(".change-mark").count()).toBe(2);
      await page.waitForSelector(
        "tr:has-text('10.0.0.1:8003'):has-text('connected'):has-text('/s')",
      );
      expect(await faultsOf("5-service")).toEqual([]);
      await errors.locator(".change-mark a").click();
      await page.waitForSelector("main :text('payments-pool')");
      expect(await address()).toStartWith("#/changes?version=");
      await page.goto(urlOf("#/services?host=orders.default.mesh"));
      await page.waitForSelector(".service .problem-banner:has-text('default/payments')");
    },
    TIMEOUT_MS,
  );

  test(
    "a view's URL survives a reload, Back and a login",
    async () => {
      await page.goto(urlOf("#/"));
      await page.selectOption("[aria-label='Time window']", "300");
      await page.click(".label[data-health=failing]");
      const edge = await address();
      expect(edge).toBe(
        "#/?window=300&edge=service/orders.default.mesh>service/payments.default.mesh>http",
      );
      expect(await faultsOf("5-edge")).toEqual([]);
      await page.click(".detail h2 a:text-is('payments')");
      await page.reload();
      await page.waitForSelector("h1:text-is('payments.default.mesh')");
      expect(await page.inputValue("[aria-label='Time window']")).toBe("300");
      await page.goBack();
      await page.waitForSelector(".detail h2:has-text('orders → payments')");
      await page.click("text=Log out");
      await logIn();
      expect(await page.innerText(".detail h2")).toBe("orders → payments");
      expect(await page.inputValue("[aria-label='Time window']")).toBe("300");
      expect(await address()).toBe(edge);
    },
    TIMEOUT_MS,
  );

  test(
    "a failing edge links to its recorded requests, and a denied request to the rule that would allow it",
    async () => {
      await page.goto(urlOf("#/"));
      await page.click(".label[data-health=failing]");
      await page.click(".detail a:text-is('Recorded calls')");
      await page.waitForSelector("tbody tr:has-text('POST /charges'):has-text('503 UF')");
      expect(await page.innerText(".subject h2 a")).toBe("orders.default → payments.default");
      expect(await linesOf("tbody td[data-title=Ended]")).toBe(1);
      const faults = await faultsOf("5-recording");
      await page.click("nav a:text-is('Refused')");
      await page.waitForSelector("a:text-is('How to allow it')");
      expect([await linesOf("tbody th"), await linesOf("tbody td[data-title=Last]")]).toEqual([
        1, 1,
      ]);
      await page.click("tbody tr:has-text('POST /receipts/') a");
      expect(await page.innerText(".admit pre")).toContain("mesh.test/ns/default/sa/web");
      expect([...faults, ...(await faultsOf("5-refusal"))]).toEqual([]);
    },
    TIMEOUT_MS,
  );

  test(
    "a malformed link shows an explanation or falls back to defaults",
    async () => {
      await page.goto(urlOf("#/__proto__?%E0%A4%A"));
      await page.waitForSelector("h1:text-is('No such view')");
      await page.goto(urlOf("#/?window=NaN&hops=1e9&group=__proto__&edge=%3Cb%3Egone"));
      expect(await page.innerText(".missing .mono")).toBe("<b>gone");
      expect(await cards()).toHaveLength(5);
      await page.goto(urlOf("#/services?host=gone"));
      await page.waitForSelector(".error:text('no such service'):visible");
    },
    TIMEOUT_MS,
  );

  test(
    "the search reports an empty result, and opens a result with Enter",
    async () => {
      await page.goto(urlOf("#/proposal"));
      await page.keyboard.press("/");
      await page.keyboard.type("(.*");
      expect(await page.innerText(".results [role=status]")).toBe("Nothing found");
      await page.keyboard.press("Enter");
      expect(await address()).toBe("#/proposal");
      await page.keyboard.press("Escape");
      await page.keyboard.type(" CA");
      const names = await page.locator("[role=option] strong").allInnerTexts();
      expect(names.slice(0, 2)).toEqual(["cart", "catalog"]);
      expect(await faultsOf("5-search")).toEqual([]);
      await page.keyboard.press("ArrowDown");
      await page.keyboard.press("Enter");
      expect(await page.innerText("h1")).toBe("catalog.default.mesh");
      for (const [text, opened] of [
        ["10.0.0.1", "#/hosts?name=shop-1"],
        ["to-cart", "#/policies?resource=AuthorizationPolicy/default/to-cart"],
      ] as const) {
        await page.fill("[role=combobox]", text);
        await page.waitForSelector("[role=option]");
        await page.keyboard.press("Enter");
        expect(await address()).toBe(opened);
        expect(await faultsOf(`5-found-${text}`)).toEqual([]);
      }
    },
    TIMEOUT_MS,
  );

  test(
    "the graph is one tab stop, arrows reach every service, and Escape closes an edge's panel",
    async () => {
      await page.goto(urlOf("#/"));
      await page.focus("[aria-label='Time window']");
      await page.keyboard.press("Tab");
      const reached = new Set([await focused()]);
      for (const from of reached)
        for (const key of ["ArrowLeft", "ArrowRight", "ArrowUp", "ArrowDown"]) {
          await page.focus(`.cards g[aria-label^="${from?.split(":")[0]}:"]`);
          await page.keyboard.press(key);
          reached.add((await focused())?.split(":")[0] ?? "");
        }
      expect([...reached]).toEqual(expect.arrayContaining(await cards()));
      expect(await page.locator(".cards [tabindex='0']").count()).toBe(1);
      await page.focus(".cards g[aria-label^='cart:']");
      await page.locator(".label[data-health=failing]").dispatchEvent("click");
      expect(await focused()).toBe("Close the panel");
      await page.keyboard.press("Escape");
      expect(await focused()).toStartWith("cart:");
    },
    TIMEOUT_MS,
  );

  test(
    "the charts show an outage from hours ago, and a zoom is stored in the URL",
    async () => {
      await page.goto(urlOf("#/services?host=orders.default.mesh&range=day"));
      const errors = page.locator(".chart", { hasText: "Errors" });
      await errors.locator("canvas").waitFor();
      expect(await errors.locator(".notes").innerText()).toMatch(/^Highest: failed 20(\.\d)? % at/);
      expect(await page.innerText(".kept")).toContain("This server has data only since");
      await page.click("[aria-label='Pause updates']"); // a new problem would move the charts
      await errors.locator(".u-over").hover();
      const { x = 0, y = 0, width = 0 } = (await errors.locator(".u-over").boundingBox()) ?? {};
      // A drag may also begin on the line of a change.
      const mark = await errors.locator(".change-mark").last().boundingBox();
      await page.mouse.move(Math.round(mark?.x ?? 0), y + 20);
      await page.mouse.down();
      await page.mouse.move(x + 0.41 * width, y + 20, { steps: 3 });
      await page.mouse.up();
      expect(await address()).toMatch(/&from=\d+&to=\d+$/);
      await page.reload();
      await errors.locator(".notes:text-is('None')").waitFor();
      await page.click(".values summary");
      expect(await page.locator(".values tbody tr").count()).toBe(50);
    },
    TIMEOUT_MS,
  );

  test(
    "an unreachable config server is named in each view that lacks its data",
    async () => {
      const exchangeSpy = spyOn(SqliteStore.prototype, "exchange");
      exchangeSpy.mockImplementation(async (_?: string, topic?: string) =>
        topic === "servers" ? [`["${DEAD}"]`] : [],
      );
      try {
        for (const path of ["", "services", "hosts", "recordings", "refused"]) {
          await page.goto(urlOf(`#/${path}`));
          const notice = page.getByText(`Data of the config server ${DEAD} is missing`);
          await page.getByRole("main").locator(notice).waitFor();
          await page.getByRole("banner").locator(notice).waitFor();
          // The notice must be near the top. Below a chart or a long table, users would miss it.
          expect((await notice.first().boundingBox())?.y).toBeLessThan(300);
          if (path === "") expect(await faultsOf("5-missing-server")).toEqual([]);
        }
      } finally {
        exchangeSpy.mockRestore();
      }
    },
    TIMEOUT_MS,
  );

  test(
    "pausing freezes the figures, and a blocked WebSocket is reported",
    async () => {
      await page.goto(urlOf("#/services"));
      await page.click("[aria-label='Pause updates']");
      await showcase.mesh.declare("shop-1", "late");
      const { version } = (await showcase.mesh.request<ListResponse>("GET", "/v1/resources")).body;
      await page.waitForSelector(`.version:text-is(', version ${version}')`);
      const late = page.locator("tbody a:text-is('late')");
      expect(await late.count()).toBe(0);
      await page.click("[aria-label='Pause updates']");
      await late.waitFor();
      await page.routeWebSocket(/live/, (socket) => socket.close());
      await page.reload();
      await page.waitForSelector(".sentence:text('a proxy drops WebSockets')");
      await page.waitForSelector(".chart canvas");
    },
    TIMEOUT_MS,
  );
});

describe("200 services that nothing groups", () => {
  serve(flatCompany);

  test(
    "a laptop shows the failing service and its callers readably, and the table has every edge",
    async () => {
      expect(await cards()).toEqual(expect.arrayContaining(["cart7", "orders2", "mail0", "web0"]));
      expect(await page.innerText(".scope")).toStartWith("30 of 200 services.");
      const faults = await faultsOf("200-graph");
      const failing = await page.locator(".cards g[data-health=failing]").boundingBox();
      expect(failing?.x).toBeWithin(0, SCREENS.wide.width - 100);
      expect(failing?.y).toBeWithin(100, SCREENS.wide.height - 24);
      await page.selectOption("[aria-label=Form]", "table");
      expect(await page.innerText(".edges tbody [data-title=To]")).toBe("cart7");
      faults.push(...(await faultsOf("200-table")));
      await page.click("text=Show more");
      expect(await page.locator(".edges tbody tr").count()).toBe(234);
      expect(faults).toEqual([]);
    },
    TIMEOUT_MS,
  );
});

describe("300 services", () => {
  serve(company);

  test("every view is accessible and fits its screen", () => visitEveryView(300), TIMEOUT_MS);

  test(
    "the graph starts grouped, and leads from the red group to the failing service",
    async () => {
      await page.goto(urlOf("#/"));
      expect(await cards()).toHaveLength(12);
      await page.click(".cards g[data-health=failing]");
      expect(await address()).toBe("#/?open=payments");
      await page.click(".cards g[data-health=failing]");
      expect(await page.innerText("h1")).toBe("payments-ledger.payments.mesh");
      await page.mouse.move(0, 0);
      await page.goBack();
      await page.waitForSelector(".cards g");
      expect(await faultsOf("300-group")).toEqual([]);
    },
    TIMEOUT_MS,
  );

  test(
    "a graph filter reports the hidden services and edges, and a focus shows a service's neighbours",
    async () => {
      await page.goto(urlOf("#/"));
      await page.fill("[aria-label='Filter the graph']", "mail-ledger");
      expect(await cards()).toEqual(["mail-config", "mail-ledger"]);
      expect(await page.innerText(".scope")).toMatch(
        /^2 of 300 services\.\s+1 failing edge hidden\./,
      );
      await page.fill("[aria-label='Filter the graph']", "nothing");
      expect(await page.innerText(".empty h2")).toBe("Nothing found");
      await page.click("text=Show the whole mesh");
      await page.selectOption("[aria-label=Edges]", "problems");
      expect(await cards()).toEqual(["payments-config", "payments-ledger"]);
      await page.fill("[role=combobox]", "orders-api.orders.mesh");
      await page.keyboard.press("Enter");
      await page.click("text=Show in the graph");
      expect(await page.innerText(".scope")).toStartWith("Focus on orders-api. 6 of 300 services.");
      await page.selectOption("[aria-label='Distance from the focus']", "2");
      await page.reload();
      await page.waitForSelector(".cards g");
      expect(await cards()).toContain("search-api");
    },
    TIMEOUT_MS,
  );

  test(
    "the search ranks an exact IP address before longer matches",
    async () => {
      await page.fill("[role=combobox]", "10.0.0.1");
      await page.waitForSelector(".results :text-is('4 found')");
      await page.keyboard.press("Enter");
      expect(await address()).toBe("#/hosts?name=web-1");
    },
    TIMEOUT_MS,
  );

  test(
    "a table's sort order and filter survive a reload",
    async () => {
      await page.goto(urlOf("#/services"));
      await page.click("th button:text-is('Success')");
      await page.click("th button:text-is('Success')");
      await page.fill("[aria-label='Filter services']", "ledger");
      await page.reload();
      const names = page.locator(".services > .table tbody th");
      await names.first().waitFor();
      expect(await names.count()).toBe(12);
      expect(await names.first().innerText()).toBe("payments-ledger");
      expect(await page.innerText("[aria-sort=ascending]")).toBe("Success");
    },
    TIMEOUT_MS,
  );
});
