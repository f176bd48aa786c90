// Fetches hosts' call records from their agents, also through other config servers. Hosts are not
// trusted, so each record is validated, and then reduced to the attributes that the operator may see.

import * as z from "zod";
import { type CallGroup, parseCallRecord } from "#agent/api/messages/call-record.ts";
import { mayTap, type Role } from "#agent/api/operator/roles.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import { fitting, type OtherServers } from "#registry/peers/other-servers.ts";

/** Their names fit into one query to another server. */
export const HOSTS_PER_BATCH = 24;
/** Longer than the other server waits for its agents. */
const PEER_DEADLINE_MS = 4_000;

export interface RecordSources {
  readonly hub: { sessionOf(host: string): { callRecord(): Promise<unknown> } | undefined };
  readonly others: Pick<OtherServers, "query">;
}

export const callsQuery = z.strictObject({
  hosts: z.array(z.string().max(128)).max(HOSTS_PER_BATCH),
});
const callsShare = z
  .array(z.strictObject({ host: z.string(), record: z.unknown().optional() }))
  .max(HOSTS_PER_BATCH);

const ownRecords = (hub: RecordSources["hub"], hosts: readonly string[]) =>
  Promise.all(
    hosts.flatMap(
      (host) =>
        hub
          .sessionOf(host)
          ?.callRecord()
          .then((record) => ({ host, record })) ?? [],
    ),
  );

/**
 * The records of those hosts that are connected here, as far as they fit into one response. An invalid
 * record could grow beyond a response when it is serialized, and displace all later ones.
 */
export const callsShareOf = async (hub: RecordSources["hub"], hosts: readonly string[]) =>
  fitting(
    (await ownRecords(hub, hosts)).map(({ host, record }) => ({
      host,
      record: parseCallRecord(record),
    })),
  );

/** Returns the unvalidated records of at most HOSTS_PER_BATCH hosts, by host. */
export async function fetchRecords(
  { hub, others }: RecordSources,
  hosts: readonly string[],
): Promise<Map<string, unknown>> {
  const own = ownRecords(hub, hosts);
  const found = new Map<string, unknown>();
  let left = hosts.filter((host) => hub.sessionOf(host) === undefined);
  let servers: string[] | undefined;
  while (left.length > 0 && servers?.length !== 0) {
    const query = { topic: "calls", body: { hosts: left }, schema: callsShare };
    const { shares } = await others.query(
      { ...query, deadlineMs: PEER_DEADLINE_MS, freshMs: 0 },
      servers,
    );
    const useful = shares.filter(({ share }) => share.some(({ host }) => left.includes(host)));
    for (const one of useful.flatMap(({ share }) => share)) found.set(one.host, one.record);
    servers = useful.map(({ url }) => url);
    left = left.filter((host) => !found.has(host));
  }
  for (const one of await own) found.set(one.host, one.record);
  return found;
}

export const mayTapGroup = (roles: readonly Role[], { connection }: CallGroup): boolean =>
  mayTap(roles, connection.workload.split("/")[0] || SYSTEM_NAMESPACE);

/**
 * Removes paths, hosts and addresses, for an operator without the tap role. That happens before the
 * replay, because the effect of a crafted policy would otherwise reveal them.
 */
export const withoutTapData = ({ connection, calls }: CallGroup): CallGroup => ({
  connection: {
    ...connection,
    source: undefined,
    destination: undefined,
    serverName: connection.isTls ? undefined : "",
  },
  calls: calls.map(({ request, ...counts }) => ({
    ...counts,
    request: request && {
      ...request,
      path: request.path === "*" ? "*" : undefined,
      authority: undefined,
    },
  })),
});
