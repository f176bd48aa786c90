// Measures gRPC transfers over a round trip of 40 ms between an agent and a peer without one. The
// link then carries HTTP/2 instead of the mux.
import type { Contender, Pace } from "#test/bench/cases/load-cases.ts";
import { addressOf, impair, LOAD_CORE, runToEnd } from "#test/bench/hosts.ts";
import type { Lab } from "#test/bench/lab.ts";
import { AGENT_UID, CLIENT_UID, declare, vipOf } from "#test/bench/mesh.ts";
import { DOWNLOAD_BYTES } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { direct, GRPC, grpcProgram, throughMesh } from "./apps.ts";
import { alternate, compare } from "./turns.ts";

const TARGET = { measure: "Mbit/s", must: 0.85, goal: 1, isMoreBetter: true };

const serviceEntry = ({ address, port }: Contender): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: remote }
spec:
  hosts: [remote.bench]
  resolution: STATIC
  ports: [{ number: ${port}, name: grpc, protocol: GRPC }]
  endpoints: [{ address: ${address} }]
`;

export async function http2LinkCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const program = await grpcProgram(lab);
  const noMesh = await direct(lab, GRPC);
  const inbound = { ...(await throughMesh(lab, GRPC, lab.mesh)), address: addressOf("b") };
  await declare("remote", serviceEntry(noMesh));
  const outbound = { ...noMesh, name: "ironmesh", address: await vipOf("remote.bench") };
  await lab.once("delay", () => impair(lab.mesh.site, { roundTripMs: 40, lossPercent: 0 }));
  const rows: Row[] = [];
  for (const [verb, name] of [
    ["get", "download"],
    ["put", "upload"],
  ] as const) {
    const series = await alternate(
      [outbound, inbound, noMesh],
      { ...pace, warmUpSeconds: 0 },
      (who) => {
        // The redirect of the client's host exempts the agent's user.
        const options = {
          core: LOAD_CORE,
          uid: who.address === outbound.address ? CLIENT_UID : AGENT_UID,
        };
        const args = [verb, `${who.address}:${who.port}`, `${DOWNLOAD_BYTES}`];
        const seconds = Number(runToEnd("a", [...program, ...args], options));
        return { [TARGET.measure]: (8 * DOWNLOAD_BYTES) / 1e6 / seconds };
      },
    );
    rows.push(
      ...compare(`gRPC ${name} over 40 ms, ServiceEntry`, series.toSpliced(1, 1), TARGET),
      ...compare(`gRPC ${name} over 40 ms, plaintext client`, series.slice(1), TARGET),
    );
  }
  return rows;
}
