// Steps 2 and 5 for the rootless mode, which can neither capture packets nor run programs as different users.

import { type DemoHost, ECHO_PORT, HOSTS, HTTP_PORT, hostOf, UID } from "#cli/demo/parts/layout.ts";
import { agentMembers, agentMetrics } from "./agent-queries.ts";
import { productpageMayOnlyGet, refusalIsExplained } from "./checks/authorization.ts";
import { applyEverywhere } from "./checks/canary.ts";
import {
  assertThat,
  type CheckContext,
  formatOutcomes,
  isOnly,
  measure,
  requests,
  type Step,
} from "./checks/step.ts";
import { parseMetrics } from "./metrics.ts";
import { until } from "./until.ts";

const TIMES = 20;
const POLICY = "reviews-only-productpage";

export const rootlessMtls: Step = {
  number: 2,
  claim: "pages load through the mesh by mTLS, and the dashboard shows the traffic",
  async run(context) {
    const east = hostOf("visitor");
    const job = requests({ host: "productpage", port: HTTP_PORT }, "/productpage", {
      times: TIMES,
      countGroup: "(Error fetching)",
    });
    const { outcomes, groups, last } = await measure(context, east, UID.visitor, job);
    const isComplete = isOnly(outcomes, "200", TIMES) && Object.keys(groups).length === 0;
    assertThat(isComplete, () => `${TIMES} pages gave ${formatOutcomes(outcomes)}: ${last.body}`);
    const echo = { is: "talk", host: "echo", port: ECHO_PORT, text: "hello\n" } as const;
    const echoed = await measure(context, east, UID.visitor, {
      ...echo,
      isHalfClosed: true,
      timeoutMs: 5_000,
    });
    assertThat(
      echoed.last.body === echo.text,
      () => `the TCP echo gave ${formatOutcomes(echoed.outcomes)}`,
    );
    const received = await requestsByMtls();
    await dashboardShowsTraffic(context);
    await until("gossip between all agents", 15_000, async () =>
      (await Promise.all(HOSTS.map(seesOthersAlive))).every(Boolean),
    );
    return `${TIMES} pages and an echo; details received ${received} requests, all by mTLS from productpage`;
  },
};

async function seesOthersAlive(host: DemoHost): Promise<boolean> {
  const { members = [] } = (await agentMembers(host)) ?? {};
  const alive = members.filter(({ status }) => status === "alive").map(({ name }) => name);
  return HOSTS.every((other) => other === host || alive.includes(other.name));
}

/** Returns the number of requests that the agent of details received. Throws unless all came from productpage by mTLS. */
async function requestsByMtls(): Promise<number> {
  const samples = parseMetrics((await agentMetrics(hostOf("details"))) ?? "").filter(
    ({ name, labels }) =>
      name === "istio_requests_total" && labels["destination_workload"] === "details",
  );
  for (const { labels } of samples)
    assertThat(
      labels["connection_security_policy"] === "mutual_tls" &&
        labels["source_principal"]?.endsWith("/sa/productpage") === true,
      () => `details received a request with ${JSON.stringify(labels)}`,
    );
  const total = samples.reduce((sum, { value }) => sum + value, 0);
  assertThat(total >= TIMES, () => `the agent of details counted only ${total} requests`);
  return total;
}

async function dashboardShowsTraffic({
  demo: { operator },
  log: say,
}: CheckContext): Promise<void> {
  say("waiting for the agents' traffic reports");
  const { url } = JSON.parse(await operator.runOrThrow("dashboard", "-o", "json")) as {
    url: string;
  };
  const page = await fetch(url, { tls: { rejectUnauthorized: false } });
  assertThat(page.ok, () => `the dashboard at ${url} returned ${page.status}`);
  // `meshctl edges` prints the edges of the dashboard's graph.
  let edges = "";
  const hasEdge = async (): Promise<boolean> => {
    await Bun.sleep(500); // each poll starts a process
    edges = await operator.runOrThrow("edges");
    return /productpage.*details/.test(edges) && /visitor.*productpage/.test(edges);
  };
  await until("the edges of the traffic graph", 20_000, hasEdge, () => edges);
}

export const rootlessAuthorization: Step = {
  number: 5,
  claim: "only productpage's identity may GET reviews",
  async run(context) {
    const reachedMs = await applyEverywhere(context, `${POLICY}.yaml`);
    await productpageMayOnlyGet(context);
    let decision = "";
    for (const [client, from] of [
      ["otherUser", hostOf("productpage")],
      ["visitor", hostOf("visitor")],
    ] as const) {
      const job = requests({ host: "reviews", port: HTTP_PORT }, "/reviews/0", { times: TIMES });
      const { outcomes, last } = await measure(context, from, UID[client], job);
      assertThat(
        isOnly(outcomes, "403", TIMES),
        () => `the ${client} got ${formatOutcomes(outcomes)}`,
      );
      decision = last.headers["x-ironmesh-decision"] ?? "";
    }
    const why = await refusalIsExplained(context, decision);
    await context.demo.operator.delete("authorizationpolicy", POLICY);
    return `applied after ${reachedMs} ms; 2 other identities got 403; ${why}`;
  },
};
