// Measures an HTTP request through a pair of agents that log errors and export 1 % of traces.
// Requests carry no trace context, so the first agent samples.
import { setTimeout } from "node:timers/promises";
import { byWrk, type Pace } from "#test/bench/cases/load-cases.ts";
import { addressOf, LOAD_CORE, listening, start } from "#test/bench/hosts.ts";
import type { Lab } from "#test/bench/lab.ts";
import { countersOf, declare, type Mesh, restart } from "#test/bench/mesh.ts";
import type { Row } from "#test/bench/table.ts";
import { contendersOf, NGINX } from "./apps.ts";
import { alternate, compare, type Series, withCpu } from "./turns.ts";

/** A stub collector, which reads each batch whole and discards it. */
const RECEIVER =
  "Bun.serve({ port: 4318, fetch: (call) => call.arrayBuffer().then(() => new Response()) })";
const LAST_BATCH_MS = 1_500;
const NAME = "HTTP, 1 KB, c64, error log and 1 % of traces";
const CPU = "CPU us/request";

const telemetry = (host: string): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: otel }
spec:
  hosts: [otel.bench]
  resolution: STATIC
  ports: [{ number: 4318, name: http, protocol: HTTP }]
  endpoints: [{ address: ${addressOf(host)} }]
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
spec: { tracing: [{ providers: [{ name: otel }], randomSamplingPercentage: 1 }] }
`;

export async function tracesCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const meshes = await lab.meshes();
  for (const mesh of meshes) await lab.once(`traces ${mesh.site.a}`, () => enableTraces(mesh));
  // The code for sampled requests runs rarely, so the runtime compiles it late.
  await httpPairRounds(lab, pace);
  const series = await httpPairRounds(lab, pace);
  await setTimeout(LAST_BATCH_MS);
  for (const mesh of meshes) await expectSpans(mesh);
  return compare(NAME, series, { measure: CPU, must: 0.9, goal: 0.75 });
}

/** Loads both meshes in turns with requests for 1 KB, over 64 connections. */
export async function httpPairRounds(lab: Lab, pace: Pace): Promise<Series[]> {
  const contenders = await contendersOf(lab, NGINX, { ...pace, isBrief: true });
  return alternate(contenders, pace, (who, seconds) => {
    const [load, micros] = withCpu(who, () => byWrk(NAME, "/1k", 64).load(who, seconds));
    if (load.errors !== undefined) throw new Error(`${who.name}: ${load.errors}`);
    return { [CPU]: micros / load.requests, "per second": load.perSecond };
  });
}

async function enableTraces(mesh: Mesh): Promise<void> {
  start(mesh.site.b, [process.execPath, "-e", RECEIVER], { core: LOAD_CORE });
  await listening(mesh.site.b, 4318);
  await declare("traces", telemetry(mesh.site.b), mesh.site);
  for (const role of ["b", "a"] as const)
    await restart(mesh, role, { more: ["--access-log", "errors"] });
}

/** An agent that drops spans would look cheaper. The bound allows for random sampling. */
async function expectSpans({ site }: Mesh): Promise<void> {
  for (const host of [site.a, site.b]) {
    const names = ["istio_requests_total", "ironmesh_otlp_sent_total"];
    const [requests = 0, spans = 0] = await countersOf(host, ...names);
    const expected = requests / 100;
    if (spans <= expected - 4 * Math.sqrt(expected))
      throw new Error(`agent ${host} exported ${spans} spans for ${requests} requests`);
  }
}
