// Redis and PostgreSQL through an mTLS pair, with their own load generators: the CPU of a request,
// and the tail latency beside a bulk transfer and with packet loss.
import { once } from "node:events";
import { setTimeout } from "node:timers/promises";
import type { Contender, Pace } from "#test/bench/cases/load-cases.ts";
import { impair, LOAD_CORE, runToEnd, start } from "#test/bench/hosts.ts";
import type { Lab } from "#test/bench/lab.ts";
import { CLIENT_UID } from "#test/bench/mesh.ts";
import { OPAQUE_PORT } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import { contendersOf, POSTGRES, REDIS, runClient, unpacked } from "./apps.ts";
import { alternate, compare, counted, type Figures, withCpu } from "./turns.ts";

const CPU = "CPU us/request";
const P99 = "p99 ms";
const RATE = "per second";

interface Load {
  readonly connections: number;
  /** Opens a new connection for each request. */
  readonly isReconnecting?: boolean;
}

const nameOf = ({ connections, isReconnecting }: Load): string =>
  isReconnecting === true
    ? "a new connection for each request"
    : `${connections} connection${connections === 1 ? "" : "s"}`;

const endpoint = ({ address, port }: Contender): string[] => ["-h", address, "-p", `${port}`];

/** The fewest requests of each client in a turn. */
const leastOf = ({ isReconnecting }: Load): number => (isReconnecting === true ? 10 : 120);

/**
 * Runs `each` requests on every client, and returns the result and the CPU microseconds of one request.
 * Opening persistent connections is measured separately and subtracted, because 50 TLS handshakes
 * would be a seventh of a short turn.
 */
function costOf<T>(
  who: Contender,
  load: Load,
  each: number,
  run: (each: number) => T,
): [T, number] {
  const [result, micros] = withCpu(who, () => run(each));
  if (load.isReconnecting === true) return [result, micros / each / load.connections];
  const [, opening] = withCpu(who, () => run(1));
  return [result, (micros - opening) / (each - 1) / load.connections];
}

/** Omits the rate of persistent connections, which includes the time to open them. */
const figuresOf = (load: Load, micros: number, perSecond: number): Figures =>
  load.isReconnecting === true ? { [CPU]: micros, [RATE]: perSecond } : { [CPU]: micros };

/** redis-benchmark exits with an error if a connection or a command fails. */
function redisGets(env: readonly string[], who: Contender, load: Load, count: number) {
  const shape = ["-c", `${load.connections}`, "-k", load.isReconnecting === true ? "0" : "1"];
  const options = [...endpoint(who), ...shape, "-n", `${count}`, "-t", "get", "--csv"];
  const output = runClient(who, [...env, "redis-benchmark", ...options]);
  // The columns are: test, rps, avg, min, p50, p95, p99, max.
  const cells = /^"GET".*/m.exec(output)?.[0].replaceAll('"', "").split(",");
  if (cells === undefined) throw new Error(`redis-benchmark printed no result: ${output}`);
  return { [P99]: Number(cells[6]), "mean ms": Number(cells[2]), [RATE]: Number(cells[1]) };
}

export async function redisCase(
  lab: Lab,
  pace: Pace,
  load: Load,
  target: Pick<Row, "must" | "goal">,
): Promise<Row[]> {
  const contenders = await contendersOf(lab, REDIS, pace);
  const env = await unpacked(lab, "redis");
  // redis-benchmark requires this with `-k 0`, because the client would run out of ports.
  for (const { host = "a" } of contenders)
    runToEnd(host, ["sysctl", "-w", "net.ipv4.tcp_tw_reuse=1"], { core: LOAD_CORE });
  const turn = counted(leastOf(load), (who, each) => {
    const [figures, micros] = costOf(who, load, each, (n) =>
      redisGets(env, who, load, n * load.connections),
    );
    return figuresOf(load, micros, figures[RATE]);
  });
  const series = await alternate(contenders, pace, turn);
  return compare(`Redis, ${nameOf(load)}`, series, { measure: CPU, ...target });
}

/**
 * One client opens a connection for each request, so no two connect checks are shared. The time
 * includes connect(), which redis-benchmark's own latencies omit.
 */
export async function connectCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const contenders = await contendersOf(lab, REDIS, { ...pace, isBrief: true });
  const env = await unpacked(lab, "redis");
  for (const { host = "a" } of contenders)
    runToEnd(host, ["sysctl", "-w", "net.ipv4.tcp_tw_reuse=1"], { core: LOAD_CORE });
  const load = { connections: 1, isReconnecting: true };
  const turn = counted(200, (who, count) => {
    const [figures, micros] = costOf(who, load, count, (n) => redisGets(env, who, load, n));
    return { [CPU]: micros, "mean ms": 1_000 / figures[RATE] };
  });
  return compare("Redis, one connection after the other", await alternate(contenders, pace, turn));
}

