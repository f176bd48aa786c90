// Redis and PostgreSQL through an mTLS pair, with their own load generators.

import { contendersOf, POSTGRES, REDIS, runClient, unpacked } from "#test/bench/apps.ts";
import { LOAD_CORE, runToEnd } from "#test/bench/hosts.ts";
import type { Lab } from "#test/bench/lab.ts";
import type { Row } from "#test/bench/table.ts";
import {
  alternate,
  type Contender,
  CPU,
  clientHost,
  compare,
  counted,
  type Figures,
  type Pace,
  RATE,
  withCpu,
} from "#test/bench/turns.ts";

interface Load {
  readonly connections: number;
  /** Opens a new connection for each request. */
  readonly isReconnecting?: boolean;
}

const nameOf = ({ connections, isReconnecting }: Load): string =>
  isReconnecting === true
    ? "a connection per request"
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

/** Returns requests/s. redis-benchmark exits with an error if a connection or a command fails. */
export function redisGets(env: readonly string[], who: Contender, load: Load, count: number) {
  const shape = ["-c", `${load.connections}`, "-k", load.isReconnecting === true ? "0" : "1"];
  const options = [...endpoint(who), ...shape, "-n", `${count}`, "-t", "get", "--csv"];
  const output = runClient(who, [...env, "redis-benchmark", ...options]);
  // The columns are: test, rps, avg, min, p50, p95, p99, max.
  const cells = /^"GET".*/m.exec(output)?.[0].replaceAll('"', "").split(",");
  if (cells === undefined) throw new Error(`redis-benchmark printed no result: ${output}`);
  return Number(cells[1]);
}

export async function redisCase(lab: Lab, pace: Pace, load: Load): Promise<Row[]> {
  const contenders = await contendersOf(lab, REDIS);
  const env = await unpacked(lab, "redis");
  // redis-benchmark requires this with `-k 0`, because the client would run out of ports.
  for (const who of contenders)
    runToEnd(clientHost(who), ["sysctl", "-w", "net.ipv4.tcp_tw_reuse=1"], { core: LOAD_CORE });
  const turn = counted(leastOf(load), (who, each) => {
    const [perSecond, micros] = costOf(who, load, each, (n) =>
      redisGets(env, who, load, n * load.connections),
    );
    return figuresOf(load, micros, perSecond);
  });
  const series = await alternate(contenders, pace, turn);
  return compare(`Redis, ${nameOf(load)}`, series);
}

/** Runs pgbench's select-only script. */
export async function postgresCase(
  lab: Lab,
  pace: Pace,
  load: Pick<Load, "connections">,
): Promise<Row[]> {
  const contenders = await contendersOf(lab, POSTGRES);
  const env = [
    ...(await unpacked(lab, "postgresql")),
    "PGUSER=postgres",
    "PGSSLMODE=disable",
    "PGGSSENCMODE=disable",
  ];
  const pgbench = (who: Contender, ...options: readonly string[]): string =>
    runClient(who, [...env, "pgbench", ...endpoint(who), ...options]);
  for (const who of contenders) pgbench(who, "-i", "-q");
  const shape = ["-n", "-S", "-c", `${load.connections}`];
  const turn = counted(leastOf(load), (who, each) => {
    const [, micros] = costOf(who, load, each, (n) => pgbench(who, ...shape, "-t", `${n}`));
    return { [CPU]: micros };
  });
  const series = await alternate(contenders, pace, turn);
  return compare(`PostgreSQL, ${nameOf(load)}`, series);
}
