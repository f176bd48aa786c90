// The cases under load. Ironmesh and each peer run alternately in every round, so that background
// load affects all alike.

import { cpuMicros } from "#test/bench/cpu.ts";
import { addressOf } from "#test/bench/hosts.ts";
import { http1Requests, type LoadResult, median, memoryOf, wrk } from "#test/bench/measure.ts";
import { CLIENT_UID, type Mesh } from "#test/bench/mesh.ts";
import { BACKEND_PORT, HOP_PORT, PAIR_PORT, type Peers } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { warmUpTurns } from "#test/bench/warm-up.ts";

export interface Pace {
  readonly rounds: number;
  readonly seconds: number;
  /** The longest warm-up of a contender. */
  readonly warmUpSeconds: number;
  /** Whether `--old` names an executable. */
  readonly hasOld?: boolean;
  /** The scenarios of the cases against Envoy. Default: all. */
  readonly scenarios?: readonly string[] | undefined;
  /** Uses fewer peers, sizes and connections. */
  readonly isBrief?: boolean;
}

export interface Contender {
  readonly name: string;
  readonly address: string;
  readonly port: number;
  readonly pids: readonly number[];
  /** The host of the clients. Default a. */
  readonly host?: string;
}

/** The contender name of an older executable's agents. */
const OLD = "old";
/** Targets against the older executable. Two runs of the same executable differ by less. */
const OLD_ASKED = { must: 1.05, goal: 1 };

interface HttpRound extends LoadResult {
  readonly cpu: number;
  readonly rss: number;
  readonly anonymous: number;
}

const CONNECTIONS = 64;
const BODIES = [
  ["1 KB", "/1k"],
  ["64 KB", "/64k"],
] as const;

export function hopCase(mesh: Mesh, peers: Peers, pace: Pace, old?: Mesh): Row[] {
  const contenders: Contender[] = [
    { name: "ironmesh", address: mesh.plain, port: BACKEND_PORT, pids: [mesh.agents.a] },
    { name: "haproxy", address: addressOf("a"), port: HOP_PORT.haproxy, pids: [peers.haproxyHop] },
  ];
  if (pace.isBrief !== true)
    contenders.push({
      name: "nginx",
      address: addressOf("a"),
      port: HOP_PORT.nginx,
      pids: [peers.nginxHop],
    });
  if (old !== undefined)
    contenders.push({
      name: OLD,
      address: old.plain,
      port: BACKEND_PORT,
      pids: [old.agents.a],
      host: old.site.a,
    });
  return BODIES.flatMap(([size, path]) =>
    httpRows(
      byWrk(`HTTP/1.1 one hop, plaintext, ${size}, c64`, path, CONNECTIONS),
      contenders,
      pace,
      { must: 0.8, goal: 0.7 },
    ),
  );
}

export function pairCase(mesh: Mesh, peers: Peers, pace: Pace, old?: Mesh): Row[] {
  const ours = [mesh.agents.a, mesh.agents.b];
  const contenders: Contender[] = [
    { name: "ironmesh", address: mesh.backend, port: BACKEND_PORT, pids: ours },
    { name: "haproxy", address: addressOf("a"), port: PAIR_PORT, pids: peers.haproxyPair },
  ];
  if (old !== undefined)
    contenders.push({
      name: OLD,
      address: old.backend,
      port: BACKEND_PORT,
      pids: [old.agents.a, old.agents.b],
      host: old.site.a,
    });
  const busy = byCount("mTLS pair, 1 KB, c64", CONNECTIONS);
  const many = httpRows(busy, contenders, pace, { must: 0.7, goal: 0.55 });
  const few = byCount("mTLS pair, 1 KB, c4", 4);
  return [...many, ...httpRows(few, contenders, pace, { must: 0.65, goal: 0.5 })];
}

export interface LoadCase {
  readonly name: string;
  load(who: Contender, seconds: number): LoadResult;
}

