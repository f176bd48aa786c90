// Measures the cost of tracing and its export in a pair of agents, against an older executable
// (`--old`): off, at 1 % and at 100 %. Requests carry no trace context, so the first agent samples.
// The new agents also log errors. With `--rounds 5 --seconds 2` the case takes 110 s.
import { once } from "node:events";
import { setTimeout } from "node:timers/promises";
import { cpuMicros } from "../cpu.ts";
import { addressOf, answers, LOAD_CORE, start, until } from "../hosts.ts";
import { median } from "../measure.ts";
import { CLIENT_UID, countersOf, declare, type Mesh, restart } from "../mesh.ts";
import { BACKEND_PORT } from "../peers.ts";
import type { Row } from "../table.ts";
import type { Pace } from "./load-cases.ts";

/** A stub collector, which reads each batch whole and discards it. */
const RECEIVER =
  "Bun.serve({ port: 4318, fetch: (call) => call.arrayBuffer().then(() => new Response()) })";
const BROWSER_HEADERS = ["-H", "accept: */*", "-H", "user-agent: bench/1"];
const LAST_BATCH_MS = 1_500;
/** Each setting makes the runtime compile again, on the core that serves the requests. */
const WARM_UP_SECONDS = 20;

const telemetry = (fields: string): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: otel }
spec:
  hosts: [otel.bench]
  resolution: STATIC
  ports: [{ number: 4318, name: http, protocol: HTTP }]
  endpoints: [{ address: ${addressOf("b")} }]
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders: [{ name: otel, opentelemetry: { service: otel.bench, port: 4318, http: {} } }]
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: { name: mesh, namespace: istio-system }
spec: { tracing: [{ providers: [{ name: otel }], ${fields} }] }
`;

export async function tracesCase(mesh: Mesh, pace: Pace, old?: Mesh): Promise<Row[]> {
  if (old === undefined) return [];
  const receiver = start("b", [process.execPath, "-e", RECEIVER], { core: LOAD_CORE });
  await until("the receiver of spans", () => answers("b", "http://127.0.0.1:4318/"));
  for (const role of ["b", "a"] as const) {
    await restart(old, role);
    await restart(mesh, role, { more: ["--access-log", "errors"] });
  }
  const rowOf = async (setting: string, must: number): Promise<Row> => {
    await together([mesh, old], WARM_UP_SECONDS);
    const rounds: number[][] = [];
    while (rounds.length < pace.rounds) rounds.push(await together([mesh, old], pace.seconds));
    return {
      name: `mTLS pair, 1 KB, c64, traces ${setting}`,
      measure: "CPU us/request",
      must,
      ours: median(rounds.map(([ours = 0]) => ours)),
      peer: median(rounds.map(([, before = 0]) => before)),
      peerName: "before",
      ratio: median(rounds.map(([ours = 0, before = 0]) => ours / before)),
    };
  };
  const rows = [await rowOf("off", 1.03)];
  for (const [percent, must] of [
    [1, 1.03],
    [100, 1.25],
  ] as const) {
    await declare("traces", telemetry(`randomSamplingPercentage: ${percent}`));
    const before = await countsOf(mesh);
    rows.push(await rowOf(`at ${percent} %`, must));
    await setTimeout(LAST_BATCH_MS);
    const [requests = 0, spans = 0] = (await countsOf(mesh)).map((n, i) => n - (before[i] ?? 0));
    // An agent that drops spans would look cheaper.
    rows.push({
      name: `traces at ${percent} %`,
      measure: "spans exported, % of requests",
      ours: (100 * spans) / requests,
      must: 0.9 * percent,
      isMoreBetter: true,
    });
  }
  await declare("traces", telemetry("disableSpanReporting: true"));
  receiver.kill("SIGKILL");
  return rows;
}

/**
 * Loads the meshes at the same time, and returns each one's CPU microseconds a request. A shared
 * machine's speed drifts by a third within a minute. Alternating runs of seconds hid differences of
 * 3 %; the scheduler alternates within milliseconds.
 */
const together = (meshes: readonly Mesh[], seconds: number): Promise<number[]> =>
  Promise.all(
    meshes.map(async (mesh) => {
      const pids = [mesh.agents.a, mesh.agents.b];
      const [[before = 0], micros] = [await countsOf(mesh), cpuMicros(pids)];
      const url = `http://${mesh.backend}:${BACKEND_PORT}/1k`;
      const command = ["wrk", "-t1", "-c64", `-d${seconds}`, ...BROWSER_HEADERS, url];
      await once(start(mesh.site.a, command, { core: LOAD_CORE, uid: CLIENT_UID }), "exit");
      const used = cpuMicros(pids) - micros;
      const [after = 0] = await countsOf(mesh);
      return used / (after - before);
    }),
  );

/** Requests and exported spans of the destination's agent. */
const countsOf = ({ site }: Mesh): Promise<number[]> =>
  countersOf(site.b, "istio_requests_total", "ironmesh_otlp_sent_total");
