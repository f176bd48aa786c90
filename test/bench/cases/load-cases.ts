// Bare requests at full load, against HAProxy.
import { agentsOf, type Lab } from "#test/bench/lab.ts";
import { http1Requests, type LoadResult, wrk } from "#test/bench/measure.ts";
import { CLIENT_UID } from "#test/bench/mesh.ts";
import { OPAQUE_PORT, startHaproxyHop, startHaproxyPair } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import {
  alternate,
  type Contender,
  CPU,
  clientHost,
  compare,
  counted,
  type Figures,
  P99,
  type Pace,
  RATE,
  RSS,
  rssOf,
  withCpu,
} from "#test/bench/turns.ts";

/** Runs `load` with the contender's client host and origin. Throws if a request failed. */
export function measureLoad(
  who: Contender,
  load: (host: string, origin: string) => LoadResult,
): Figures {
  const [result, micros] = withCpu(who, () =>
    load(clientHost(who), `http://${who.address}:${who.port}`),
  );
  if (result.errors !== undefined) throw new Error(`${who.name}: ${result.errors}`);
  return { [CPU]: micros / result.requests, [RATE]: result.perSecond, [P99]: result.p99Ms };
}

/** Uses a count. wrk would abort its last requests, and each would cost HAProxy a TLS handshake. */
export async function httpCase(lab: Lab, pace: Pace, connections: number): Promise<Row[]> {
  const contenders = [...lab.meshes.map(agentsOf), await startHaproxyPair("http")];
  const turn = counted(20 * connections, (who, count) => ({
    ...measureLoad(who, (host, origin) =>
      http1Requests(host, CLIENT_UID, `${origin}/1k`, connections, count),
    ),
    [RSS]: rssOf(who),
  }));
  return compare(`HTTP, ${connections} connections`, await alternate(contenders, pace, turn));
}

/** One proxy relays short TCP connections to a service that has no agent. */
export async function plaintextCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const agents = lab.meshes.map((mesh) => ({
    ...agentsOf(mesh),
    address: mesh.plain,
    port: OPAQUE_PORT,
    pids: [mesh.agents.a],
  }));
  const load = { connections: 64, headers: ["connection: close"] };
  const series = await alternate([...agents, await startHaproxyHop()], pace, (who, seconds) =>
    measureLoad(who, (host, origin) =>
      wrk(host, CLIENT_UID, `${origin}/100`, { ...load, seconds }),
    ),
  );
  return compare("New plaintext connections, one proxy", series);
}
