// Step 5: identity comes from the kernel's uid and cannot be borrowed. Only productpage may GET
// reviews. The step tries another user on its host, a user on reviews' own host, dialling a
// workload's listener, and closing at once.

import { runOrThrow } from "#cli/demo/lab/shell.ts";
import {
  address6Of,
  addressOf,
  type DemoHost,
  HOSTS,
  HTTP_PORT,
  hasIpv6,
  hostOf,
  namespaceOf,
  UID,
} from "#cli/demo/parts/layout.ts";
import { agentMetrics, agentSnapshot } from "#test/demo/agent-queries.ts";
import { parseMetrics, type Sample } from "#test/demo/metrics.ts";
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

/** Added to reviews' host while its agent runs, so no snapshot contains it. */
const LATE_ADDRESS = "10.99.0.1";
const POLICY = "reviews-only-productpage";
const REVIEWS = { host: "reviews", port: HTTP_PORT };
const PATH = "/reviews/0";
const TIMES = 20;

export const authorization: Step = {
  number: 5,
  claim: "only productpage may GET reviews, and no client can impersonate it",
  async run(context) {
    const reachedMs = await applyEverywhere(context, "reviews-only-productpage.yaml");
    await productpageMayOnlyGet(context);
    const refusals = await otherUsersAreDenied(context);
    const why = await refusalIsExplained(context, refusals.decision);
    await virtualAddressesLeadNowhere(context);
    const dials = await listenersAreCut(context);
    const hangUps = await hangUpsBorrowNoIdentity(context);
    await context.demo.operator.delete("authorizationpolicy", POLICY);
    return `applied after ${reachedMs} ms; ${refusals.ways} clients got 403 naming the policy; ${why}; ${dials} direct connections to listeners closed and counted; ${hangUps}`;
  },
};

const web = hostOf("productpage");
const north = hostOf("reviews-v1");

export async function productpageMayOnlyGet(context: CheckContext): Promise<void> {
  context.log("productpage's own user");
  const get = requests(REVIEWS, PATH, { times: TIMES });
  const got = await measure(context, web, UID.productpage, get);
  assertThat(
    isOnly(got.outcomes, "200", TIMES),
    () => `productpage's GET: ${formatOutcomes(got.outcomes)}`,
  );
  const post = requests(REVIEWS, PATH, { times: TIMES, method: "POST" });
  const posted = await measure(context, web, UID.productpage, post);
  assertThat(
    isOnly(posted.outcomes, "403", TIMES),
    () => `its POST: ${formatOutcomes(posted.outcomes)}`,
  );
}

/** Returns the number of paths tried, and the decision id of the last denial. */
async function otherUsersAreDenied(
  context: CheckContext,
): Promise<{ readonly ways: number; readonly decision: string }> {
  const at = (host: string): typeof REVIEWS => ({ host, port: HTTP_PORT });
  const ways: readonly (readonly [description: string, from: DemoHost, to: typeof REVIEWS])[] = [
    ["another user on productpage's host", web, REVIEWS],
    ["a user on reviews' own host, by name", north, REVIEWS],
    ["a user on reviews' own host, at 127.0.0.1", north, at("127.0.0.1")],
    ["a user on reviews' own host, at its address", north, at(addressOf(north))],
    ["a user on reviews' own host, at a newly added address", north, at(LATE_ADDRESS)],
    ["a user on another host, at reviews' address", web, at(addressOf(north))],
    ...(hasIpv6()
      ? ([
          ["a user on reviews' own host, at ::1", north, at("::1")],
          ["a user on reviews' own host, at its IPv6 address", north, at(address6Of(north))],
        ] as const)
      : []),
  ];
  await runOrThrow(["ip", "-n", namespaceOf(north), "addr", "add", LATE_ADDRESS, "dev", "lo"]);
  let decision = "";
  for (const [description, from, to] of ways) {
    context.log(description);
    const job = requests(to, PATH, { times: TIMES });
    const { outcomes, last } = await measure(context, from, UID.otherUser, job);
    assertThat(
      isOnly(outcomes, "403", TIMES),
      () => `${description} got ${formatOutcomes(outcomes)}`,
    );
    const output = `${JSON.stringify(last.headers)} ${last.body}`;
    assertThat(
      output.includes(POLICY),
      () => `the 403 for ${description} does not name the policy: ${output}`,
    );
    decision = last.headers["x-ironmesh-decision"] ?? "";
  }
  return { ways: ways.length, decision };
}

/**
 * Runs `meshctl explain` as a user would. It must name the policy, the clause, and the line that
 * would allow the call.
 */
export async function refusalIsExplained(context: CheckContext, decision: string): Promise<string> {
  context.log("explaining the last denial");
  const { operator } = context.demo;
  const output = await operator.runOrThrow("explain", decision);
  for (const part of [POLICY, "spec.rules[0].from[0].source.principals", "to admit it:"])
    assertThat(
      output.includes(part),
      () => `meshctl explain ${decision} does not print ${part}: ${output}`,
    );
  return `\`${operator.commandLine()} explain ${decision}\` shows the reason`;
}

/**
 * Virtual IPs are local on every host. One that belongs to no service must not reach a local
 * listener.
 */
