// Tests building a checkout on a bare Debian 12 with only its own `npm` (Node 18.20) and `git`.
// This also proves that the build is reproducible. Path, user, umask, time zone and locale differ
// from a build on this host, but the bytes are the same.
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { digest } from "#systemd/packages/packages.ts";
import { CHECKOUT_TIMEOUT_MS, runInCheckout } from "./support/checkout.ts";
import { canBoot } from "./support/machine.ts";

const how = { timeoutMs: CHECKOUT_TIMEOUT_MS };
setDefaultTimeout(how.timeoutMs);
const isHere = canBoot("a checkout on Debian 12", ["git", "unshare"]);
const directory = mkdtempSync(join(tmpdir(), "im-checkout-"));
afterAll(() => rmSync(directory, { recursive: true, force: true }));

const INSIDE = `umask 077; node --version
  npm ci --loglevel=error; npm run --silent build; dist/meshctl version; sha256sum dist/meshctl`;

test.skipIf(!isHere)("Debian 12's npm and git build the same executable", async () => {
  const { output } = await runInCheckout({ suite: "bookworm", user: "user" }, INSIDE);
  expect(output).toStartWith("v18.20.");
  expect(output).toMatch(/^meshctl \d/m);
  const here = join(directory, "here", "meshctl");
  await runOrThrow([process.execPath, "build.ts", "--outfile", here], how);
  expect(output).toContain(`${digest("sha256", here)}  dist/meshctl`);
});
