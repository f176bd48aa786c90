// Compares two agents, with mTLS and telemetry, with two Envoys (IRONMESH_ENVOY, from `.ci/envoy`).
import { startEnvoy } from "#test/bench/envoy.ts";
import { addressOf, answers, until } from "#test/bench/hosts.ts";
import type { Mesh } from "#test/bench/mesh.ts";
import { BACKEND_PORT, PEER_BACKEND_PORT } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { byCount, type Contender, httpRows, type Pace } from "./load-cases.ts";

const OUTBOUND_PORT = 8461;
const INBOUND_PORT = 8462;

export async function envoyPairCase(mesh: Mesh, pace: Pace): Promise<Row[]> {
  const program = process.env["IRONMESH_ENVOY"];
  if (program === undefined) return [];
  const [a, b] = [addressOf("a"), addressOf("b")];
  const pids = [
    startEnvoy(program, "b", "inbound", {
      port: INBOUND_PORT,
      listenerTls: { certificate: "server", asksClients: true },
      to: { address: b, port: PEER_BACKEND_PORT },
    }),
    startEnvoy(program, "a", "outbound", {
      port: OUTBOUND_PORT,
      to: { address: b, port: INBOUND_PORT, tls: { certificate: "client" } },
    }),
  ];
  await until("the pair of Envoys", () => answers("a", `http://${a}:${OUTBOUND_PORT}/100`));
  const contenders: Contender[] = [
    {
      name: "ironmesh",
      address: mesh.backend,
      port: BACKEND_PORT,
      pids: [mesh.agents.a, mesh.agents.b],
    },
    { name: "envoy", address: a, port: OUTBOUND_PORT, pids },
  ];
  const load = byCount("mTLS pair, 1 KB, c64, against Envoy", 64);
  return httpRows(load, contenders, pace, { must: 0.5, goal: 0.3 });
}
