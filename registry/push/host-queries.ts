// Queries agents at any config server (docs/design/config-server.md). For hosts that are not
// connected here, it first locates their servers, and then sends each query to one URL. An order
// therefore runs at most once. The caller checks the operator's roles and writes the audit record,
// before it queries.

import * as z from "zod";
import {
  QUERY_NAMES,
  type QueryBodies,
  type QueryName,
  type QueryResult,
  specOf,
} from "#agent/api/messages/queries.ts";
import { wallTime } from "#agent/api/messages/session-status.ts";
import { err, type Result } from "#agent/base/result.ts";
import {
  BULK_BYTES_MAX,
  type OtherServers,
  SHARE_DEADLINE_MS,
  type Shares,
} from "#registry/peers/other-servers.ts";
import type { Position } from "#registry/store/store.ts";
import { type Hub, SESSIONS_MAX } from "./hub.ts";

/** A hung server delays a query by this much. */
const LOCATE_DEADLINE_MS = 2_000;
/** Stands for this server among the URLs of the others. */
const THIS_SERVER = "";

export interface HostQueryDeps {
  readonly hub: Pick<Hub, "sessionOf" | "currentNumberOf">;
  /** Absent: only this server's agents are queried. */
  readonly others?: OtherServers;
}

/** `current`: see Hub.currentNumberOf(). */
type HostReply<Name extends QueryName> = QueryResult<Name> & {
  readonly current?: Position | undefined;
};

export interface HostReplies<Name extends QueryName> {
  /** By host. A host without an entry has no session with a server that responded. */
  readonly replies: ReadonlyMap<string, HostReply<Name>>;
  /** A sentence for each server that did not respond. */
  readonly missing: readonly string[];
}

type Requests<Body = unknown> = readonly { readonly host: string; readonly body?: Body }[];

const hostName = z.string().max(253);
const perHost = <Item extends z.ZodType>(item: Item) => z.array(item).max(SESSIONS_MAX);
export const locateQuery = z.strictObject({ hosts: z.array(hostName) });
const locations = perHost(z.object({ host: hostName, sinceMs: wallTime }));
export const forwardedQuery = z.strictObject({
  name: z.enum(QUERY_NAMES),
  requests: perHost(z.strictObject({ host: hostName, body: z.unknown().optional() })),
});

function forwardedReplies(name: QueryName) {
  const current = z.object({ epoch: z.int(), version: z.int() }).optional();
  const reply = z.discriminatedUnion("ok", [
    z.object({ ok: z.literal(true), value: specOf(name).result, current }),
    z.object({ ok: z.literal(false), error: z.string().max(2 * specOf(name).errorCharsMax) }),
  ]);
  return perHost(z.tuple([hostName, reply]));
}

/** Of a host's sessions, this server's own wins unless it is silent, or else the newest. Never rejects. */
export async function queryHosts<Name extends QueryName>(
  { hub, others }: HostQueryDeps,
  name: Name,
  requests: Requests<QueryBodies[Name]>,
): Promise<HostReplies<Name>> {
  const { local = [], remote = [] } = Object.groupBy(requests, ({ host }) => {
    const session = hub.sessionOf(host);
    const mayBeRemote = session === undefined || session.isSilent;
    return mayBeRemote && others !== undefined && !others.isAlone ? "remote" : "local";
  });
  const own = queryHere(hub, name, local);
  const { shares, missing } =
    others === undefined || remote.length === 0
      ? { shares: [], missing: [] }
      : await others.withinQuota(() => forward({ hub, others }, name, remote));
  const replies = new Map<string, unknown>([
    ...shares.flatMap(({ share }) => share),
    ...(await own),
  ]);
  return { replies, missing } as HostReplies<Name>;
}

async function forward(
  { hub, others }: Required<HostQueryDeps>,
  name: QueryName,
  requests: Requests,
) {
  const hosts = requests.map(({ host }) => host);
  const located = await others.query({
    topic: "locate",
    body: { hosts },
    schema: locations,
    deadlineMs: LOCATE_DEADLINE_MS,
    freshMs: 0,
  });
  const sessions = [{ url: THIS_SERVER, share: locateHere(hub, hosts) }, ...located.shares]
    .flatMap(({ url, share }) => share.map((session) => ({ ...session, url })))
    .sort((a, b) => a.sinceMs - b.sinceMs);
  const urls = new Map(sessions.map(({ host, url }) => [host, url]));
  const query = {
    topic: "agents",
    schema: forwardedReplies(name),
    deadlineMs: specOf(name).timeoutMs + SHARE_DEADLINE_MS,
    bytesMax: BULK_BYTES_MAX,
  };
  const queryAt = async (
    url: string,
    some: Requests,
  ): Promise<Shares<readonly (readonly [string, unknown])[]>> =>
    url === THIS_SERVER
      ? { shares: [{ url, share: await queryHere(hub, name, some) }], missing: [] }
      : await others.queryAt(url, { ...query, body: { name, requests: some } });
  const responses = await Promise.all(
    [...Map.groupBy(requests, ({ host }) => urls.get(host))].flatMap(([url, some]) =>
      url === undefined ? [] : queryAt(url, some),
    ),
  );
  const missing = [located, ...responses].flatMap((response) => response.missing);
  return { shares: responses.flatMap(({ shares }) => shares), missing };
}

function queryHere(hub: HostQueryDeps["hub"], name: QueryName, requests: Requests) {
  const pending = requests.flatMap(({ host, body }) => {
    const reply = hub.sessionOf(host)?.query(name, body as never);
    const withPosition = (result: Result<unknown, string>) =>
      [host, { ...result, current: hub.currentNumberOf(host) }] as const;
    return reply?.then(withPosition) ?? [];
  });
  return Promise.all(pending);
}

/** This server's response to `locate`. */
export const locateHere = (hub: HostQueryDeps["hub"], hosts: readonly string[]) =>
  hosts.flatMap((host) => {
    const session = hub.sessionOf(host);
    return session === undefined ? [] : { host, sinceMs: session.sinceMs };
  });

/**
 * This server's response to `agents`. It forwards nothing, so queries cannot loop. At the size limit
 * the largest replies fail, so that hostile hosts cannot displace the others.
 */
export async function serveForwarded(
  hub: HostQueryDeps["hub"],
  { name, requests }: z.infer<typeof forwardedQuery>,
) {
  const { beforeForward = (result) => result } = specOf(name);
  const replies = (await queryHere(hub, name, requests)).map(([host, own]) => {
    const value = own.ok && beforeForward(own.value);
    const reply = value === undefined ? err("its agent's reply is malformed") : { ...own, value };
    return { host, reply, bytes: Buffer.byteLength(JSON.stringify(reply)) };
  });
  // The rest is for the names and errors of SESSIONS_MAX hosts.
  let bytesLeft = BULK_BYTES_MAX * 0.875;
  return replies
    .sort((a, b) => a.bytes - b.bytes)
    .map(({ host, reply, bytes }) => {
      bytesLeft -= bytes;
      return [host, bytesLeft < 0 ? err("its agent sent too much") : reply] as const;
    });
}
