// Step 14: JWT authentication. A request with a validly signed token is allowed. One without a
// token, or with a tampered one, is denied.

import { YAML_SOURCES } from "#cli/demo/apps/yaml-sources.ts";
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

const FILE = "details-need-a-token.yaml";
const DETAILS = { host: "details", port: HTTP_PORT };
const TIMES = 50;

export const endUsers: Step = {
  number: 14,
  claim: "only requests with a valid JWT are allowed",
  async run(context) {
    const reachedMs = await applyEverywhere(context, FILE);
    const [, token = ""] = /Bearer ([\w.-]+)/.exec(YAML_SOURCES[FILE]) ?? [];
    const [head = "", , signature = ""] = token.split(".");
    const root = btoa('{"iss":"https://id.bookstore.test","sub":"root"}').replaceAll("=", "");
    await expectStatus(context, "without a token", {}, "403");
    await expectStatus(context, "alice", { authorization: `Bearer ${token}` }, "200");
    const forged = { authorization: `Bearer ${head}.${root}.${signature}` };
    await expectStatus(context, "with a forged token", forged, "401");
    await context.demo.operator.delete("authorizationpolicy", "details-need-a-token");
    await context.demo.operator.delete("requestauthentication", "details");
    return `applied after ${reachedMs} ms; of ${TIMES} requests each, alice's got 200, those without a token 403, those with a forged one 401`;
  },
};

async function expectStatus(
  context: CheckContext,
  description: string,
  headers: { readonly [name: string]: string },
  status: string,
): Promise<void> {
  context.log(description);
  const job = requests(DETAILS, "/details/0", { times: TIMES, headers });
  const { outcomes } = await measure(context, hostOf("productpage"), UID.productpage, job);
  assertThat(
    isOnly(outcomes, status, TIMES),
    () => `${description} got ${formatOutcomes(outcomes)}, not ${status}`,
  );
}
