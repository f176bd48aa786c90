// Step 11: clean removal. `meshctl host redirect remove` leaves no rule, set or route of ours, and the
// app responds as it did without the mesh. A restarted agent restores the redirect. `meshctl host leave
// --purge` also removes files and processes, and deregisters the host.
import { existsSync, statSync } from "node:fs";
import { adminSocketOf, isAgentReady, stateOf } from "#cli/demo/lab/agents.ts";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import {
  addressOf,
  type DemoHost,
  HTTP_PORT,
  hostOf,
  namespaceOf,
  ROUTER,
  UID,
} from "#cli/demo/parts/layout.ts";
import { pathOf } from "#cli/demo/parts/system-programs.ts";
import { isPackaged } from "#cli/service/packaged.ts";
import { AGENT_FILES } from "#cli/service/unit-files.ts";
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

const TIMES = 20;
const south = hostOf("reviews-v2");

export const removal: Step = {
  number: 11,
  claim: "redirect remove and leave --purge leave nothing behind",
  async run(context) {
    const { demo, log } = context;
    log("a stopped agent keeps its redirect");
    await demo.agentOn(south).stop("SIGTERM");
    const installed = await leftOn(context, south);
    assertThat(
      installed.length > 0,
      () => "a stopped agent's redirect is gone: plaintext could pass",
    );
    const refused = await requestInPlaintext(context);
    assertThat(
      (refused["200"] ?? 0) === 0,
      () => `with the agent stopped: ${formatOutcomes(refused)}`,
    );
    log("meshctl host redirect remove");
    await meshctl(context, "host", "redirect", "remove");
    const left = await leftOn(context, south);
    assertThat(left.length === 0, () => `left behind: ${left.slice(0, 5).join("; ")}`);
    const plain = await requestInPlaintext(context);
    assertThat(
      isOnly(plain, "200", TIMES),
      () => `without a redirect the app gives ${formatOutcomes(plain)}`,
    );
    await demo.agentOn(south).start();
    await until("the agent on south", 15_000, () => isAgentReady(south));
    const again = (await leftOn(context, south)).length;
    assertThat(again > 0, () => "the agent did not restore its redirect");
    const gone = await leave(context);
    return `0 of ${installed.length} lines left in the kernel, the app serves ${TIMES} of ${TIMES} requests without the mesh; the agent restores the redirect; ${gone}`;
  },
};

/**
 * Skipped if this machine has its own agent. Demo hosts share its file system, so `leave` would
 * remove that agent's units.
 */
async function leave(context: CheckContext): Promise<string> {
  if (isPackaged() || AGENT_FILES.some(({ path }) => existsSync(path)))
    return "leave not tried, since this machine has an agent of its own";
  context.log("meshctl host leave --purge");
  await meshctl(context, "host", "leave", "--purge", "--yes");
  const left = await leftOn(context, south);
  assertThat(left.length === 0, () => `leave left behind: ${left.slice(0, 5).join("; ")}`);
  const processes = await agentsOn();
  assertThat(processes.length === 0, () => `leave left process ${processes.join(", ")}`);
  const files = [stateOf(south), adminSocketOf(south)].filter((path) => existsSync(path));
  assertThat(files.length === 0, () => `leave left ${files.join(", ")}`);
  const { hosts } = await context.demo.operator.status();
  assertThat(
    !hosts.some(({ name }) => name === south.name),
    () => "the config server still lists the host",
  );
  return "leave --purge: no rule, route, file or process is left, and the config server has removed the host";
}

/** Processes of the agent's user on south. */
async function agentsOn(): Promise<readonly string[]> {
  const listed = await runOrThrow(["ip", "netns", "pids", namespaceOf(south)]);
  return listed
    .split("\n")
    .filter(
      (pid) => pid !== "" && statSync(`/proc/${pid}`, { throwIfNoEntry: false })?.uid === UID.agent,
    );
}

/** Runs meshctl as root on south. */
async function meshctl({ demo: { lab } }: CheckContext, ...args: readonly string[]): Promise<void> {
  const pathFlags = ["--state-dir", stateOf(south), "--admin-socket", adminSocketOf(south)];
  const command = lab.meshctl(south, ...args, ...pathFlags);
  const { code, stdout, stderr } = await lab.run(namespaceOf(south), command, { uid: 0 });
  assertThat(code === 0, () => `meshctl ${args.join(" ")}: ${stderr || stdout}`);
}

/** Sends requests from a client without an agent to the app's own address. */
async function requestInPlaintext(
  context: CheckContext,
): Promise<{ readonly [outcome: string]: number }> {
  const to = { host: addressOf(south), port: HTTP_PORT };
  const job = requests(to, "/health", { times: TIMES, connections: TIMES, isFresh: true });
  return (await measure(context, ROUTER, UID.bystander, { ...job, timeoutMs: 2_000 })).outcomes;
}

const LISTINGS = [
  "iptables-save",
  "ip6tables-save",
  "iptables-legacy-save",
  "ip6tables-legacy-save",
  "nft list ruleset",
  "ipset list -n",
  "ip -4 route show table all",
  "ip -6 route show table all",
  "ip -4 rule",
  "ip -6 rule",
];
/**
 * Matches chains, sets and tables by our names, routes by our protocol number and ranges, and rules
 * for any table that is not built in.
 */
const OURS = /ironmesh|proto 143\b|\b240\.240\.|\b2001:2::|lookup (?!local\b|main\b|default\b)\S+/i;

/** Lists all of our rules, sets and routes in that host's kernel. */
async function leftOn({ demo: { lab } }: CheckContext, host: DemoHost): Promise<readonly string[]> {
  const found: string[] = [];
  for (const listing of LISTINGS) {
    const command = listing.split(" ");
    if (pathOf(command[0] ?? "") === undefined) continue;
    const { stdout } = await lab.run(namespaceOf(host), command, { uid: 0 });
    found.push(...stdout.split("\n").filter((line) => OURS.test(line)));
  }
  return found;
}
