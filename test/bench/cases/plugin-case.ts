// Measures the CPU that a header plug-in adds to a plaintext hop, in the agent and in Envoy. The
// plug-in reads two request headers, adds one, and adds a response header. It needs IRONMESH_ENVOY.
import { execFileSync } from "node:child_process";
import { copyFileSync, readFileSync } from "node:fs";
import { cpuMicros } from "#test/bench/cpu.ts";
import { startEnvoy } from "#test/bench/envoy.ts";
import { addressOf, answers, LOAD_CORE, runToEnd, until } from "#test/bench/hosts.ts";
import { median, wrk } from "#test/bench/measure.ts";
import { CLIENT_UID, declare, type Mesh, PLUGIN_DIRECTORY } from "#test/bench/mesh.ts";
import { BACKEND_PORT } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { warmUpTurns } from "#test/bench/warm-up.ts";
import { luaFilter, wasmFilter } from "#test/differential/envoy-config.ts";
import type { Pace } from "./load-cases.ts";

const SCRIPT = `
function envoy_on_request(handle)
  local headers = handle:headers()
  headers:add("x-plugin", headers:get(":method") .. ":" .. (headers:get("x-user") or ""))
end
function envoy_on_response(handle)
  handle:headers():add("x-plugin-response", "1")
end`;
const FIRST_UID = 62_340;
const FIRST_PORT = 8481;

interface Hop {
  readonly url: string;
  readonly uid: number;
  readonly pid: number;
}

/** Each plug-in has a workload of its own, so that all share one warm agent. */
const resourcesOf = (name: string, uid: number, code: object): string => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name}, labels: { app: ${name} } }
spec: { hosts: [a], serviceAccount: client, process: { uid: ${uid} } }
---
apiVersion: extensions.istio.io/v1alpha1
kind: TrafficExtension
metadata: { name: ${name} }
spec: { selector: { matchLabels: { app: ${name} } }, ${name}: ${JSON.stringify(code)} }
`;

export async function pluginCase(mesh: Mesh, pace: Pace): Promise<Row[]> {
  const program = process.env["IRONMESH_ENVOY"];
  if (program === undefined) return [];
  const file = `${PLUGIN_DIRECTORY}/headers.wasm`;
  copyFileSync(
    `${execFileSync("bash", ["test/peers/wasm-plugins"]).toString().trim()}/headers.wasm`,
    file,
  );
  const wasm = { url: `file://${file}`, sha256: Bun.SHA256.hash(readFileSync(file), "hex") };
  await declare("lua", resourcesOf("lua", FIRST_UID, { inlineCode: SCRIPT }));
  await declare("wasm", resourcesOf("wasm", FIRST_UID + 1, wasm));
  const url = `http://${mesh.plain}:${BACKEND_PORT}/1k`;
  // The hop without a plug-in runs between the others, because the machine's speed drifts.
  const ours = [FIRST_UID, CLIENT_UID, FIRST_UID + 1].map((uid) => ({
    url,
    uid,
    pid: mesh.agents.a,
  }));
  const envoys = [[luaFilter(SCRIPT)], [], [wasmFilter("wasm", wasm)]].map((filters, i) => {
    const [address, port] = [addressOf("a"), FIRST_PORT + i];
    const pid = startEnvoy(program, "a", `plugin-${i}`, {
      port,
      filters,
      to: { address, port: BACKEND_PORT },
    });
    return { url: `http://${address}:${port}/1k`, uid: CLIENT_UID, pid };
  });
  for (const hops of [ours, envoys])
    for (const [i, hop] of hops.entries()) await expectPlugin(hop, i !== 1);
  for (const hop of ours)
    for (const _ of warmUpTurns([hop.pid], pace.warmUpSeconds)) cpuOf(hop, pace.seconds);
  for (const hop of [...envoys, ...ours]) cpuOf(hop, pace.seconds);
  const rounds = Array.from({ length: pace.rounds }, () =>
    [ours, envoys].map((hops) => hops.map((hop) => cpuOf(hop, pace.seconds))),
  );
  for (const { pid } of envoys) process.kill(pid, "SIGKILL");
  const rowOf = (name: string, of: (costs: readonly number[]) => number): Row => {
    const [own = 0, peer = 0] = [0, 1].map((side) =>
      median(rounds.map((one) => of(one[side] ?? []))),
    );
    return {
      name,
      measure: "CPU us/request",
      ours: own,
      peer,
      peerName: "envoy",
      ratio: own / peer,
    };
  };
  const targets = { must: 0.6, goal: 0.25 };
  return [
    rowOf("one hop without a plug-in, 1 KB, c64", ([, plain = 0]) => plain),
    {
      ...rowOf("added by a Lua header plug-in", ([lua = 0, plain = 0]) => lua - plain),
      ...targets,
    },
    {
      ...rowOf("added by a Wasm header plug-in", ([, plain = 0, module = 0]) => module - plain),
      ...targets,
    },
  ];
}

async function expectPlugin({ url, uid }: Hop, isExpected: boolean): Promise<void> {
  await until(url, () => answers("a", url));
  const head = runToEnd("a", ["curl", "-sI", url], { core: LOAD_CORE, uid });
  if (head.includes("x-plugin-response") !== isExpected)
    throw new Error(`unexpected response of ${url}: ${head}`);
}

function cpuOf({ url, uid, pid }: Hop, seconds: number): number {
  const before = cpuMicros([pid]);
  const { requests, errors } = wrk("a", uid, url, { connections: 64, seconds });
  if (errors !== undefined) throw new Error(`${url} as user ${uid}: ${errors}`);
  return (cpuMicros([pid]) - before) / requests;
}
