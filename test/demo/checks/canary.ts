// Step 3: traffic shifting with Istio's own YAML. Checks weights over 2,000 pages each, and
// exact header routing.

import { DISCONNECTED_TEXT } from "#cli/client/wait-for-agents.ts";
import { type ExampleName, examplePath } from "#cli/demo/lab/run-directory.ts";
import { HTTP_PORT, hostOf, UID } from "#cli/demo/parts/layout.ts";
import {
  assertThat,
  type CheckContext,
  formatOutcomes,
  isOnly,
  measure,
  requests,
  type Step,
} from "./step.ts";
import { underLoad } from "./under-load.ts";

const PAGES = 2_000;
const POINTS = 4;
const HEADER_PAGES = 200;

interface Shares {
  readonly [version: string]: number;
}

export const canary: Step = {
  number: 3,
  claim: "Istio's YAML shifts traffic to a canary",
  async run(context) {
    const { operator } = context.demo;
    try {
      return await underLoad(context, () => shiftTraffic(context));
    } finally {
      // Clean up even after a failure, so that later steps are unaffected.
      for (const kind of ["virtualservice", "destinationrule"])
        await operator.run("delete", kind, "reviews", "--now", "--yes");
    }
  },
};

/**
 * Warm-up time. Two cores run five agents, a server and nine programs that all started seconds ago,
 * plus the load.
 */
const LOAD_STARTS_MS = 1_500;

async function shiftTraffic(context: CheckContext): Promise<string> {
  const figures: string[] = [];
  context.log("waiting for the load to start");
  await new Promise((resolve) => setTimeout(resolve, LOAD_STARTS_MS));
  for (const [file, expected] of [
    ["canary-90-10.yaml", { v1: 90, v2: 10 }],
    ["canary-50-50.yaml", { v1: 50, v2: 50 }],
  ] as const) {
    const reachedMs = await applyEverywhere(context, file);
    context.log(`${file}: counting ${PAGES} pages`);
    figures.push(`${shareText(await pages(context, PAGES, {}), expected)} in ${reachedMs} ms`);
  }
  const reachedMs = await applyEverywhere(context, "header-jason.yaml");
  context.log(`header-jason.yaml: counting ${2 * HEADER_PAGES} pages`);
  const jason = await pages(context, HEADER_PAGES, { "end-user": "jason" });
  const other = await pages(context, HEADER_PAGES, { "end-user": "jasons" });
  assertThat(
    isOnly(jason, "v3", HEADER_PAGES),
    () => `jason saw ${formatOutcomes(jason)}, not only v3`,
  );
  assertThat(
    isOnly(other, "v1", HEADER_PAGES),
    () => `others saw ${formatOutcomes(other)}, not only v1`,
  );
  figures.push(`jason ${HEADER_PAGES} of ${HEADER_PAGES} v3, others v1, in ${reachedMs} ms`);
  return figures.join("; ");
}

/** Applies a file and waits until all agents run it. Resolves to the wait in milliseconds. */
export async function applyEverywhere(context: CheckContext, file: ExampleName): Promise<number> {
  const { demo, log } = context;
  log(`applying ${file}`);
  const startedMs = performance.now();
  const { code, stderr } = await demo.operator.run(
    "apply",
    "-f",
    examplePath(file),
    "--wait",
    "--now",
    "--yes",
  );
  if (code !== 0 || stderr.includes(DISCONNECTED_TEXT))
    throw new Error(`${file} did not reach all agents: ${stderr}`);
  return Math.round(performance.now() - startedMs);
}

/**
 * Counts the pages by the version of reviews that they show. A page without reviews, or any
 * failure, fails the step.
 */
async function pages(
  context: CheckContext,
  times: number,
  headers: { readonly [name: string]: string },
): Promise<Shares> {
  const to = { host: "productpage", port: HTTP_PORT };
  const job = requests(to, "/productpage", {
    times,
    headers,
    connections: 8,
    countGroup: 'id="reviews-version">([^<]+)<',
  });
  const { outcomes, groups, last } = await measure(context, hostOf("visitor"), UID.visitor, job);
  assertThat(
    isOnly(outcomes, "200", times),
    () => `${times} pages gave ${formatOutcomes(outcomes)}`,
  );
  const counted = Object.values(groups).reduce((sum, one) => sum + one, 0);
  assertThat(counted === times, () => `${times - counted} pages had no reviews: ${last.body}`);
  return groups;
}

function shareText(seen: Shares, expected: Shares): string {
  const shares = Object.entries(expected).map(([version, percent]) => {
    const share = (100 * (seen[version] ?? 0)) / PAGES;
    assertThat(
      Math.abs(share - percent) <= POINTS,
      () => `${version} got ${share.toFixed(1)}% instead of ${percent}% (${formatOutcomes(seen)})`,
    );
    return share.toFixed(1);
  });
  const strays = Object.keys(seen).filter((version) => expected[version] === undefined);
  assertThat(strays.length === 0, () => `pages from ${strays.join(", ")}, which have no weight`);
  return shares.join("/");
}
