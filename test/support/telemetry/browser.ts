// Drives Debian's Chromium with playwright-core. The browser accepts a chain only if it contains
// this mesh's CA, so the tests do not ignore certificate errors in general.
import { createHash, X509Certificate } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type BrowserContext, chromium, type Page } from "playwright-core";
import type { ServerAddress } from "#test/support/server/config-server-client.ts";

export const CHROMIUM = "/usr/bin/chromium";

export interface Browser {
  readonly page: Page;
  /** The page's errors: console errors, blocked loads and uncaught exceptions. */
  readonly errors: string[];
  /** Every URL that the page requested. */
  readonly requested: string[];
  close(): Promise<void>;
}

/** Returns the pairs of table cells whose visible texts overlap, or are less than 8 pixels apart. */
export const crowdedCells = (page: Page): Promise<string[]> =>
  page.evaluate(`{
    const boxesOf = (node) => {
      if (node instanceof Text) {
        const range = new Range();
        range.selectNode(node);
        return [...range.getClientRects()];
      }
      if (!node.checkVisibility()) return [];
      const isClipped = getComputedStyle(node).overflowX !== "visible";
      return isClipped ? [node.getBoundingClientRect()] : [...node.childNodes].flatMap(boxesOf);
    };
    const areClose = (a, b) =>
      a.left < b.right + 8 && b.left < a.right + 8 && a.top + 2 < b.bottom && b.top + 2 < a.bottom;
    [...document.querySelectorAll("table:not(.u-legend) tr")].flatMap((row) => {
      const cells = [...row.cells].map((cell) => ({ text: cell.textContent, boxes: boxesOf(cell) }));
      return cells.flatMap((one, i) => cells.slice(i + 1)
        .filter((other) => one.boxes.some((a) => other.boxes.some((b) => areClose(a, b))))
        .map((other) => "crowded cells: " + one.text + " | " + other.text));
    });
  }`);

/** Opens a tab of the dashboard, and then one of its views. */
export async function openView(page: Page, tab: string, view?: string): Promise<void> {
  await page.click(`header nav a:text-is("${tab}")`);
  if (view !== undefined) await page.click(`main nav a:text-is("${view}")`);
}

/** Returns the graph's visible texts that are smaller than 11 pixels on the screen. */
export const smallTexts = (page: Page): Promise<string[]> =>
  page.evaluate(`[...document.querySelectorAll("svg.graph text")]
    .filter((text) => getComputedStyle(text).visibility === "visible" && text.textContent !== "")
    .filter((text) => parseFloat(getComputedStyle(text).fontSize) * text.getScreenCTM().a < 11)
    .map((text) => "small text: " + text.textContent)`);

export async function openBrowser(
  server: ServerAddress,
  appearance: {
    readonly colorScheme?: "light" | "dark";
    readonly viewport?: { width: number; height: number };
  } = {},
): Promise<Browser> {
  const directory = mkdtempSync(join(tmpdir(), "ironmesh-chromium-"));
  const browser = await launchBrowser(directory, {
    ...appearance,
    args: [`--ignore-certificate-errors-spki-list=${caKeyHash(server)}`],
  });
  return {
    ...browser,
    close: async () => {
      await browser.close();
      rmSync(directory, { recursive: true, force: true });
    },
  };
}

/**
 * Launches Chromium with its profile in `directory`. `executable` is a wrapper that runs Chromium
 * with its arguments; the default is Chromium itself.
 */
export async function launchBrowser(
  directory: string,
  how: {
    readonly colorScheme?: "light" | "dark";
    readonly viewport?: { width: number; height: number };
    readonly args?: readonly string[];
    readonly executable?: string;
    readonly env?: { readonly [name: string]: string };
  },
): Promise<Browser> {
  const context: BrowserContext = await chromium.launchPersistentContext(directory, {
    executablePath: how.executable ?? CHROMIUM,
    headless: true,
    colorScheme: how.colorScheme ?? "light",
    viewport: how.viewport ?? { width: 1440, height: 860 },
    env: { ...process.env, ...how.env },
    args: [
      "--no-sandbox", // The tests run as root.
      "--disable-gpu",
      "--disable-quic",
      "--no-first-run",
      "--disable-background-networking",
      "--disable-component-update",
      "--disable-sync",
      ...(how.args ?? []),
    ],
  });
  const page = context.pages()[0] ?? (await context.newPage());
  const errors: string[] = [];
  const requested: string[] = [];
  page.on("console", (message) => {
    if (message.type() === "error") errors.push(message.text());
  });
  page.on("pageerror", (error) => errors.push(error.message));
  page.on("request", (request) => requested.push(request.url()));
  page.on("websocket", (socket) => requested.push(socket.url()));
  return {
    page,
    errors,
    requested,
    close: () => context.close(),
  };
}

/**
 * The base64 SHA-256 of the mesh CA's public key. The browser accepts any chain that contains it,
 * so the leaf may change at a restart.
 */
function caKeyHash({ trustBundle }: ServerAddress): string {
  const key = new X509Certificate(trustBundle[0] ?? "").publicKey;
  return createHash("sha256")
    .update(key.export({ type: "spki", format: "der" }))
    .digest("base64");
}
