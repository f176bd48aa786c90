// Times `meshctl adopt --apply` for a fleet, in real time: `npm run bench:adopt -- [HOSTS [OPTION...]]`.
// The CLI, the config server, the sessions and the clients' part of a step are real. A script plays
// each host's own part, so no firewall changes, and no probe leaves the process.
// Unlike agents, the hosts reuse the connections of their reports, because they share one core.
import { Agent } from "node:https";
import type { PendingStep } from "#agent/api/session/adoption.ts";
import { STEP_PREFIX } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { err, ok } from "#agent/base/result.ts";
import { PendingRunner } from "#agent/control/pending/pending-changes.ts";
import { type StepDeps, StepOver, StepRun } from "#agent/control/pending/step-run.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import {
  apiRequest,
  type Credentials,
  TestAgent,
} from "#test/support/server/config-server-client.ts";
import { input, openRepository } from "#test/support/server/resource-repository.ts";
import { fleetOf } from "./fleet.ts";

/** An allowance for the baseline and the watchdog, and another for the firewall rules. */
const HOST_WORK_MS = 1_000;

/** The reports of StepVerification, with its pauses. */
async function verify(run: StepRun): Promise<void> {
  if (run.step.ports.length > 0) await run.sendReport("ready", [], run.step.ports);
  await run.pause(HOST_WORK_MS);
  while (!(await run.sendReport("ready")).mayProceed) await run.pause(400);
  await run.sendReport("armed");
  await run.until(() => run.step.phase !== "preparing");
  await run.pause(HOST_WORK_MS);
  await run.sendReport("applied");
  await run.pause(run.step.watchMs);
  while (!(await run.sendReport("passed")).mayProceed) await run.pause();
  await run.sendReport("confirmed");
}

async function serveHost(host: string, agent: TestAgent, deps: StepDeps): Promise<void> {
  const others = new PendingRunner(deps);
  const units = new Map<string, readonly PendingStep[]>();
  let own: StepRun | undefined;
  for (;;) {
    const { bodies, manifest } = await agent.manifest();
    for (const body of bodies.filter((one) => one.startsWith(STEP_PREFIX)))
      units.set(sha256Hex(body), JSON.parse(body).steps);
    const steps = manifest.units.flatMap((hash) => units.get(hash) ?? []);
    others.update(steps.filter((one) => one.host !== host));
    const step = steps.find((one) => one.host === host);
    if (own !== undefined && own.step.id === step?.id) own.step = step;
    else {
      if (own !== undefined) own.isOver = true;
      own = step && new StepRun(step, deps);
      if (own !== undefined)
        verify(own).catch((cause) => cause instanceof StepOver || console.error(host, cause));
    }
    agent.send({ type: "ack", epoch: manifest.epoch, version: manifest.version });
  }
}

const [count = "200", ...options] = process.argv.slice(2);
const { documents, addresses } = fleetOf(Number(count));
const repo = await openRepository();
const { mesh } = repo;
let isDone = false;
let reports = 0;
for (const [host, address] of addresses) {
  await mesh.join(host, address);
  mesh.agent(host).socket.terminate();
  const credentials = mesh.credentialsOf(host) as Credentials;
  const agent = new TestAgent(mesh.registry, credentials);
  await agent.opened();
  agent.hello(host);
  const as = { host: credentials, agent: new Agent({ keepAlive: true }) };
  const post = async (path: string, body: unknown) => {
    reports++;
    const response = await apiRequest(mesh.registry, "POST", path, body, as).catch(() => undefined);
    return response?.status === 200 ? ok(response.body) : err({});
  };
  const deps = {
    host,
    clock: systemClock(),
    timers: systemTimers(),
    log: SILENT_LOG,
    client: { post },
    trust: { trustDomain: "mesh.test" },
    identities: () => [],
    fallBack: async () => true,
  } as unknown as StepDeps;
  serveHost(host, agent, deps).catch((cause) => isDone || console.error(host, String(cause)));
}
const [startMs, cpuBefore, { version }] = [
  performance.now(),
  process.cpuUsage(),
  await repo.stored(),
];
const command = ["adopt --apply -f - -o json", ...options].join(" ");
const { exitCode, out, err: progress } = await repo.admin(command, input(...documents));
const { steps = [], waveSizes = [] } = JSON.parse(out || "{}");
const { user, system } = process.cpuUsage(cpuBefore);
console.log({
  hosts: addresses.size,
  steps: steps.length,
  waveSizes: waveSizes.join(" "),
  seconds: Math.round((performance.now() - startMs) / 1_000),
  cpuSeconds: Math.round((user + system) / 1e6),
  reports,
  versions: (await repo.stored()).version - version,
  differs: (await repo.admin("diff -f -", input(...documents))).exitCode !== 0,
});
if (exitCode !== 0) console.error(progress.split("\n").slice(-20).join("\n"));
isDone = true;
await repo.close();
process.exit(exitCode);
