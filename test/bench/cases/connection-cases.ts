// Measures short and small TCP connections: a new mTLS connection between two hosts for each
// request, and the same in plaintext through one proxy. Also measures small requests relayed over
// persistent connections.
import { connect } from "node:net";
import { cpuMicros } from "../cpu.ts";
import { addressOf } from "../hosts.ts";
import { median, wrk } from "../measure.ts";
import { CLIENT_UID, countersOf, type Mesh, restart } from "../mesh.ts";
import { FULL_STATS, NEW_PORT, OPAQUE_PORT, type Peers, SMALL_PORT } from "../peers.ts";
import type { Row } from "../table.ts";
import type { Contender, Pace } from "./load-cases.ts";

const CONNECTIONS = 64;
const PATH = "/100";
const NEW = "new mTLS connections, pair";
const MANY_THREADS = 4;

/**
 * With opaque TCP, each client connection is one TLS connection between the proxies. The accepting
 * proxy's own counters verify whether the handshakes were full or resumed.
 */
export async function newConnectionsCase(mesh: Mesh, peers: Peers, pace: Pace): Promise<Row[]> {
  const ours = (): Ends => ({
    name: "ironmesh",
    address: mesh.backend,
    port: OPAQUE_PORT,
    pids: [mesh.agents.a, mesh.agents.b],
    handshakes: ourHandshakes,
  });
  const haproxy = (port: number): Ends => ({
    name: "haproxy",
    address: addressOf("a"),
    port,
    pids: peers.haproxyFull,
    handshakes: haproxyHandshakes,
  });
  // A brief pace means Deno, which has no session resumption (ADR 28).
  if (pace.isBrief !== true) await restart(mesh, "a", { more: ["--tls-resumption", "never"] });
  const full = await inTurns([ours(), haproxy(NEW_PORT.full)], pace, CLOSING);
  for (const one of full) expectShare(one.resumed, 0, 0.01);
  const fullRows = newRows(`${NEW}, full handshakes`, full, { must: 1.5, goal: 2 });
  if (pace.isBrief === true) return fullRows;
  await restart(mesh, "a");
  const resumed = await inTurns([ours(), haproxy(NEW_PORT.resumed)], pace, CLOSING);
  for (const one of resumed) expectShare(one.resumed, 0.9, 1);
  for (const host of ["a", "b"] as const) await restart(mesh, host, { workers: MANY_THREADS });
  const [many] = await inTurns([ours()], { ...pace, rounds: Math.min(pace.rounds, 3) }, CLOSING);
  for (const host of ["a", "b"] as const) await restart(mesh, host);
  const threads = `${NEW}, resuming, ${MANY_THREADS} data threads on one core`;
  return [
    ...fullRows,
    ...newRows(`${NEW}, both resuming`, resumed, { must: 1, goal: 1.5 }),
    { name: threads, measure: "per second", ours: many?.perSecond ?? Number.NaN },
    { name: threads, measure: "% resumed", ours: 100 * (many?.resumed ?? Number.NaN) },
  ];
}

export const CLOSING = ["connection: close"];

export function newRows(
  name: string,
  [ours, peer]: Cost[],
  asked?: { must: number; goal: number },
): Row[] {
  if (ours === undefined || peer === undefined) return [];
  const row = (measure: string, key: keyof Cost, scale = 1): Row => ({
    name,
    measure,
    ours: ours[key] * scale,
    peer: peer[key] * scale,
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
    row("% resumed", "resumed", 100),
  ];
}

function expectShare(share: number, least: number, most: number): void {
  if (!(share >= least && share <= most))
    throw new Error(`${share} of the handshakes were resumed, not ${least} to ${most}`);
}

/** Handshake counts of the accepting proxy since its start. */
interface Handshakes {
  readonly all: number;
  readonly resumed: number;
}

async function ourHandshakes(): Promise<Handshakes> {
  const names = ["ironmesh_mesh_handshakes_total", "ironmesh_mesh_resumed_total"];
  const [all = Number.NaN, resumed = Number.NaN] = await countersOf("b", ...names);
  return { all, resumed };
}

/**
 * Parses `show stat` (HAProxy's management guide, 9.1): a line of field names, then a line for each
 * frontend.
 */
async function haproxyHandshakes(): Promise<Handshakes> {
  const [names = "", ...lines] = (await told("show stat\n")).trim().split("\n");
  const values = lines.find((line) => line.startsWith("f,FRONTEND,"))?.split(",") ?? [];
  const field = (name: string): number => {
    const at = names.split(",").indexOf(name);
    if (at < 0 || values[at] === undefined) throw new Error(`haproxy counts no ${name}`);
    return Number(values[at]);
  };
  const resumed = field("ssl_reused_sess");
  return { all: field("ssl_sess") + resumed, resumed }; // HAProxy counts a handshake as either full or resumed.
}

function told(command: string): Promise<string> {
  return new Promise((resolve, reject) => {
    let text = "";
    const socket = connect(FULL_STATS, () => socket.write(command));
    socket.on("data", (data) => {
      text += data.toString("latin1");
    });
    socket.on("end", () => resolve(text));
    socket.on("error", reject);
  });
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
    ...newRows(short, [oursShort, peerShort], { must: 0.9, goal: 1 }).filter(
      ({ measure }) => measure !== "% resumed",
    ),
  ];
}

/** A contender. With `handshakes`, its pair's handshakes are counted. */
interface Ends extends Contender {
  /** The host of its clients. Default a. */
  readonly host?: string;
  readonly handshakes?: () => Promise<Handshakes>;
}

interface Cost {
  readonly cpu: number;
  readonly perSecond: number;
  readonly p99Ms: number;
  /** The resumed share of the handshakes. NaN if they were not counted. */
  readonly resumed: number;
}

/**
 * Loads the contenders alternately with wrk, over CONNECTIONS connections. Returns each one's
 * medians over the rounds.
 */
export async function inTurns(
  contenders: readonly Ends[],
  { rounds, seconds }: Pace,
  headers: readonly string[],
): Promise<Cost[]> {
  const found = contenders.map((): Cost[] => []);
  for (let round = -1; round < rounds; round++) {
    for (const [i, contender] of contenders.entries()) {
      const cost = await oneTurn(contender, seconds, headers);
      if (round >= 0) found[i]?.push(cost);
    }
  }
  return found.map((one) => ({
    cpu: median(one.map(({ cpu }) => cpu)),
    perSecond: median(one.map(({ perSecond }) => perSecond)),
    p99Ms: median(one.map(({ p99Ms }) => p99Ms)),
    resumed: median(one.map(({ resumed }) => resumed)),
  }));
}

async function oneTurn(
  { name, address, port, pids, handshakes, host = "a" }: Ends,
  seconds: number,
  headers: readonly string[],
): Promise<Cost> {
  const [counted, before] = [await handshakes?.(), cpuMicros(pids)];
  const url = `http://${address}:${port}${PATH}`;
  const load = wrk(host, CLIENT_UID, url, { connections: CONNECTIONS, seconds, headers });
  if (load.errors !== undefined) throw new Error(`${name}: ${load.errors}`);
  const cpu = (cpuMicros(pids) - before) / load.requests;
  const { perSecond, p99Ms } = load;
  const after = await handshakes?.();
  if (counted === undefined || after === undefined)
    return { cpu, perSecond, p99Ms, resumed: Number.NaN };
  const all = after.all - counted.all;
  if (all < load.requests)
    throw new Error(`${name}: ${all} connections for ${load.requests} requests`);
  return { cpu, perSecond, p99Ms, resumed: (after.resumed - counted.resumed) / all };
}
