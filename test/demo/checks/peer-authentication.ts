// Step 4: a client without an agent, and so without an identity, is denied under STRICT and allowed
// under PERMISSIVE. The router is that client.
import { inboundTarget } from "#cli/demo/lab/rootless.ts";
import { HTTP_PORT, hostOf, ROUTER, UID } from "#cli/demo/parts/layout.ts";
import type { MeasureResult } from "#test/demo/parts/measure.ts";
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
import { underLoad } from "./under-load.ts";

const TIMES = 20;

export const peerAuthentication: Step = {
  number: 4,
  claim: "STRICT rejects a plaintext client without an agent, and PERMISSIVE accepts it",
  run: (context) => underLoad(context, () => switchModes(context)),
};

async function switchModes(context: CheckContext): Promise<string> {
  const strictMs = await applyEverywhere(context, "strict.yaml");
  const refused = await requestInPlaintext(context);
  const refusals = (refused["reset"] ?? 0) + (refused["closed"] ?? 0);
  assertThat(
    refusals === TIMES,
    () => `under STRICT a plaintext client got ${formatOutcomes(refused)}`,
  );
  const meshed = await measure(
    context,
    hostOf("visitor"),
    UID.visitor,
    requests({ host: "details", port: HTTP_PORT }, "/details/0", { times: TIMES }),
  );
  assertThat(
    isOnly(meshed.outcomes, "200", TIMES),
    () => `under STRICT a mesh client got ${formatOutcomes(meshed.outcomes)}`,
  );
  const permissiveMs = await applyEverywhere(context, "permissive.yaml");
  const admitted = await requestInPlaintext(context);
  assertThat(
    isOnly(admitted, "200", TIMES),
    () => `under PERMISSIVE a plaintext client got ${formatOutcomes(admitted)}`,
  );
  await context.demo.operator.delete("peerauthentication", "default");
  return `STRICT ${refusals} of ${TIMES} rejected (applied after ${strictMs} ms), PERMISSIVE ${TIMES} of ${TIMES} accepted (after ${permissiveMs} ms)`;
}

/** Uses a new connection per request, so that each is decided separately. */
async function requestInPlaintext(context: CheckContext): Promise<MeasureResult["outcomes"]> {
  const to = inboundTarget(hostOf("details"));
  const job = requests(to, "/details/0", { times: TIMES, isFresh: true });
  return (await measure(context, ROUTER, UID.bystander, job)).outcomes;
}