export const byWrk = (name: string, path: string, connections: number): LoadCase => ({
  name,
  load: ({ address, port, host = "a" }, seconds) =>
    wrk(host, CLIENT_UID, `http://${address}:${port}${path}`, { connections, seconds }),
});

/**
 * Requests 1 KB as often as the contender's previous rate allows in the time. wrk would abort its
 * last requests, and a peer would pay for a TLS handshake to replace each aborted connection.
 */
export function byCount(name: string, connections: number, scheme = "http"): LoadCase {
  const rates = new Map<string, number>();
  return {
    name,
    load({ address, port, host = "a", name: who }, seconds) {
      const count = Math.max(20 * connections, Math.round((rates.get(who) ?? 0) * seconds));
      const url = `${scheme}://${address}:${port}/1k`;
      const result = http1Requests(host, CLIENT_UID, url, connections, count);
      rates.set(who, result.perSecond);
      return result;
    },
  };
}

export interface Asked {
  readonly must?: number;
  readonly goal?: number;
}
const TAIL = { must: 1 };

/**
 * The first contender is Ironmesh. CPU is compared with the cheapest peer, and tail latency with
 * the first peer.
 */
export function httpRows(
  what: LoadCase,
  contenders: readonly Contender[],
  pace: Pace,
  asked: Asked,
  tail: Asked = TAIL,
): Row[] {
  const rounds = contenders.map((): HttpRound[] => []);
  for (const contender of contenders)
    for (const _ of warmUpTurns(contender.pids, pace.warmUpSeconds))
      what.load(contender, pace.seconds);
  for (let round = 0; round < pace.rounds; round++) {
    contenders.forEach((contender, i) => {
      rounds[i]?.push(httpRound(what, contender, pace.seconds));
    });
  }
  const medianOf = (i: number, key: keyof HttpRound): number =>
    median((rounds[i] ?? []).map((one) => Number(one[key])));
  const { name } = what;
  const details = contenders.map((contender, i) => ({
    case: name,
    who: contender.name,
    cpu: medianOf(i, "cpu"),
    perSecond: medianOf(i, "perSecond"),
    p50Ms: medianOf(i, "p50Ms"),
    p99Ms: medianOf(i, "p99Ms"),
    rss: medianOf(i, "rss"),
    anonymous: medianOf(i, "anonymous"),
  }));
  const [ours, ...others] = details;
  const old = others.find(({ who }) => who === OLD);
  const peers = others.filter((one) => one !== old);
  const cheapest = peers.reduce((best, one) => (one.cpu < best.cpu ? one : best));
  const [first] = peers;
  if (ours === undefined || first === undefined) return [];
  return [
    {
      name,
      measure: "CPU us/request",
      ours: ours.cpu,
      peer: cheapest.cpu,
      peerName: cheapest.who,
      ratio: ours.cpu / cheapest.cpu,
      ...asked,
      details,
    },
    {
      name,
      measure: "p99 ms",
      ours: ours.p99Ms,
      peer: first.p99Ms,
      peerName: first.who,
      ratio: ours.p99Ms / first.p99Ms,
      ...tail,
    },
    ...(old === undefined ? [] : [againstOld(name, ours.cpu, old.cpu)]),
  ];
}

const againstOld = (name: string, ours: number, peer: number): Row => ({
  name,
  measure: "CPU us/request",
  ours,
  peer,
  peerName: OLD,
  ratio: ours / peer,
  ...OLD_ASKED,
});

function httpRound(what: LoadCase, who: Contender, seconds: number): HttpRound {
  const before = cpuMicros(who.pids);
  const load = what.load(who, seconds);
  const cpu = (cpuMicros(who.pids) - before) / load.requests;
  // A figure is valid only if all requests succeeded.
  if (load.errors !== undefined) throw new Error(`${what.name}, ${who.name}: ${load.errors}`);
  const memory = who.pids.map(memoryOf);
  const sum = (key: "rss" | "anonymous"): number => memory.reduce((all, one) => all + one[key], 0);
  return { ...load, cpu, rss: sum("rss"), anonymous: sum("anonymous") };
}
