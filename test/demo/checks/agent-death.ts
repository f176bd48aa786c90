// Step 9: kills an agent under load. Its traffic recovers, undeclared traffic is
// unaffected, and no mesh traffic goes out in plaintext meanwhile. Then one of its threads throws,
// and one stalls.

import { readFileSync } from "node:fs";
import { isRunning } from "#agent/io/host-files.ts";
import { agentStatus, isAgentReady } from "#cli/demo/lab/agents.ts";
import { startLoad } from "#cli/demo/lab/programs.ts";
import { logPath } from "#cli/demo/lab/run-directory.ts";
import {
  addressOf,
  ECHO_PORT,
  gatewayOf,
  HTTP_PORT,
  hostOf,
  namespaceOf,
  ROUTER,
  UID,
} from "#cli/demo/parts/layout.ts";
import { agentSnapshot, injectThreadFault } from "#test/demo/agent-queries.ts";
import { Capture, type Flow } from "#test/demo/capture.ts";
import { helperCommand } from "#test/demo/helpers.ts";
import { crash } from "#test/demo/host-faults.ts";
import { until } from "#test/demo/until.ts";
import { squatOnPorts } from "./squatters.ts";
import { assertThat, type CheckContext, formatOutcomes, isOnly, type Step } from "./step.ts";
import { Watch } from "./watch.ts";

const GIVES_UP_MS = 15_000;
const RATE = 20;
const web = hostOf("productpage");
/** A port on host web that no Workload declares. */
const UNDECLARED_PORT = 8022;
const APP_PORTS = [HTTP_PORT, 9081, ECHO_PORT];

export const agentDeath: Step = {
  number: 9,
  claim: "a killed agent recovers, and a failed thread is replaced",
  async run(context) {
    const { demo } = context;
    demo.agentOptions = ["--test-faults"];
    const figures = [await killUnderLoad(context), await injectThreadFaults(context)];
    demo.agentOptions = [];
    figures.push(await squatOnPorts(context));
    return figures.join("; ");
  },
};

/**
 * Traffic that the agent on web proxies: to its declared ports, and from its host to virtual IPs.
 */
async function watchCarried(context: CheckContext) {
  const snapshot = await agentSnapshot(web);
  const vipOf = (service: string): string =>
    snapshot?.services.find(({ name }) => name === service)?.vip4 ?? "";
  const visitor = hostOf("visitor");
  const page = { host: vipOf("productpage"), port: HTTP_PORT, path: "/health" };
  const reviews = { host: vipOf("reviews"), port: HTTP_PORT, path: "/reviews/0" };
  return {
    declared: await Watch.start(context, visitor, UID.visitor, page),
    virtual: await Watch.start(context, web, UID.productpage, reviews),
  };
}

/** Traffic that bypasses the agent. */
async function watchUndeclared(context: CheckContext) {
  const out = { host: gatewayOf(web), port: 80, path: "/" };
  const into = { host: addressOf(web), port: UNDECLARED_PORT, path: "/health" };
  return {
    undeclaredOut: await Watch.start(context, web, UID.otherUser, out),
    undeclaredIn: await Watch.start(context, ROUTER, UID.bystander, into),
  };
}

async function killUnderLoad(context: CheckContext): Promise<string> {
  const { demo, log } = context;
  const site = demo.lab.spawn(namespaceOf(web), helperCommand("site", UNDECLARED_PORT), {
    uid: UID.bystander,
    log: logPath("undeclared"),
  });
  const capture = await Capture.start(demo.lab, logPath("capture-9"));
  let seen: Promise<readonly Flow[]> | undefined;
  const flows = (): Promise<readonly Flow[]> => {
    seen ??= capture.stop();
    return seen;
  };
  const load = startLoad(demo.lab, RATE);
  load.stdout?.resume();
  const watches = { ...(await watchCarried(context)), ...(await watchUndeclared(context)) };
  const all = Object.values(watches);
  try {
    for (const watch of all) await watch.untilSeen("200", 0, GIVES_UP_MS);
    log("kill -9 of the agent on web");
    const { killedAtMs, goneAtMs } = await crash(demo.agentOn(web));
    const declaredMs = await watches.declared.untilSeen("200", goneAtMs, GIVES_UP_MS);
    const virtualMs = await watches.virtual.untilSeen("200", goneAtMs, GIVES_UP_MS);
    await until("the redirect", GIVES_UP_MS, () => isAgentReady(web));
    await Promise.all(all.map((watch) => watch.stop()));
    const unharmed = [watches.undeclaredOut, watches.undeclaredIn].map((watch) => {
      const { length } = watch.attempts;
      assertThat(
        isOnly(watch.outcomes, "200", length),
        () => `undeclared: ${formatOutcomes(watch.outcomes)}`,
      );
      return length;
    });
    const bytes = assertNoPlaintext(await flows());
    return `killed: declared ports after ${declaredMs - killedAtMs} ms, virtual IPs after ${virtualMs - killedAtMs} ms; ${unharmed.join(" + ")} undeclared requests out and in, 0 failed; ${Math.round(bytes / 1024)} KB on the wire, 0 in plaintext`;
  } finally {
    load.kill("SIGTERM");
    site.kill("SIGTERM");
    await Promise.all(all.map((watch) => watch.stop()));
    await flows();
  }
}

