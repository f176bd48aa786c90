// Measures small requests that one proxy relays as plaintext TCP, over persistent connections and
// with a new connection for each.
import { cpuMicros } from "#test/bench/cpu.ts";
import { addressOf } from "#test/bench/hosts.ts";
import { median, wrk } from "#test/bench/measure.ts";
import { CLIENT_UID, type Mesh } from "#test/bench/mesh.ts";
import { OPAQUE_PORT, type Peers, SMALL_PORT } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { warmUpTurns } from "#test/bench/warm-up.ts";
import type { Contender, Pace } from "./load-cases.ts";

const CONNECTIONS = 64;
const PATH = "/100";
export const CLOSING = ["connection: close"];

export function newRows(
  name: string,
  [ours, peer]: Cost[],
  asked?: { must: number; goal: number },
): Row[] {
  if (ours === undefined || peer === undefined) return [];
  const row = (measure: string, key: keyof Cost): Row => ({
    name,
    measure,
    ours: ours[key],
    peer: peer[key],
  });
  return [
    {
      ...row("per second", "perSecond"),
      ratio: ours.perSecond / peer.perSecond,
      isMoreBetter: true,
      ...asked,
    },
    { ...row("CPU us each", "cpu"), ratio: ours.cpu / peer.cpu },
    { ...row("p99 ms", "p99Ms"), ratio: ours.p99Ms / peer.p99Ms },
  ];
}

export async function smallTcpCase(mesh: Mesh, peers: Peers, pace: Pace): Promise<Row[]> {
  const contenders: Contender[] = [
    { name: "ironmesh", address: mesh.plain, port: OPAQUE_PORT, pids: [mesh.agents.a] },
    { name: "haproxy", address: addressOf("a"), port: SMALL_PORT, pids: [peers.haproxyBulk] },
  ];
  const [ours, peer] = await inTurns(contenders, pace, []);
  const [oursShort, peerShort] = await inTurns(contenders, pace, CLOSING);
  if (!ours || !peer || !oursShort || !peerShort) return [];
  const short = "TCP relay, a connection for each request, plaintext, c64";
  return [
    {
      name: "TCP relay, small requests and responses, plaintext, c64",
      measure: "CPU us/request",
      ours: ours.cpu,
      peer: peer.cpu,
      ratio: ours.cpu / peer.cpu,
      must: 1,
      goal: 0.9,
    },
    ...newRows(short, [oursShort, peerShort], { must: 0.9, goal: 1 }),
  ];
}

interface Cost {
  readonly cpu: number;
  readonly perSecond: number;
  readonly p99Ms: number;
}

/**
 * Loads the contenders alternately with wrk, over CONNECTIONS connections. Returns each one's
 * medians over the rounds.
 */
export async function inTurns(
  contenders: readonly Contender[],
  pace: Pace,
  headers: readonly string[],
): Promise<Cost[]> {
  const found = contenders.map((): Cost[] => []);
  for (const contender of contenders)
    for (const _ of warmUpTurns(contender.pids, pace.warmUpSeconds))
      oneTurn(contender, pace.seconds, headers);
  for (let round = 0; round < pace.rounds; round++)
    for (const [i, contender] of contenders.entries())
      found[i]?.push(oneTurn(contender, pace.seconds, headers));
  return found.map((one) => ({
    cpu: median(one.map(({ cpu }) => cpu)),
    perSecond: median(one.map(({ perSecond }) => perSecond)),
    p99Ms: median(one.map(({ p99Ms }) => p99Ms)),
  }));
}

function oneTurn(
  { name, address, port, pids, host = "a" }: Contender,
  seconds: number,
  headers: readonly string[],
): Cost {
  const before = cpuMicros(pids);
  const url = `http://${address}:${port}${PATH}`;
  const load = wrk(host, CLIENT_UID, url, { connections: CONNECTIONS, seconds, headers });
  if (load.errors !== undefined) throw new Error(`${name}: ${load.errors}`);
  const cpu = (cpuMicros(pids) - before) / load.requests;
  const { perSecond, p99Ms } = load;
  return { cpu, perSecond, p99Ms };
}
