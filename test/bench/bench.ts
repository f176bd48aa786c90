// `npm run bench [-- --only CASE,... --rounds N --seconds N --old FILE]` runs the data plane
// benchmark. It prints each case in order, and writes docs/development/benchmarks.md if all cases ran.
//
// The cases are in CASES and PARTS. The case `deno` repeats some under Deno; it needs
// IRONMESH_DENO=$(bash .ci/deno) and the Deno bundle. FILE is an older executable, which `idle`,
// `hop`, `pair`, `young` and `rates` compare with.
//
// On 2 cores `idle` takes 80 s, `young` 45 s, and `rates` 4 minutes; with FILE 80 s, 3 and 5
// minutes. On 4 cores `young` and `rates` take twice as long.
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { messageOf } from "../../agent/base/errors.ts";
import { buildBoth } from "./build.ts";
import { arrivalCase } from "./cases/arrival-case.ts";
import { changeCase } from "./cases/change-case.ts";
import { newConnectionsCase, smallTcpCase } from "./cases/connection-cases.ts";
import { consulCase } from "./cases/consul-case.ts";
import { datagramCase } from "./cases/datagram-case.ts";
import { DENO_PACE, underDeno } from "./cases/deno-case.ts";
import { envoyPairCase } from "./cases/envoy-pair-case.ts";
import { edgeCase } from "./cases/gateway-case.ts";
import { http2Case } from "./cases/http2-cases.ts";
import { connectionsCase, idleCase, startCase } from "./cases/idle-cases.ts";
import { bulkCase, hopCase, type Pace, pairCase } from "./cases/load-cases.ts";
import { pluginCase } from "./cases/plugin-case.ts";
import { quotaCase } from "./cases/quota-case.ts";
import { RATE_CASES, ratesCase, youngCase } from "./cases/rate-cases.ts";
import { refusedCase } from "./cases/refused-case.ts";
import { scaleCase } from "./cases/scale-case.ts";
import { steadyCase } from "./cases/steady-cases.ts";
import { tracesCase } from "./cases/traces-case.ts";
import { controlSectionOf } from "./control/figures.ts";
import { addSite, down, OLD_SITE, up } from "./hosts.ts";
import { holdAlone } from "./lock.ts";
import { BACKEND_UID, type Mesh, startMesh } from "./mesh.ts";
import { page } from "./page.ts";
import { type Peers, startBackend, startIperf, startPeers } from "./peers.ts";
import { type Row, resultTable } from "./table.ts";

const { values } = parseArgs({
  options: {
    only: { type: "string" },
    rounds: { type: "string", default: "7" },
    seconds: { type: "string", default: "3" },
    meshctl: { type: "string", default: "dist/meshctl" },
    old: { type: "string" },
    builds: { type: "boolean", default: false },
  },
});
const pace: Pace = { rounds: Number(values.rounds), seconds: Number(values.seconds) };

// The idle cases come first, before any load.
type Case = (mesh: Mesh, peers: Peers, old?: Mesh) => Promise<Row[]> | Row[];
const CASES: { readonly [name: string]: Case } = {
  idle: (mesh, _, old) => idleCase(mesh, old),
  connections: (mesh) => connectionsCase(mesh),
  hop: (mesh, peers, old) => hopCase(mesh, peers, pace, old),
  pair: (mesh, peers, old) => pairCase(mesh, peers, pace, old),
  bulk: (mesh, peers) => bulkCase(mesh, peers, pace),
  small: (mesh, peers) => smallTcpCase(mesh, peers, pace),
  steady: (mesh, peers) => steadyCase(mesh, peers, pace),
  // Runs before the cases that declare more resources, because agents with HTTP/2 services load
  // more code at start.
  start: (mesh) => startCase(mesh, pace.rounds),
  young: (mesh, _, old) => youngCase(mesh, old, pace),
  rates: (mesh, peers, old) => ratesCase(Object.values(RATE_CASES), { mesh, old, peers }, pace),
  http2: (mesh) => http2Case(mesh, pace),
  edge: (mesh) => edgeCase(mesh, pace),
  envoy: (mesh) => envoyPairCase(mesh, pace),
  consul: (mesh) => consulCase(mesh, pace),
  // Restarts both agents, which would distort `steady`.
  new: (mesh, peers) => newConnectionsCase(mesh, peers, pace),
  // Runs after `start`, because its resources stay, and agents with UDP services load more code at
  // start.
  datagrams: (mesh) => datagramCase(mesh, pace),
  arrivals: (mesh) => arrivalCase(mesh, pace),
  change: () => changeCase(pace.rounds),
  refused: () => refusedCase(pace.rounds),
  // Only with `--old`.
  traces: (mesh, _, old) => tracesCase(mesh, pace, old),
  quota: (mesh) => quotaCase(mesh, pace),
  plugins: (mesh) => pluginCase(mesh, pace),
  // Runs last, because it adds the most resources.
  scale: (mesh) => scaleCase(mesh, pace),
};