/** Strings that would be visible in plaintext bookstore responses or HTTP messages. */
const READABLE = ["Shakespeare", "Reviewer1", "HTTP/1.1", "productpage is healthy"];

/**
 * Asserts that no payload goes to or from a declared app port, and that only undeclared traffic is
 * readable. Returns the bytes inspected.
 */
function assertNoPlaintext(flows: readonly Flow[]): number {
  let bytes = 0;
  for (const { from, to, payload } of flows) {
    if (payload.length === 0) continue;
    const ports = [from, to].map((end) => Number(end.slice(end.lastIndexOf(":") + 1)));
    if (ports.includes(80) || ports.includes(UNDECLARED_PORT)) continue;
    bytes += payload.length;
    assertThat(
      !ports.some((port) => APP_PORTS.includes(port)),
      () =>
        `${payload.length} bytes from ${from} to ${to}: traffic to an app's port bypassed the agents`,
    );
    const word = READABLE.find((text) => payload.includes(text));
    assertThat(word === undefined, () => `"${word}" can be read from ${from} to ${to}`);
  }
  assertThat(bytes > 0, () => "nothing was seen on the wire");
  return bytes;
}

/**
 * Makes one thread throw and one stall. Both must be replaced in the same process, and no client
 * may hang meanwhile. Deno cannot stop a stalled thread, so there the agent must exit instead.
 */
async function injectThreadFaults(context: CheckContext): Promise<string> {
  const figures: string[] = [];
  for (const kind of ["throw", "stall"] as const) {
    context.log(`injecting a ${kind} into a data thread`);
    const watches = await watchCarried(context);
    const carried = Object.values(watches);
    try {
      const harmedAtMs = Date.now();
      await injectThreadFault(web, 0, kind);
      const mustExit = kind === "stall" && context.demo.lab.usesDeno(web);
      if (mustExit) await restartAfterExit(context);
      else await untilReplaced(context, figures.length + 1);
      const replacedMs = Date.now() - harmedAtMs;
      for (const watch of carried) await watch.untilSeen("200", Date.now(), GIVES_UP_MS);
      await Promise.all(carried.map((watch) => watch.stop()));
      const seen = carried.map(({ outcomes }) => outcomes);
      const hanging = Object.entries(watches).flatMap(([name, { attempts }]) =>
        attempts
          .filter(([, , how]) => how.startsWith("timeout"))
          .map(([began, , how]) => `${name} begun ${began - harmedAtMs} ms after it (${how})`),
      );
      assertThat(hanging.length === 0, () => `a ${kind} left hanging: ${hanging.join(", ")}`);
      figures.push(
        `${kind}: ${mustExit ? "agent restarted" : "replaced"} after ${replacedMs} ms (${seen.map(formatOutcomes).join(" and ")})`,
      );
    } finally {
      await Promise.all(carried.map((watch) => watch.stop()));
    }
  }
  return figures.join("; ");
}

/** Waits until the same process has replaced `count` threads. */
async function untilReplaced({ demo }: CheckContext, count: number): Promise<void> {
  await until(`replacement ${count} of thread 0`, GIVES_UP_MS, async () => {
    const status = await agentStatus(web);
    return (status?.threadsReplaced ?? 0) >= count && (await isAgentReady(web));
  });
  assertThat(
    (await agentStatus(web))?.pid === demo.agentOn(web).pid,
    () => "the process was replaced, not the thread",
  );
}

/** Starts the agent again once it has exited by itself, like systemd's Restart=always. */
async function restartAfterExit({ demo }: CheckContext): Promise<void> {
  const agent = demo.agentOn(web);
  await until("the agent to exit", GIVES_UP_MS, async () => !isRunning(agent.pid ?? 0));
  assertThat(
    readFileSync(logPath(`agent-${web.name}`), "utf8").includes("stalled and cannot be terminated"),
    () => "the agent exited without reporting the stalled thread",
  );
  await agent.start();
  await until("the restarted agent", GIVES_UP_MS, () => isAgentReady(web));
}
