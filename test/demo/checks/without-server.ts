// Step 7: the config server is not on the request path. Without it, traffic, mTLS and policy
// continue, and a restarted agent serves from disk. Once it is back, changes propagate as fast as
// before.

import { agentStatus, isAgentReady } from "#cli/demo/lab/agents.ts";
import { inboundTarget, outboundTarget } from "#cli/demo/lab/rootless.ts";
import { HOSTS, HTTP_PORT, hostOf, ROUTER, UID } from "#cli/demo/parts/layout.ts";
import { IS_ROOTLESS } from "#cli/demo/parts/privileges.ts";
import { agentSnapshot } from "#test/demo/agent-queries.ts";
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
import { underLoad } from "./under-load.ts";
import { Watch } from "./watch.ts";

const TIMES = 20;
/** An agent's longest reconnect backoff, plus time to connect. */
export const RECONNECTS_WITHIN_MS = 15_000;
const REVIEWS = { host: "reviews", port: HTTP_PORT };
const PATH = "/reviews/0";
const web = hostOf("productpage");

export const withoutServer: Step = {
  number: 7,
  claim: "the mesh works without its config server, and an agent restarts from its state on disk",
  async run(context) {
    const { demo, log } = context;
    await applyEverywhere(context, "reviews-only-productpage.yaml");
    await applyEverywhere(context, "strict.yaml");
    const underway = await underLoad(context, () => policyGoesOn(context));
    const restart = await restartFromDisk(context);
    log("restarting the server");
    await demo.server.start();
    const startedMs = performance.now();
    await untilConnected(true);
    const backMs = Math.round(performance.now() - startedMs);
    const reachedMs = await applyEverywhere(context, "permissive.yaml");
    await demo.operator.delete("peerauthentication", "default");
    await demo.operator.delete("authorizationpolicy", "reviews-only-productpage");
    return `${underway}; ${restart}; all agents back ${backMs} ms after the server started, a change applied after ${reachedMs} ms`;
  },
};

async function policyGoesOn(context: CheckContext): Promise<string> {
  const { demo, log } = context;
  log("the server is stopped");
  await demo.server.stop("SIGTERM");
  await untilConnected(false);
  log("policy and mTLS without the server");
  const get = requests(REVIEWS, PATH, { times: TIMES, isFresh: true });
  const own = (await measure(context, web, UID.productpage, get)).outcomes;
  assertThat(
    isOnly(own, "200", TIMES),
    () => `without the server productpage got ${formatOutcomes(own)}`,
  );
  const other = (await measure(context, web, UID.otherUser, get)).outcomes;
  assertThat(
    isOnly(other, "403", TIMES),
    () => `without the server another user got ${formatOutcomes(other)}`,
  );
  const plainly = inboundTarget(hostOf("details"));
  const job = requests(plainly, "/details/0", { times: TIMES, isFresh: true });
  const plain = (await measure(context, ROUTER, UID.bystander, job)).outcomes;
  const cut = (plain["reset"] ?? 0) + (plain["closed"] ?? 0);
  assertThat(
    cut === TIMES,
    () => `without the server a plaintext client got ${formatOutcomes(plain)}`,
  );
  return `server down: ${TIMES} of ${TIMES} requests succeeded, ${TIMES} from another user got 403, ${cut} plaintext connections rejected`;
}

/** Measures from the start of the agent's process to the first response through it. */
async function restartFromDisk(context: CheckContext): Promise<string> {
  const { demo, log } = context;
  log("restarting an agent without the server");
  const vip = (await agentSnapshot(web))?.services.find(({ name }) => name === "reviews")?.vip4;
  if (vip === undefined) throw new Error("the agent on web has no address for reviews");
  const to = {
    ...outboundTarget(web, UID.productpage, IS_ROOTLESS ? REVIEWS : { ...REVIEWS, host: vip }),
    path: PATH,
  };
  const watch = await Watch.start(context, web, UID.productpage, to);
  let servedMs: number;
  try {
    await demo.agentOn(web).stop("SIGTERM");
    const startedAtMs = await demo.agentOn(web).start();
    servedMs = (await watch.untilSeen("200", startedAtMs, 10_000)) - startedAtMs;
  } finally {
    await watch.stop();
  }
  // Data threads serve before the main thread has finished its start.
  await until("the restarted agent", 10_000, () => isAgentReady(web));
  const from = (await agentStatus(web))?.snapshotFrom;
  assertThat(
    from === "disk",
    () => `the agent on web loaded its configuration from ${from ?? "nowhere"}`,
  );
  return `a restarted agent served from disk after ${Math.round(servedMs)} ms`;
}

/** Waits until all agents are connected, or all are disconnected. */
export const untilConnected = (isConnected: boolean): Promise<void> =>
  until(
    `all agents to ${isConnected ? "connect" : "disconnect"}`,
    RECONNECTS_WITHIN_MS,
    async () => {
      const all = await Promise.all(HOSTS.map(agentStatus));
      return all.every((one) => one?.server.isConnected === isConnected);
    },
  );
