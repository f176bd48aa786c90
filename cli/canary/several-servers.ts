// Lets a canary upgrade treat several config servers of one mesh as one. Each server reaches only
// its own agents, and has only their traffic.

import type { HostUpgrade } from "#agent/api/messages/upgrade-report.ts";
import type { ServersResponse } from "#agent/api/operator/servers.ts";
import {
  type HostTraffic,
  NOT_CONNECTED,
  type UpgradesRequest,
} from "#agent/api/session/upgrades.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { Refusal } from "#cli/client/server-client.ts";
import type { CanaryDeps } from "./canary-wave.ts";

type Client = CanaryDeps["client"];
type Orders = UpgradesRequest["orders"];
interface Located {
  readonly result: HostUpgrade;
  readonly server: Client;
}

type Server = Client & { servers(): Promise<ServersResponse> };

/**
 * Returns a client for all servers that `first` lists. Throws a CommandFailure if one of them does
 * not respond, because its hosts would be skipped and its traffic would not count.
 */
export async function allServers(
  first: Server,
  clientAt: (url: string) => Server,
): Promise<Client> {
  const { servers } = await first.servers();
  if (servers.length === 1) return first;
  const byId = new Map(await Promise.all(servers.map(({ urls }) => connect(urls, clientAt))));
  return severalServers([...byId.values()]);
}

/** Returns the server's id, and a client for the first of its URLs that responds. */
async function connect(urls: readonly string[], clientAt: (url: string) => Server) {
  try {
    return await Promise.any(
      urls.map(clientAt).map(async (one) => [(await one.servers()).server, one] as const),
    );
  } catch (cause) {
    const [reason]: unknown[] = (cause as AggregateError).errors;
    if (!(reason instanceof CommandFailure)) throw cause;
    throw new CommandFailure(
      `the config server ${urls[0]} does not respond: ${reason.message}`,
      "nothing was upgraded. Run the command on a machine that reaches every config server. A server that has crashed is listed for up to 30 s",
    );
  }
}

/**
 * If a server fails, its hosts count as silent and every traffic request fails. A wave then rolls back
 * rather than passing unobserved.
 */
export const severalServers = (servers: readonly Client[]): Client => ({
  async upgrades() {
    const lists = await Promise.all(servers.map(async (one) => (await one.upgrades()).hosts));
    return { hosts: locate(servers, lists).map(({ result }) => result) };
  },
  orderUpgrades: async ({ orders }) => ({ hosts: await relay(servers, orders) }),
  hostTraffic: async (request) =>
    sumOf(await Promise.all(servers.map((one) => one.hostTraffic(request))), request.windowSeconds),
});

/**
 * Locates each host before every order, because an upgraded agent may connect to another server.
 */
async function relay(servers: readonly Client[], orders: Orders): Promise<HostUpgrade[]> {
  const reports: Orders = orders.map(({ host }) => ({ host, order: { action: "report" } }));
  const located = locate(servers, await Promise.all(servers.map((one) => send(one, reports))));
  const serverOf = new Map(located.map(({ result, server }) => [result.host, server]));
  const changes = orders.filter(({ order }) => order.action !== "report");
  const refusals: Refusal[] = [];
  const done = await Promise.all(
    [...Map.groupBy(changes, ({ host }) => serverOf.get(host))].map(([server, some]) =>
      server === undefined ? [] : send(server, some, refusals),
    ),
  );
  // If all servers reject the start, nothing has changed and the wave needs no roll back.
  if (changes[0]?.order.action === "try" && refusals.length === done.length) throw refusals[0];
  const results = [...located.map(({ result }) => result), ...done.flat()];
  return [...new Map(results.map((one) => [one.host, one])).values()];
}

/** Appends the server's rejection, if any, to `refusals`. */
async function send(
  server: Client,
  orders: Orders,
  refusals: Refusal[] = [],
): Promise<readonly HostUpgrade[]> {
  try {
    return (await server.orderUpgrades({ orders })).hosts;
  } catch (cause) {
    if (!(cause instanceof CommandFailure)) throw cause;
    if (cause instanceof Refusal) refusals.push(cause);
    return orders.map(({ host }) => ({ host, services: [], error: cause.message }));
  }
}

/**
 * Returns the most informative result for each host. `lists` holds each server's results, in the
 * order of `servers`.
 */
function locate(servers: readonly Client[], lists: readonly (readonly HostUpgrade[])[]): Located[] {
  const rank = ({ report, error }: HostUpgrade): number =>
    report !== undefined ? 2 : Number(error !== NOT_CONNECTED);
  const best = new Map<string, Located>();
  for (const [i, server] of servers.entries())
    for (const result of lists[i] ?? []) {
      const known = best.get(result.host);
      if (known === undefined || rank(result) > rank(known.result))
        best.set(result.host, { result, server });
    }
  return [...best.values()];
}

function sumOf(parts: readonly HostTraffic[], windowSeconds: number): HostTraffic {
  const alike = Map.groupBy(
    parts.flatMap(({ rows }) => rows),
    ({ host, reporter, service }) => JSON.stringify([host, reporter, service]),
  );
  const rows = [...alike.values()].map((some) =>
    some.reduce((a, b) => ({ ...a, calls: a.calls + b.calls, errors: a.errors + b.errors })),
  );
  return { windowSeconds, rows };
}
