// Measures the time from the start of `meshctl ca revoke` to the last request that each app accepts
// from the stolen host. That host reaches no server, so its agent keeps calling.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { setTimeout } from "node:timers/promises";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import type { Programs, RealHost } from "#test/bench/control/real-host.ts";
import type { Outcome } from "./app.ts";
import { GAP_MS, startWebMesh, until } from "./web-mesh.ts";

/** The load runs this long before the command, which shows whether it alone overloads the machine. */
const BASELINE_MS = 10_000;

/** Rejects if the stolen host stays in, or another host loses a request. */
export async function measureDelay(programs: Programs, agents: number): Promise<void> {
  const { server, stateDir, hosts } = await startWebMesh(programs, agents);
  const [stolen, ...targets] = hosts as [RealHost, ...RealHost[]];
  const isolated = targets.slice(0, Math.ceil(agents / 10));
  const honest = targets.at(-1) as RealHost;
  const meshctl = (...args: string[]) =>
    runOrThrow(["env", `IRONMESH_CONFIG=${stateDir}/contexts`, programs.meshctl, ...args]);
  const gossipOf = ({ name }: RealHost): { keys: string[]; members: unknown[] } =>
    JSON.parse(readFileSync(`${programs.directory}/${name}/gossip.json`, "utf8"));
  const pin = readFileSync(`${stateDir}/ca-sha256`, "utf8").trim();
  await meshctl(
    "auth",
    "login",
    server.url,
    "--ca-sha256",
    pin,
    "--token-file",
    `${stateDir}/operator-token`,
  );
  await until("all hosts have all endpoints and members", async () => {
    const status = await server.operate<{ version: number; hosts: { ackedVersion?: number }[] }>(
      "GET",
      "/v1/status",
    );
    return (
      status.hosts.every((one) => one.ackedVersion === status.version) &&
      hosts.every((host) => gossipOf(host).members.length > agents)
    );
  });
  for (const { machine } of [stolen, ...isolated])
    for (const [from, to] of [
      [machine, server.machine],
      [server.machine, machine],
    ] as const)
      await runOrThrow(["ip", "rule", "add", "from", from.address, "to", to.address, "blackhole"]);
  writeFileSync(
    `${dirname(programs.app)}/targets.json`,
    JSON.stringify(targets.map(({ machine }) => machine.address)),
  );
  for (const host of [stolen, honest]) host.call();
  for (const host of targets)
    await until(
      `${host.name} serves`,
      async () => (await host.metric("istio_requests_total")) > 200,
    );
  await setTimeout(BASELINE_MS);

  const startMs = Date.now();
  const report = JSON.parse(await meshctl("ca", "revoke", stolen.name, "-o", "json"));
  assert(isolated.every(({ name }) => !report.confirmed.includes(name)));
  await until("all other hosts have a gossip key that the stolen host lacks", () =>
    targets.every((host) =>
      gossipOf(host).keys.every((key) => !gossipOf(stolen).keys.includes(key)),
    ),
  );
  const rotatedMs = Date.now() - startMs;
  await setTimeout(2_000);
  const delays = (await stolen.endCalls<Outcome[]>()).map(({ served, lastServedMs }) => {
    assert(served > 0 && lastServedMs - startMs < rotatedMs, "the stolen host is still served");
    return lastServedMs - startMs;
  });
  const outcomes = await honest.endCalls<Outcome[]>();
  const sum = (field: keyof Outcome): number => outcomes.reduce((all, one) => all + one[field], 0);
  const downs = targets
    .flatMap(({ troubles }) => troubles)
    .filter((line) => line.includes("host is down") && !line.includes(stolen.name))
    .map((line) => Math.floor((Date.parse(JSON.parse(line).time) - startMs) / 1_000))
    .filter((second) => second >= -BASELINE_MS / 1_000)
    .sort((a, b) => a - b);
  console.log(`${agents} agents, a request every ${GAP_MS} ms to each
last accepted request, hosts with a server: ${Math.max(...delays.slice(isolated.length))} ms
last accepted request, hosts without a server: ${delays.slice(0, isolated.length).join(", ")} ms
hosts that confirmed: ${report.confirmed.length} of ${targets.length}
old gossip key removed everywhere: ${rotatedMs} ms
seconds in which another host was marked down: ${[...new Set(downs)].join(", ") || "none"}
requests of a host with the same account: ${sum("served")} served, ${sum("failed")} failed`);
  assert.equal(sum("failed"), 0);
}
