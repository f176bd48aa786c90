// What tracing costs a pair of agents, with the export, against the executable from before (`--old`): off, at 1 % and at 100 %.
// Requests come without a trace, so the first agent decides. With `--rounds 5 --seconds 2` the case takes 85 s.
import { setTimeout } from "node:timers/promises";
import { addressOf, answers, LOAD_CORE, start, until } from "./hosts.ts";
import { byWrk, type Contender, httpRows, type Pace } from "./load-cases.ts";
import { countersOf, declare, type Mesh } from "./mesh.ts";
import { BACKEND_PORT } from "./peers.ts";
import type { Row } from "./table.ts";

/** Reads each batch whole, as a collector does, and does nothing with it. */
const RECEIVER =
  "Bun.serve({ port: 4318, fetch: (call) => call.arrayBuffer().then(() => new Response()) })";
const LAST_BATCH_MS = 1_500;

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
  const contenders = [contenderOf("ironmesh", mesh), contenderOf("before", old)];
  const rowsOf = (setting: string, must: number): Row[] => {
    const load = byWrk(`mTLS pair, 1 KB, c64, traces ${setting}`, "/1k", 64);
    return httpRows(load, contenders, pace, { must }, {});
  };
  const rows = rowsOf("off", 1.03);
  for (const [percent, must] of [
    [1, 1.03],
    [100, 1.25],
  ] as const) {
    await declare("traces", telemetry(`randomSamplingPercentage: ${percent}`));
    const before = await countsOf(mesh);
    rows.push(...rowsOf(`at ${percent} %`, must));
    await setTimeout(LAST_BATCH_MS);
    const [requests = 0, spans = 0] = (await countsOf(mesh)).map((n, i) => n - (before[i] ?? 0));
    // An agent that drops spans would look cheaper.
    rows.push({
      ...{ name: `traces at ${percent} %`, measure: "spans exported, % of requests" },
      ...{ ours: (100 * spans) / requests, must: 0.9 * percent, isMoreBetter: true },
    });
  }
  await declare("traces", telemetry("disableSpanReporting: true"));
  receiver.kill("SIGKILL");
  return rows;
}

const contenderOf = (name: string, { backend, agents, site }: Mesh): Contender => ({
  ...{ name, address: backend, port: BACKEND_PORT },
  ...{ pids: [agents.a, agents.b], host: site.a },
});

/** Requests and exported spans of the called agent. */
const countsOf = ({ site }: Mesh): Promise<number[]> =>
  countersOf(site.b, "istio_requests_total", "ironmesh_otlp_sent_total");
