// Step 6: one of the two hosts that serve ratings fails in three ways: power loss (link down, all
// processes killed), a frozen agent, and dropped outbound packets. Each time, all other agents
// detect it by gossip and clients see no error.

import type { MembersResponse } from "#agent/api/session/gossip.ts";
import {
  addressOf,
  HOSTS,
  HTTP_PORT,
  hostNamed,
  hostOf,
  ROUTER,
  UID,
} from "#cli/demo/parts/layout.ts";
import { agentMembers } from "#test/demo/agent-queries.ts";
import { powerOff, powerOn } from "#test/demo/host-faults.ts";
import { until } from "#test/demo/until.ts";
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
import { RECONNECTS_WITHIN_MS } from "./without-server.ts";

/** Serves ratings, as host stock does, and one of the three versions of reviews. */
const VICTIM = hostNamed("south");
const FINDS_WITHIN_MS = 20_000;
const TIMES = 100;
/** Each poll costs every agent a request. Faster polling would become their main load. */
const POLL_MS = 50;
/**
 * Time for requests that began inside the window to end: the longest timeout of the bookstore's
 * programs.
 */
const UNDER_WAY_MS = 3_000;

export const powerLoss: Step = {
  number: 6,
  claim: "a host that loses power, freezes or cannot send gets no traffic, and no request fails",
  async run(context) {
    await untilSeen(false);
    const windows: number[] = [];
    const loads: string[] = [];
    for (let round = 1; round <= context.effort.powerLosses; round++) {
      context.log(`power loss ${round} of ${context.effort.powerLosses}`);
      try {
        loads.push(
          await underLoad(context, async (excuseFailures) => {
            windows.push(await windowOf(() => powerOff(context.demo, VICTIM)));
            await new Promise((resolve) => setTimeout(resolve, UNDER_WAY_MS));
            excuseFailures();
            return `afterwards ${await ratings(context)}`;
          }),
        );
      } finally {
        await powerOn(context.demo, VICTIM);
      }
      await untilSeen(false);
    }
    const figures = [
      `from power loss to removal from all load balancers: ${windowsText(windows)}`,
      loads.at(-1) ?? "",
      `frozen agent detected after ${await frozen(context)} ms`,
      `one-way cut after ${await cutOneWay(context)} ms`,
    ];
    // The cut can delay the victim's session with the server, which then recovers later than its gossip.
    await until("all agents to be in sync", RECONNECTS_WITHIN_MS, () =>
      context.demo.operator.areAllCurrent(),
    );
    return figures.join("; ");
  },
};

function windowsText(windows: readonly number[]): string {
  const sorted = windows.map(Math.round).sort((a, b) => a - b);
  if (sorted.length === 1) return `${sorted[0]} ms`;
  return `p50 ${sorted[Math.floor(sorted.length / 2)]} ms, max ${sorted.at(-1)} ms of ${sorted.length}`;
}

async function frozen(context: CheckContext): Promise<number> {
  context.log("freezing the host's agent");
  const agent = context.demo.agentOn(VICTIM);
  try {
    const ms = await windowOf(() => Promise.resolve(agent.signal("SIGSTOP")));
    await ratings(context);
    return Math.round(ms);
  } finally {
    agent.signal("SIGCONT");
    await untilSeen(false);
  }
}

async function cutOneWay(context: CheckContext): Promise<number> {
  context.log("dropping the host's outgoing packets");
  const { lab } = context.demo;
  const rule = ["FORWARD", "-s", addressOf(VICTIM), "-j", "DROP"];
  const iptables = async (how: "-I" | "-D"): Promise<void> => {
    const { code, stderr } = await lab.run(ROUTER, ["iptables", how, ...rule], { uid: 0 });
    if (code !== 0) throw new Error(`the router's rule: ${stderr}`);
  };
  try {
    const ms = await windowOf(() => iptables("-I"));
    await ratings(context);
    return Math.round(ms);
  } finally {
    await iptables("-D");
    await untilSeen(false);
  }
}

/**
 * Milliseconds from just before `strike` until the last of the other agents stops sending traffic
 * to the victim.
 */
async function windowOf(strike: () => Promise<unknown> | undefined): Promise<number> {
  const startedMs = performance.now();
  await strike();
  return (await untilSeen(true)) - startedMs;
}

/** Resolves to the time at which all other agents agree on the victim's state. */
async function untilSeen(isDown: boolean): Promise<number> {
  const others = HOSTS.filter((host) => host !== VICTIM);
  const deadlineMs = performance.now() + FINDS_WITHIN_MS;
  for (;;) {
    const views = await Promise.all(others.map(agentMembers));
    const nowMs = performance.now();
    if (views.every((view) => isSeen(view, isDown))) return nowMs;
    if (nowMs > deadlineMs) {
      const states = others.map(({ name }, i) => `${name}: ${victimStateIn(views[i])}`);
      throw new Error(
        `not all agents see that ${VICTIM.name} is ${isDown ? "down" : "up"}: ${states.join(", ")}`,
      );
    }
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

function isSeen(view: MembersResponse | undefined, isDown: boolean): boolean {
  const member = view?.members.find(({ name }) => name === VICTIM.name);
  if (member === undefined) return false;
  return isDown ? member.isDown : member.status === "alive" && !member.isDown;
}

function victimStateIn(view: MembersResponse | undefined): string {
  const member = view?.members.find(({ name }) => name === VICTIM.name);
  return member === undefined
    ? "not a member"
    : `${member.status}, ${member.isDown ? "down" : "up"}`;
}

/** Calls ratings directly. One of its two endpoints is left. */
async function ratings(context: CheckContext): Promise<string> {
  const to = { host: "ratings", port: HTTP_PORT };
  const job = requests(to, "/ratings/0", { times: TIMES, isFresh: true, timeoutMs: 2_000 });
  const { outcomes } = await measure(context, hostOf("visitor"), UID.visitor, job);
  assertThat(
    isOnly(outcomes, "200", TIMES),
    () => `with the host down, ${TIMES} requests gave ${formatOutcomes(outcomes)}`,
  );
  return `${TIMES} of ${TIMES} requests succeeded`;
}
