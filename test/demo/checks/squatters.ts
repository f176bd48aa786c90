// Port squatting check: while an agent is dead, another user tries to bind its ports. On hosts with
// nft, the guard's process holds them. Elsewhere, the agent's clients must still never reach the
// squatter.

import { isAgentReady } from "#cli/demo/lab/agents.ts";
import {
  addressOf,
  HTTP_PORT,
  hasIpv6,
  hostOf,
  namespaceOf,
  ROUTER,
  UID,
} from "#cli/demo/parts/layout.ts";
import { agentSnapshot } from "#test/demo/agent-queries.ts";
import { helperCommand } from "#test/demo/helpers.ts";
import type { SquatConfig, SquatResult } from "#test/demo/parts/squat.ts";
import { until } from "#test/demo/until.ts";
import { assertThat, type CheckContext, formatOutcomes, measure, requests } from "./step.ts";

const TIMES = 20;
const web = hostOf("productpage");

export async function squatOnPorts(context: CheckContext): Promise<string> {
  const { demo, log } = context;
  const snapshot = await agentSnapshot(web);
  const own = snapshot?.workloads.find(({ name }) => name === "productpage");
  const reviews = snapshot?.services.find(({ name }) => name === "reviews");
  const page = snapshot?.services.find(({ name }) => name === "productpage");
  if (own === undefined || reviews === undefined || page === undefined)
    throw new Error("the agent on web lacks the bookstore's configuration");
  log("another user tries to take a dead agent's ports");
  await demo.agentOn(web).stop("SIGKILL");
  const squatter = await Squatter.start(context, portsOf(own.outboundPort));
  const vips = [reviews.vip4, ...(hasIpv6() ? [reviews.vip6] : [])];
  const ways: readonly (readonly [description: string, ...how: Parameters<typeof call>])[] = [
    ...vips.map((vip) => ["productpage", context, web, UID.productpage, vip ?? ""] as const),
    ...vips.map(
      (vip) => ["a user without a workload", context, web, UID.otherUser, vip ?? ""] as const,
    ),
    ["a client of web's service", context, hostOf("visitor"), UID.visitor, page.vip4 ?? ""],
    ["a plaintext client", context, ROUTER, UID.bystander, addressOf(web)],
  ];
  let bound = 0;
  try {
    for (const [description, ...how] of ways) {
      const outcomes = await call(...how);
      const got = formatOutcomes(outcomes);
      assertThat(
        !/[0-9] (?!503)[0-9]/.test(got),
        () => `${description} was served with the agent dead: ${got}`,
      );
    }
  } finally {
    const { connections, bytes, ...got } = await squatter.stop();
    bound = got.bound;
    await demo.agentOn(web).start();
    await until("the agent on web", 15_000, () => isAgentReady(web));
    assertThat(
      connections + bytes === 0,
      () => `the other user got ${connections} connections, ${bytes} bytes`,
    );
  }
  return `another user got ${bound} of ${squatter.count} ports of a dead agent, and 0 of ${ways.length * TIMES} connections`;
}

/**
 * The ports on which clients' traffic would arrive: the workload's and the host's outbound
 * listeners, inbound and mesh.
 */
function portsOf(outboundPort: number): SquatConfig["listen"] {
  const families = hasIpv6() ? (["127.0.0.1", "::1"] as const) : (["127.0.0.1"] as const);
  return [
    ...families.flatMap((address) => [15001, outboundPort].map((port) => ({ address, port }))),
    ...[15006, 15008].flatMap((port) =>
      families.map((address) => ({ address: address === "::1" ? "::" : "0.0.0.0", port })),
    ),
  ];
}

async function call(
  context: CheckContext,
  where: Parameters<typeof measure>[1],
  uid: number,
  host: string,
): Promise<{ readonly [what: string]: number }> {
  const headers = { authorization: "Bearer for-reviews-alone" };
  const job = requests({ host, port: HTTP_PORT }, "/reviews/0", {
    headers,
    times: TIMES,
    connections: TIMES,
    isFresh: true,
    // The guard drops the squatter's handshakes, so clients time out instead of being refused.
    timeoutMs: 1_000,
  });
  return (await measure(context, where, uid, job)).outcomes;
}

class Squatter {
  readonly count: number;
  readonly #stop: () => Promise<SquatResult>;

  private constructor(count: number, stop: () => Promise<SquatResult>) {
    this.count = count;
    this.#stop = stop;
  }

  static async start(
    { demo: { lab } }: CheckContext,
    listen: SquatConfig["listen"],
  ): Promise<Squatter> {
    const command = helperCommand("squat", { listen } satisfies SquatConfig);
    const child = lab.spawn(namespaceOf(web), command, { uid: UID.otherUser, stdio: "pipe" });
    let output = "";
    child.stdout?.on("data", (bytes: Buffer) => {
      output += bytes.toString();
    });
    const ended = new Promise<void>((resolve) => child.once("close", () => resolve()));
    await until("the other user's listeners", 5_000, () => {
      if (child.exitCode !== null) throw new Error("the other user's program exited");
      return Promise.resolve(output.startsWith("ready\n"));
    });
    return new Squatter(listen.length, async () => {
      child.kill("SIGTERM");
      await ended;
      return JSON.parse(output.slice("ready\n".length)) as SquatResult;
    });
  }

  stop(): Promise<SquatResult> {
    return this.#stop();
  }
}