/** Runs pgbench's select-only script. */
export async function postgresCase(lab: Lab, pace: Pace, load: Load): Promise<Row[]> {
  const contenders = await contendersOf(lab, POSTGRES, pace);
  const env = [
    ...(await unpacked(lab, "postgresql")),
    "PGUSER=postgres",
    "PGSSLMODE=disable",
    "PGGSSENCMODE=disable",
  ];
  const pgbench = (who: Contender, ...options: readonly string[]): string =>
    runClient(who, [...env, "pgbench", ...endpoint(who), ...options]);
  for (const who of contenders) pgbench(who, "-i", "-q");
  const shape = ["-n", "-S", "-c", `${load.connections}`, ...(load.isReconnecting ? ["-C"] : [])];
  const turn = counted(leastOf(load), (who, each) => {
    const [output, micros] = costOf(who, load, each, (n) => pgbench(who, ...shape, "-t", `${n}`));
    const perSecond = Number(/^tps = ([\d.]+)/m.exec(output)?.[1]);
    return figuresOf(load, micros, perSecond);
  });
  const series = await alternate(contenders, pace, turn);
  return compare(`PostgreSQL, ${nameOf(load)}`, series);
}

/** The time in which a bulk transfer reaches its full speed. */
const RAMP_UP_MS = 150;
const LARGE_VALUE_BYTES = 1_000_000;

interface BulkTransfer {
  readonly isSamePort: boolean;
  /** Limits the link from the server. */
  readonly linkMegabits?: number;
}

/**
 * Measures small calls while the same client downloads at full speed: large values from the same
 * Redis, or files from another TCP port. The transfer's speed is reported too, because a starved
 * transfer would improve the latency.
 */
export async function besideBulkCase(
  lab: Lab,
  pace: Pace,
  { isSamePort, linkMegabits }: BulkTransfer,
): Promise<Row[]> {
  const contenders = await contendersOf(lab, REDIS, { ...pace, isBrief: true });
  const env = await unpacked(lab, "redis");
  const fill = ["setrange", "large", `${LARGE_VALUE_BYTES - 1}`, "x"];
  for (const who of contenders) runClient(who, [...env, "redis-cli", ...endpoint(who), ...fill]);
  if (linkMegabits !== undefined) {
    const limit = `tc qdisc replace dev eth0 root tbf rate ${linkMegabits}mbit burst 32k latency 10ms`;
    for (const { site } of await lab.meshes())
      runToEnd(site.b, limit.split(" "), { core: LOAD_CORE });
  }
  const small = counted(500, (who, count) => redisGets(env, who, { connections: 4 }, count));
  const series = await alternate(contenders, pace, async (who, seconds) => {
    const command = isSamePort
      ? [...env, "redis-benchmark", ...endpoint(who), "-c", "1", "-l", "-q", "get", "large"]
      : ["wrk", "-t1", "-c1", "-d1h", `http://${who.address}:${OPAQUE_PORT}/50m`];
    const bulk = start(who.host ?? "a", command, { core: LOAD_CORE, uid: CLIENT_UID });
    const ended = once(bulk, "exit");
    await setTimeout(RAMP_UP_MS);
    const [before, startedMs] = [receivedBytes(who), performance.now()];
    const figures = await small(who, seconds);
    const megabits = (receivedBytes(who) - before) / 125 / (performance.now() - startedMs);
    bulk.kill("SIGKILL");
    const [, signal] = await ended;
    if (signal !== "SIGKILL") throw new Error(`the bulk transfer through ${who.name} failed`);
    return { ...figures, "bulk Mbit/s": megabits };
  });
  const name = `Redis beside a bulk transfer on ${isSamePort ? "the same" : "another"} port`;
  const link = linkMegabits === undefined ? "" : `, ${linkMegabits} Mbit/s`;
  return compare(name + link, series, { measure: P99, must: 1.2, goal: 1 });
}

const receivedBytes = (who: Contender): number =>
  Number(runClient(who, ["cat", "/sys/class/net/eth0/statistics/rx_bytes"]));

/** The mean is reported too, because stalled clients send fewer calls, which p99 does not show. */
export async function lossCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const contenders = await contendersOf(lab, REDIS, { ...pace, isBrief: true });
  const env = await unpacked(lab, "redis");
  for (const { site } of await lab.meshes())
    await lab.once(`loss ${site.a}`, () => impair(site, { roundTripMs: 1, lossPercent: 1 }));
  const turn = counted(5_000, (who, count) => redisGets(env, who, { connections: 50 }, count));
  const series = await alternate(contenders, pace, turn);
  return compare("Redis with 1 % packet loss", series, { measure: P99, must: 2, goal: 1 });
}
