// Measures bulk joins: as many hosts as the mesh already has join at 100 a second. Each becomes an
// endpoint, while the server serves its agents.
import { TRUST_DOMAIN_DEFAULT } from "#agent/api/options/server-options.ts";
import { joinInBulk, joinRequests } from "#test/bench/bulk-joins.ts";
import { TEAMS, teamOf } from "./documents.ts";
import type { Figure } from "./figures.ts";
import { type Contender, Fleet } from "./fleet.ts";
import { addressOfHost } from "./network.ts";
import type { PreparedMesh } from "./prepared-mesh.ts";
import { usedSince } from "./server.ts";

const JOINS_PER_SECOND = 100;
/** The longest allowed delay between the last join's due time and its response. */
const LAG_MAX_MS = 1_000;

export async function bulkJoins(contender: Contender, mesh: PreparedMesh): Promise<Figure[]> {
  const fleet = await Fleet.start(contender, mesh);
  const { server } = fleet;
  const count = mesh.sizes.agents;
  const tokens: string[] = [];
  for (let i = 0; i < TEAMS; i++) {
    const team = teamOf(i);
    const { token } = await server.operate<{ token: string }>("POST", "/v1/tokens", {
      host: "host-*",
      serviceAccounts: [`${team}/app`],
      labels: { team },
      group: { name: `bulk-${team}`, hostsMax: count },
    });
    tokens.push(token);
  }
  const requests = await joinRequests(tokens, count, TRUST_DOMAIN_DEFAULT);
  const before = server.usage;
  const { joined, refusals, tookMs, p99Ms } = await joinInBulk({
    servers: [server],
    requests,
    perSecond: JOINS_PER_SECOND,
    localAddressOf: (i) => addressOfHost(count + i),
  });
  const { cpuMs } = usedSince(before, await fleet.settle());
  await fleet.stop();
  if (joined.size < count) console.error(refusals);
  const name = `${count} joins, ${JOINS_PER_SECOND} a second`;
  const must = (1_000 * count) / JOINS_PER_SECOND + LAG_MAX_MS;
  return [
    { name, measure: "failed joins", now: count - joined.size, must: 0 },
    { name, measure: "last answer, ms", now: tookMs, must },
    { name, measure: "wait for an answer, p99, ms", now: p99Ms },
    { name, measure: "server CPU ms a join", now: cpuMs / count },
  ];
}
