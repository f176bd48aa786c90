// Step 16: a quota holds for all hosts of a service together.
import { HTTP_PORT, hostOf, UID } from "#cli/demo/parts/layout.ts";
import { applyEverywhere } from "./canary.ts";
import { assertThat, formatOutcomes, measure, requests, type Step } from "./step.ts";

export const quota: Step = {
  number: 16,
  claim: "a quota of 60 requests holds for two hosts together",
  async run(context) {
    await applyEverywhere(context, "quota.yaml");
    const job = requests({ host: "ratings", port: HTTP_PORT }, "/ratings/0", {
      times: 100,
      connections: 4,
    });
    const { outcomes } = await measure(context, hostOf("productpage"), UID.productpage, job);
    await context.demo.operator.delete("ratelimit", "ratings");
    const outcome = `100 requests to ratings got ${formatOutcomes(outcomes)}`;
    assertThat(outcomes["200"] === 60 && outcomes["429"] === 40, () => outcome);
    return outcome;
  },
};