/** The individual rates of the case `rates`. */
const PARTS: { readonly [name: string]: Case } = Object.fromEntries(
  Object.entries(RATE_CASES).map(([name, rate]) => [
    name,
    (mesh, peers, old) => ratesCase([rate], { mesh, old, peers }, pace),
  ]),
);
const DENO = "deno";

function wanted(): string[] {
  const all = [...Object.keys(CASES), DENO];
  if (values.only === undefined) return all;
  const known = [...all, ...Object.keys(PARTS)];
  const names = values.only.split(",");
  const unknown = names.find((name) => !known.includes(name));
  if (unknown !== undefined) {
    throw new Error(`no case ${unknown}; there are: ${known.join(", ")}`);
  }
  return names;
}

async function lab(meshctl: string): Promise<{ readonly mesh: Mesh; readonly peers: Peers }> {
  up();
  startBackend("a", undefined);
  startBackend("b", BACKEND_UID);
  startIperf();
  return { mesh: await startMesh(meshctl), peers: await startPeers() };
}

function oldMesh(meshctl: string): Promise<Mesh> {
  addSite(OLD_SITE);
  startBackend(OLD_SITE.a, undefined);
  startBackend(OLD_SITE.b, BACKEND_UID);
  return startMesh(meshctl, OLD_SITE);
}

async function run(names: readonly string[]): Promise<Row[]> {
  const rows: Row[] = [];
  if (names.length === 0) return rows;
  const { mesh, peers } = await lab(values.meshctl);
  const old = values.old === undefined ? undefined : await oldMesh(values.old);
  for (const name of names) {
    const startedMs = performance.now();
    const found = (await (CASES[name] ?? PARTS[name])?.(mesh, peers, old)) ?? [];
    console.error(`bench: ${name} took ${Math.round((performance.now() - startedMs) / 1_000)} s`);
    console.error(resultTable(found)); // Printed now, so that a later failure does not lose these rows.
    rows.push(...found);
  }
  return rows;
}

if (process.getuid?.() !== 0) {
  throw new Error("the benchmark makes network namespaces: run it as root");
}
if (!values.builds && !existsSync(values.meshctl)) {
  throw new Error(`no ${values.meshctl}: \`npm run build\` makes it`);
}
const names = wanted();
try {
  await holdAlone("ironmesh-bench");
  if (values.builds) buildBoth();
} catch (error) {
  console.error(`bench: ${messageOf(error)}`);
  process.exit(1);
}
try {
  const rows = await run(names.filter((name) => name !== DENO));
  console.log(resultTable(rows));
  const denoRows = names.includes(DENO) ? await underDeno(lab) : [];
  const text = page(rows, pace, { rows: denoRows, pace: DENO_PACE });
  if (values.only === undefined) {
    const file = fileURLToPath(new URL("../../docs/development/benchmarks.md", import.meta.url));
    writeFileSync(file, text + controlSectionOf(readFileSync(file, "utf8")));
  } else
    console.log(
      `\n${text.slice(text.indexOf(rows.length > 0 ? "## Under load" : "## Under Deno"))}`,
    );
} finally {
  down();
}
process.exit(0);
