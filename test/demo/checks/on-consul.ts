// Step 12: repeats the first five steps with the mesh's state in a real Consul, then tests a Consul
// outage.

import { messageOf } from "#agent/base/errors.ts";
import type { Endpoint } from "#agent/policy/clusters.ts";
import { agentStatus } from "#cli/demo/lab/agents.ts";
import { CONSUL_ADDRESS, untilConsulServes } from "#cli/demo/lab/consul.ts";
import { CONSUL_IN_HOST, type Lab } from "#cli/demo/lab/lab.ts";
import { examplePath } from "#cli/demo/lab/run-directory.ts";
import {
  addressOf,
  gatewayOf,
  HOSTS,
  HTTP_PORT,
  hostNamed,
  hostOf,
  namespaceOf,
  SERVER_HOST,
  UID,
} from "#cli/demo/parts/layout.ts";
import { agentSnapshot } from "#test/demo/agent-queries.ts";
import { until } from "#test/demo/until.ts";
import { authorization } from "./authorization.ts";
import { applyEverywhere, canary } from "./canary.ts";
import { membership } from "./membership.ts";
import { peerAuthentication } from "./peer-authentication.ts";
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
import { wire } from "./wire.ts";

/** A service registered only in Consul: the router's web site. */
const FOUND = "library";
/** Another name for details, registered only in Consul. */
const ALIAS = "shelf";
const MESHED = ["productpage", "details", "reviews", "ratings", "echo"];
const TIMES = 20;
const web = hostOf("productpage");

const STORY: readonly Step[] = [membership, wire, canary, peerAuthentication, authorization];

export const onConsul: Step = {
  number: 12,
  claim: "the same five steps pass on a real Consul, and a Consul outage does not affect traffic",
  async run(context) {
    for (const step of STORY) {
      const log = (text: string): void => context.log(`step ${step.number} on Consul: ${text}`);
      await step.run({ ...context, log }).catch((cause: unknown) => {
        const why = messageOf(cause);
        throw new Error(`step ${step.number}: ${why}`, { cause });
      });
    }
    const catalog = await oneCatalog(context);
    const outage = await underLoad(context, () => withoutConsul(context));
    return `steps 1 to 5 hold; ${catalog}; ${outage}`;
  },
};

/**
 * Checks both directions: the mesh can call Consul's services by name, and the mesh's services
 * appear in Consul.
 */
async function oneCatalog(context: CheckContext): Promise<string> {
  const { demo, log } = context;
  log("a service registered only in Consul");
  const startedMs = performance.now();
  const flags = [`-name=${FOUND}`, `-address=${gatewayOf(web)}`, "-port=80"];
  await runConsul(demo.lab, "services", "register", ...flags);
  await untilKnown(FOUND);
  const knownMs = Math.round(performance.now() - startedMs);
  await callFound(context, FOUND);
  await callFound(context, `${FOUND}.service.consul`);
  const own = [`-name=${ALIAS}`, `-address=${addressOf(hostOf("details"))}`, `-port=${HTTP_PORT}`];
  await runConsul(demo.lab, "services", "register", ...own);
  const identity = (await untilKnown(ALIAS)).mesh?.identity;
  assertThat(
    identity?.endsWith("/sa/details") === true,
    () =>
      `details under the name ${ALIAS} is dialled as ${identity ?? "plaintext, with no identity"}`,
  );
  await callFound(context, ALIAS, HTTP_PORT, "/details/0");
  const listed = (await runConsul(demo.lab, "catalog", "services")).split("\n");
  const missing = MESHED.filter((name) => !listed.includes(name));
  assertThat(missing.length === 0, () => `Consul does not list ${missing.join(", ")}`);
  return `a service registered in Consul called by name after ${knownMs} ms, a workload from its catalog reached by mTLS, ${MESHED.length} mesh services listed in Consul`;
}

/** Waits until web's agent has an endpoint of the service, and returns the first one. */
async function untilKnown(service: string): Promise<Endpoint> {
  let found: Endpoint | undefined;
  await until(`${service} on web`, 10_000, async () => {
    const snapshot = await agentSnapshot(web);
    const port = snapshot?.services.find(({ name }) => name === service)?.ports[0];
    const index = snapshot?.clusters[port?.cluster ?? -1]?.endpoints[0];
    found = snapshot?.endpoints[index ?? -1];
    return found !== undefined;
  });
  if (found === undefined) throw new Error(`web has no endpoint of ${service}`);
  return found;
}

async function callFound(
  context: CheckContext,
  host: string,
  port = 80,
  path = "/",
): Promise<void> {
  const job = requests({ host, port }, path, { times: TIMES });
  const { outcomes } = await measure(context, web, UID.productpage, job);
  assertThat(isOnly(outcomes, "200", TIMES), () => `${host} gave ${formatOutcomes(outcomes)}`);
}

async function withoutConsul(context: CheckContext): Promise<string> {
  const { demo, log } = context;
  const { consul } = demo;
  if (consul === undefined) throw new Error("this demo has no Consul");
  log("Consul is killed");
  const versions = () => Promise.all(HOSTS.map(async (host) => (await agentStatus(host))?.version));
  const before = await versions();
  await consul.stop("SIGKILL");
  const startedMs = performance.now();
  const refused = await demo.operator.run(
    "apply",
    "-f",
    examplePath("strict.yaml"),
    "--now",
    "--yes",
  );
  const refusedMs = Math.round(performance.now() - startedMs);
  const output = refused.stderr + refused.stdout;
  assertThat(refused.code !== 0, () => "an apply was accepted without Consul");
  assertThat(
    output.includes("Consul at http") && output.includes("nothing was stored"),
    () => `without Consul an apply printed: ${output}`,
  );
  const { consulOutageSeconds } = context.effort;
  log(`Consul stays down for ${consulOutageSeconds} s`);
  await new Promise((resolve) => setTimeout(resolve, consulOutageSeconds * 1_000));
  const after = await versions();
  assertThat(
    after.every((version, i) => version !== undefined && version >= (before[i] ?? 0)),
    () => `without Consul the agents run versions ${after.join(", ")}, before ${before.join(", ")}`,
  );
  await callFound(context, FOUND);
  log("Consul returns");
  await consul.start();
  await untilConsulServes(demo.lab);
  const reachedMs = await applyEverywhere(context, "permissive.yaml");
  await demo.operator.delete("peerauthentication", "default");
  return `Consul killed for ${consulOutageSeconds} s: an apply rejected after ${refusedMs} ms naming Consul, all agents kept their versions; after its restart: a change applied after ${reachedMs} ms`;
}

/** Runs the consul CLI on its host and returns the output. Throws on failure. */
async function runConsul(lab: Lab, ...args: readonly string[]): Promise<string> {
  const command = [CONSUL_IN_HOST, ...args.slice(0, 2), `-http-addr=${CONSUL_ADDRESS}`];
  const namespace = namespaceOf(hostNamed(SERVER_HOST));
  const done = await lab.run(namespace, [...command, ...args.slice(2)], { uid: UID.consul });
  if (done.code === 0) return done.stdout;
  throw new Error(`consul ${args.join(" ")} exited with ${done.code}: ${done.stderr}`);
}
