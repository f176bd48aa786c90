// Step 15: external authorization (ext_authz). While the service is down, every request is denied.
// Once it is back, its decisions apply again.
import type { ChildProcess } from "node:child_process";
import type { Lab } from "#cli/demo/lab/lab.ts";
import { startProgram } from "#cli/demo/lab/programs.ts";
import { HTTP_PORT, hostOf, UID } from "#cli/demo/parts/layout.ts";
import { until } from "#test/demo/until.ts";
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
const TIMES = 50;
const KEY = { "x-key": "sesame" };

export const extAuthz: Step = {
  number: 15,
  claim: "an external authorizer decides, and all requests are denied while it is down",
  async run(context) {
    const { demo } = context;
    let gatekeeper = startGatekeeper(demo.lab);
    await applyEverywhere(context, "details-by-gatekeeper.yaml");
    await until("the gatekeeper", 10_000, async () => (await sendRequests(context, KEY, 1)).is200);
    await expectOnly(context, "with a key", KEY, "200");
    await expectOnly(context, "without a key", {}, "403");
    await ended(gatekeeper);
    const slowest = await expectOnly(context, "while the gatekeeper is down", KEY, "403");
    gatekeeper = startGatekeeper(demo.lab);
    await until(
      "the gatekeeper to restart",
      10_000,
      async () => (await sendRequests(context, KEY, 1)).is200,
    );
    await expectOnly(context, "once it is back", KEY, "200");
    await demo.operator.delete("authorizationpolicy", "details-by-gatekeeper");
    await demo.operator.delete("workload", "gatekeeper");
    await ended(gatekeeper);
    return `${TIMES} requests each: with a key 200, without one 403, while the authorizer was down 403 within ${slowest} ms, then 200 again`;
  },
};

function ended(program: ChildProcess): Promise<void> {
  const exit = new Promise<void>((resolve) => program.once("exit", () => resolve()));
  program.kill("SIGKILL");
  return exit;
}

async function sendRequests(
  context: CheckContext,
  headers: { readonly [name: string]: string },
  times: number,
) {
  const job = requests(DETAILS, "/details/0", { times, headers });
  const result = await measure(context, hostOf("productpage"), UID.productpage, job);
  return { ...result, is200: isOnly(result.outcomes, "200", times) };
}

/** Resolves to the p99 in milliseconds. */
async function expectOnly(
  context: CheckContext,
  when: string,
  headers: { readonly [name: string]: string },
  status: string,
): Promise<number> {
  context.log(when);
  const { outcomes, p99Ms } = await sendRequests(context, headers, TIMES);
  assertThat(
    isOnly(outcomes, status, TIMES),
    () => `${when} productpage got ${formatOutcomes(outcomes)}`,
  );
  return Math.round(p99Ms);
}

function startGatekeeper(lab: Lab): ChildProcess {
  return startProgram(
    lab,
    { name: "gatekeeper", script: "gatekeeper.ts", port: 9082 },
    {},
    hostOf("echo"),
  );
}
