// Generated sites and requests, judged by models of servers. `npm run test:spellings` sends 100,000
// requests, and test/e2e/security/web-servers.test.ts sends a sample to real servers.
import { expect, test } from "bun:test";
import { posix } from "node:path";
import { unescape as decode } from "node:querystring";
import { sampleSize } from "#test/support/base/full-tier.ts";
import { OidcWorld } from "#test/support/gateway/oidc-mesh.ts";
import { APP_FILES, type App, searchSpellings } from "#test/support/spellings/search.ts";

const world = new OidcWorld();

const model =
  (...steps: readonly ((path: string) => string)[]): App =>
  (head) => {
    const path = steps.reduce((text, step) => step(text), head.split(/[ ?]/)[1] ?? "");
    return APP_FILES.find((file) => file === path);
  };
const withoutParameters = (path: string): string =>
  path
    .split("/")
    .map((segment) => segment.split(";")[0])
    .join("/");
const loosely = (path: string): string => path.toLowerCase().replace(/\/$/, "");

const MODELS = {
  literal: model(),
  files: model(decode, posix.normalize),
  servlet: model(withoutParameters, decode, posix.normalize),
  "servlet behind a proxy": model(decode, posix.normalize, withoutParameters, posix.normalize),
  windows: model(decode, (path) => path.replaceAll("\\", "/"), posix.normalize, loosely),
  router: model(loosely),
  "URL parser": model(
    (path) => URL.parse(path, "http://app")?.pathname ?? "",
    decode,
    posix.normalize,
  ),
};

test("no spelling of a request gets a resource that a plain request cannot get", async () => {
  const seeds = Number(process.env["SPELLING_SEEDS"] ?? sampleSize(20));
  const { faults, served } = await searchSpellings(world, MODELS, { seeds, requests: 100 });
  expect({ count: faults.length, first: faults.slice(0, 20) }).toEqual({ count: 0, first: [] });
  for (const name of Object.keys(MODELS)) expect(served[name]).toBeGreaterThan(10 * seeds);
});
