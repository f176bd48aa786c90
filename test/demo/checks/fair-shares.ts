// Step 13: fair concurrency limits. An app handles 4 requests at once, and one client sends 200.
// The other clients are barely affected.
import { HTTP_PORT, hostOf, UID } from "#cli/demo/parts/layout.ts";
import { applyEverywhere } from "./canary.ts";
import {
  assertThat,
  type CheckContext,
  formatOutcomes,
  isOnly,
  measure,
  requests,
  type Step,
} from "./step.ts";

const DETAILS = { host: "details", port: HTTP_PORT };
const PATH = "/details/0?wait=50";
const MODEST = { times: 60, connections: 2 };
/** 50 times the capacity of details. */
const GREEDY = { times: 600, connections: 200, timeoutMs: 60_000 };

const web = hostOf("productpage");

export const fairShares: Step = {
  number: 13,
  claim: "a client that sends 50 times its share does not starve other clients",
  async run(context) {
    await applyEverywhere(context, "fair-shares.yaml");
    const atRest = await productpageP99(context, "at rest");
    let isGreedyDone = false;
    const greedy = measure(context, web, UID.otherUser, requests(DETAILS, PATH, GREEDY)).finally(
      () => {
        isGreedyDone = true;
      },
    );
    await new Promise((resolve) => setTimeout(resolve, 500)); // by then its queue is long
    const beside = await productpageP99(context, "alongside a greedy client");
    // In one shared queue, each of productpage's requests would wait behind 200 others.
    const wasStarved = isGreedyDone;
    const { outcomes } = await greedy;
    await context.demo.operator.delete("concurrencylimit", "details");
    const [before, after] = [Math.round(atRest), Math.round(beside)];
    assertThat(
      !wasStarved,
      () =>
        `the greedy client finished first (${formatOutcomes(outcomes)}); productpage's p99 was ${after} ms`,
    );
    return `productpage's p99 ${before} ms when idle, ${after} ms alongside 200 concurrent requests from another client (${formatOutcomes(outcomes)})`;
  },
};

/** Resolves to productpage's p99 in milliseconds. Asserts that no request fails. */
async function productpageP99(context: CheckContext, when: string): Promise<number> {
  context.log(`productpage calls details ${when}`);
  const job = requests(DETAILS, PATH, MODEST);
  const { outcomes, p99Ms } = await measure(context, web, UID.productpage, job);
  assertThat(
    isOnly(outcomes, "200", MODEST.times),
    () => `productpage ${when} got ${formatOutcomes(outcomes)}`,
  );
  return p99Ms;
}
