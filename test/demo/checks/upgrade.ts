// Step 10: upgrades every agent in place, one at a time, under load. No request may fail. The old
// processes finish their connections and exit.

import { spawnSync } from "node:child_process";
import { statSync } from "node:fs";
import { isRunning } from "#agent/io/host-files.ts";
import { AdminClient } from "#cli/client/admin-client.ts";
import { adminSocketOf, agentStatus, isAgentReady } from "#cli/demo/lab/agents.ts";
import { SCRIPT_IN_HOST } from "#cli/demo/lab/deno.ts";
import { untilWholePage } from "#cli/demo/lab/whole-page.ts";
import { type DemoHost, HOSTS, hostOf, namespaceOf, UID } from "#cli/demo/parts/layout.ts";
import { replaceExecutable } from "#test/demo/host-faults.ts";
import { until } from "#test/demo/until.ts";
import { assertThat, type CheckContext, formatOutcomes, isOnly, type Step } from "./step.ts";
import { underLoad } from "./under-load.ts";
import { Watch } from "./watch.ts";

/** Long enough for five upgrades and the end of the load, also on a slow machine. */
const DRAIN_LIMIT_S = 45;
const GIVES_UP_MS = 15_000;
/**
 * The load continues this long after the last upgrade, because a client notices that its idle
 * connection is closing only when it reuses it.
 */
const USED_ONCE_MORE_MS = 2_000;
const METRICS = { host: "127.0.0.1", port: 15020, path: "/healthz/ready" };
const web = hostOf("productpage");

/**
 * Flushes stale negative DNS results before the load starts. While the agents were down (here and
 * in step 9), mesh names did not resolve. The bookstore's runtime may cache such a result that no
 * caller awaited, and return it once more.
 */
async function flushStaleDns(url: string): Promise<string> {
  const missed = await untilWholePage("a complete page", url, GIVES_UP_MS);
  assertThat(missed <= 1, () => `${missed} pages were incomplete after all agents were ready`);
  return missed === 0 ? "" : "one incomplete page before the load, from a stale DNS answer; ";
}

export const upgrade: Step = {
  number: 10,
  claim: "every agent is upgraded in place under load and no request fails",
  async run(context) {
    const { demo, log } = context;
    log("agents with a short drain limit, and a new executable");
    demo.agentOptions = ["--upgrade-drain-timeout", `${DRAIN_LIMIT_S}s`];
    await Promise.all(HOSTS.map((host) => demo.agentOn(host).stop("SIGTERM")));
    await Promise.all(HOSTS.map((host) => demo.agentOn(host).start()));
    demo.agentOptions = [];
    await until("all agents", GIVES_UP_MS, async () =>
      (await Promise.all(HOSTS.map(isAgentReady))).every(Boolean),
    );
    const staleDnsNote = await flushStaleDns(context.url);
    await replaceExecutable(demo.lab);
    const old: number[] = [];
    const areGone = (): Promise<void> =>
      until("the old processes to exit", (DRAIN_LIMIT_S + 5) * 1_000, () =>
        Promise.resolve(!old.some(isRunning)),
      );
    const figures = await underLoad(context, () => upgradeAll(context, old)).catch(
      async (cause) => {
        await areGone().catch(() => {}); // so that this failure does not affect the next step
        throw cause;
      },
    );
    const endedMs = Date.now();
    log("waiting for the old processes to exit");
    await areGone();
    const leftMs = Date.now() - endedMs;
    return `${staleDnsNote}${figures}; the last old process was gone ${(leftMs / 1_000).toFixed(1)} s after the load (limit ${DRAIN_LIMIT_S} s from its upgrade)`;
  },
};

/** Appends the old processes' pids to `old`. */
async function upgradeAll(context: CheckContext, old: number[]): Promise<string> {
  const metrics = await Watch.start(context, web, UID.bystander, METRICS);
  const admin = new AdminPoller(web);
  const tookMs: number[] = [];
  try {
    for (const host of HOSTS) {
      context.log(`meshctl upgrade on ${host.name}`);
      const startedMs = performance.now();
      old.push(await upgradeOne(context, host));
      tookMs.push(performance.now() - startedMs);
    }
    await new Promise((resolve) => setTimeout(resolve, USED_ONCE_MORE_MS));
  } finally {
    await metrics.stop();
    await admin.stop();
  }
  const requestCount = metrics.attempts.length;
  assertThat(
    isOnly(metrics.outcomes, "200", requestCount),
    () => `health checks: ${formatOutcomes(metrics.outcomes)}`,
  );
  assertThat(
    admin.failures.length === 0,
    () =>
      `the admin socket failed ${admin.failures.length} of ${admin.requestCount} times: ${admin.failures[0]}`,
  );
  return `${old.length} agents upgraded, the slowest in ${Math.round(Math.max(...tookMs))} ms; meanwhile ${requestCount} health checks and ${admin.requestCount} requests to the admin socket, 0 failed`;
}

/** Returns the old process's pid. */
async function upgradeOne({ demo }: CheckContext, host: DemoHost): Promise<number> {
  const before = await agentStatus(host);
  const command = demo.lab.meshctl(host, "upgrade", "--admin", adminSocketOf(host));
  const ran = await demo.lab.run(namespaceOf(host), command, { uid: UID.agent, timeoutMs: 60_000 });
  assertThat(ran.code === 0, () => `meshctl upgrade on ${host.name}: ${ran.stderr}`);
  const after = await agentStatus(host);
  if (before === undefined || after === undefined)
    throw new Error(`the agent on ${host.name} does not respond`);
  assertThat(after.pid !== before.pid, () => `${host.name} still has process ${before.pid}`);
  const fileOf = demo.lab.usesDeno(host) ? scriptOf : executableOf;
  assertThat(
    fileOf(after.pid) !== fileOf(before.pid),
    () => `${host.name} runs the old executable in its new process`,
  );
  // A new session reports the server's version number, even after changes that did not affect the
  // host.
  const { version: newest } = await demo.operator.status();
  assertThat(
    [before.version, newest].includes(after.version) && after.redirect.isApplied,
    () =>
      `${host.name} serves version ${after.version} after its upgrade, before ${before.version}`,
  );
  demo.agentOn(host).track(after.pid);
  return before.pid;
}

/** Device and inode of a process's executable. */
function executableOf(pid: number): string {
  const { dev, ino } = statSync(`/proc/${pid}/exe`);
  return `${dev} ${ino}`;
}

/** The script that a process under Deno holds open. The path of a replaced one ends in "(deleted)". */
function scriptOf(pid: number): string {
  const args = [`/proc/${pid}/fd`, "-lname", `${SCRIPT_IN_HOST}*`, "-printf", "%l"];
  return spawnSync("find", args, { encoding: "utf8" }).stdout;
}

/** Polls an agent's admin socket with the client and the timeout of `meshctl`. */
class AdminPoller {
  requestCount = 0;
  readonly failures: unknown[] = [];
  #isStopped = false;
  readonly #done: Promise<void>;

  constructor(host: DemoHost) {
    this.#done = this.#run(host);
  }

  async #run(host: DemoHost): Promise<void> {
    const client = new AdminClient(adminSocketOf(host));
    while (!this.#isStopped) {
      this.requestCount += 1;
      await client.status().catch((error) => this.failures.push(error));
      await new Promise((resolve) => setTimeout(resolve, 25));
    }
  }

  stop(): Promise<void> {
    this.#isStopped = true;
    return this.#done;
  }
}