async function virtualAddressesLeadNowhere(context: CheckContext): Promise<void> {
  context.log("unassigned virtual IPs");
  const addresses = [UNUSED_VIP, ...(hasIpv6() ? [UNUSED_VIP6] : [])];
  for (const host of addresses) {
    const job = requests({ host, port: HTTP_PORT }, PATH, { times: TIMES });
    const { outcomes } = await measure(context, north, UID.otherUser, job);
    const cut = ["reset", "closed", "refused"].reduce((sum, how) => sum + (outcomes[how] ?? 0), 0);
    assertThat(
      cut === TIMES,
      () => `${host}:${HTTP_PORT}, which is not a service, gave ${formatOutcomes(outcomes)}`,
    );
  }
}
const UNUSED_VIP = "240.240.200.200";
const UNUSED_VIP6 = "2001:2::c8c8";

/**
 * Dials a workload's outbound listener directly, from several hosts and addresses. Returns the
 * number of dials.
 */
async function listenersAreCut(context: CheckContext): Promise<number> {
  context.log("connecting directly to a workload's listener");
  const snapshot = await agentSnapshot(web);
  const listener = snapshot?.workloads.find(({ name }) => name === "productpage");
  const vip = snapshot?.services.find(({ name }) => name === "reviews")?.vip4;
  if (listener === undefined || vip === undefined)
    throw new Error("the agent on web lacks productpage or the address of reviews");
  const port = listener.outboundPort;
  const ways: readonly (readonly [from: DemoHost, address: string])[] = [
    [web, "127.0.0.1"],
    [web, addressOf(web)],
    [web, vip],
    [north, addressOf(web)],
    ...(hasIpv6()
      ? ([
          [web, "::1"],
          [web, address6Of(web)],
          [north, address6Of(web)],
        ] as const)
      : []),
  ];
  const before = await directDials(web);
  for (const [from, address] of ways) {
    const { outcomes } = await measure(context, from, UID.otherUser, {
      is: "requests",
      host: address,
      port,
      authority: "reviews:9080",
      path: PATH,
      headers: {},
      times: TIMES,
      connections: 1,
      isFresh: true,
      timeoutMs: 5_000,
    });
    const cut = ["reset", "closed", "refused"].reduce((sum, how) => sum + (outcomes[how] ?? 0), 0);
    assertThat(
      cut === TIMES,
      () => `${from.name} dialling ${address}:${port} got ${formatOutcomes(outcomes)}`,
    );
  }
  const counted = (await directDials(web)) - before;
  // A virtual address has no such port, so the kernel refuses the connection.
  const dials = ways.filter(([, address]) => address !== vip).length * TIMES;
  assertThat(
    counted === dials,
    () => `${counted} of ${dials} direct connections to a listener were counted`,
  );
  return dials;
}

async function hangUpsBorrowNoIdentity(context: CheckContext): Promise<string> {
  const { hangUps } = context.effort;
  context.log(`${hangUps} connections from another user that send and close immediately`);
  const before = await countsByPrincipal();
  const { outcomes, tookMs } = await measure(context, web, UID.otherUser, {
    is: "hang-up",
    ...REVIEWS,
    text: `GET ${PATH} HTTP/1.1\r\nhost: reviews:9080\r\n\r\n`,
    times: hangUps,
    atOnce: 32,
  });
  assertThat(
    isOnly(outcomes, "sent", hangUps),
    () => `the stranger's dials: ${formatOutcomes(outcomes)}`,
  );
  const after = await untilSettled();
  const others = [...after].filter(
    ([principal, count]) => !isHostOrUnknown(principal) && count !== (before.get(principal) ?? 0),
  );
  assertThat(others.length === 0, () => {
    const found = others.map(
      ([principal, count]) => `${count - (before.get(principal) ?? 0)} as ${principal}`,
    );
    return `another user's connections were attributed to the wrong identity: ${found.join(", ")}`;
  });
  const own = [...after].reduce(
    (sum, [principal, count]) => sum + count - (before.get(principal) ?? 0),
    0,
  );
  assertThat(own >= hangUps, () => `only ${own} of the other user's connections were counted`);
  return `${hangUps} hang-ups by another user in ${(tookMs / 1000).toFixed(1)} s, 0 of ${own} attributed to the wrong identity`;
}

/** A process outside any workload has the host's identity, or none. */
const isHostOrUnknown = (principal: string): boolean =>
  principal === "unknown" || principal.endsWith(`/sa/host.${web.name}`);

const COUNTED = ["istio_requests_total", "istio_tcp_connections_opened_total"];

/** Requests and connections that all agents counted, by source principal. */
async function countsByPrincipal(): Promise<Map<string, number>> {
  const counts = new Map<string, number>();
  for (const host of HOSTS) {
    for (const { name, labels, value } of await samplesOf(host)) {
      if (!COUNTED.includes(name)) continue;
      const principal = labels["source_principal"] ?? "unknown";
      counts.set(principal, (counts.get(principal) ?? 0) + value);
    }
  }
  return counts;
}

/** Waits until the counts stop changing, because a connection is counted when it ends. */
async function untilSettled(): Promise<Map<string, number>> {
  for (let last = -1; ; ) {
    const counts = await countsByPrincipal();
    const total = [...counts.values()].reduce((sum, one) => sum + one, 0);
    if (total === last) return counts;
    last = total;
    await new Promise((resolve) => setTimeout(resolve, 300));
  }
}

async function directDials(host: DemoHost): Promise<number> {
  const samples = await samplesOf(host);
  return samples
    .filter(({ name }) => name === DIRECT_DIALS)
    .reduce((sum, { value }) => sum + value, 0);
}
const DIRECT_DIALS = "ironmesh_listener_direct_connections_total";

async function samplesOf(host: DemoHost): Promise<readonly Sample[]> {
  const text = await agentMetrics(host);
  if (text === undefined) throw new Error(`the agent on ${host.name} returned no metrics`);
  return parseMetrics(text);
}
