// Measures the throughput and the CPU of a TCP relay with iperf3.
import { cpuMicros } from "#test/bench/cpu.ts";
import { addressOf } from "#test/bench/hosts.ts";
import { iperf, median } from "#test/bench/measure.ts";
import { CLIENT_UID, type Mesh } from "#test/bench/mesh.ts";
import { BULK_PORT, IPERF_PORT, type Peers } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import type { Asked, Contender, Pace } from "./load-cases.ts";

export function bulkCase(mesh: Mesh, peers: Peers, pace: Pace): Row[] {
  const contenders: [Contender, Contender] = [
    { name: "ironmesh", address: mesh.plain, port: IPERF_PORT, pids: [mesh.agents.a] },
    { name: "haproxy", address: addressOf("a"), port: BULK_PORT, pids: [peers.haproxyBulk] },
  ];
  return bulkRows("TCP relay bulk, plaintext", contenders, pace, { must: 1.1, goal: 1.2 });
}

/** Measures iperf3 throughput through two contenders, of which the first is Ironmesh. */
export function bulkRows(
  name: string,
  contenders: readonly [Contender, Contender],
  pace: Pace,
  asked: Asked,
): Row[] {
  const speeds = contenders.map((): number[] => []);
  const costs = contenders.map((): number[] => []);
  for (let round = -1; round < pace.rounds; round++) {
    contenders.forEach(({ address, port, pids }, i) => {
      const before = cpuMicros(pids);
      const { bytes, bitsPerSecond } = iperf("a", CLIENT_UID, address, port, pace);
      if (round < 0) return;
      speeds[i]?.push(bitsPerSecond / 1e9);
      costs[i]?.push((cpuMicros(pids) - before) / 1e6 / (bytes / 1e9));
    });
  }
  const peerName = contenders[1].name;
  const [ours = Number.NaN, peer = Number.NaN] = speeds.map(median);
  const [oursCost = Number.NaN, peerCost = Number.NaN] = costs.map(median);
  return [
    {
      name,
      measure: "Gbit/s",
      ours,
      peer,
      peerName,
      ratio: ours / peer,
      ...asked,
      isMoreBetter: true,
    },
    {
      name,
      measure: "CPU s/GB",
      ours: oursCost,
      peer: peerCost,
      peerName,
      ratio: oursCost / peerCost,
    },
  ];
}
