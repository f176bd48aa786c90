// Gives one view of the agents' sessions at all config servers (docs/design/config-server.md). The
// rule: a statement about "all connected agents" covers every server, or names the servers that it
// lacks.

import * as z from "zod";
import { CAPABILITIES_MAX } from "#agent/api/messages/agent-messages.ts";
import { serverStatus } from "#agent/api/messages/server-status.ts";
import { wallTime } from "#agent/api/messages/session-status.ts";
import type { HostStatus } from "#agent/api/operator/operator-api.ts";
import { ADDRESSES_MAX } from "#agent/api/session/session.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { compareReleases, VERSION } from "#agent/base/release.ts";
import { HostCapabilities } from "#registry/model/host-capabilities.ts";
import {
  fitting,
  missingDataMessage,
  type OtherServers,
  SHARE_DEADLINE_MS,
  type Shares,
} from "#registry/peers/other-servers.ts";
import type { MeshState } from "#registry/store/store.ts";
import { SILENCE_WHEN_LOST_MAX_MS } from "./clone-detector.ts";
import { type HostRefusal, hostRefusal, REFUSALS_MAX } from "./host-refusals.ts";
import {
  connectedHost,
  connectedHosts,
  type HostStatusDeps,
  hostStatuses,
  isOriginalAt,
  withSession,
} from "./host-statuses.ts";
import { type Hub, SESSIONS_MAX } from "./hub.ts";

/** `apply --wait` polls the statuses, so this is the delay that other servers add to it. */
export const SESSIONS_FRESH_MS = 250;
/** Limit on the distinct agent builds in one response, because hosts can invent capabilities. */
const BUILDS_MAX = 32;
const HOSTS_LISTED_MAX = 10;

const hostName = z.string().min(1).max(253);
export const statusesQuery = z.strictObject({ epoch: z.int().nonnegative() });
const statusesShare = z.object({
  hosts: z.array(connectedHost).max(SESSIONS_MAX),
  refusals: z.array(hostRefusal).max(REFUSALS_MAX),
  isCut: z.boolean(),
});
const capabilitiesShare = z.object({
  builds: z
    .array(
      z.object({
        announced: z.array(z.string().max(128)).max(CAPABILITIES_MAX),
        hosts: z.array(hostName).max(SESSIONS_MAX),
      }),
    )
    .max(BUILDS_MAX),
  isCut: z.boolean(),
});

export const liveQuery = z.strictObject({ host: hostName });
const address = z.string().max(64);
const liveSession = z.object({
  /** Absent: loopback. */
  remoteAddress: address.optional(),
  ownAddresses: z.array(address).max(ADDRESSES_MAX).readonly(),
  sinceMs: wallTime,
});
/** A session that has just responded to a ping. */
export type LiveSession = z.infer<typeof liveSession>;

export interface MeshSessionsDeps extends HostStatusDeps {
  readonly others: OtherServers;
  /** The hosts that other servers list in the store, a few seconds stale. It may reject. */
  seenByOthers(): Promise<ReadonlySet<string>>;
}

interface OlderServer {
  readonly url: string;
  readonly release: string;
}

export interface RemoteCapabilities {
  readonly olderServers: readonly OlderServer[];
  /** The capabilities of the agents that are connected to other servers. */
  readonly capabilities: HostCapabilities;
  /** A sentence for each server whose agents are not included. */
  readonly missing: readonly string[];
}

export class MeshSessions {
  readonly #deps: MeshSessionsDeps;

  constructor(deps: MeshSessionsDeps) {
    this.#deps = deps;
  }

  /**
   * The status of each host. If `missing` has a sentence, a host that appears disconnected may be
   * connected. Of two sessions the original's wins, because a clone is rejected only after some
   * seconds. Otherwise this server's own wins unless it is silent, or else the newest.
   */
  async statuses(state: Pick<MeshState, "epoch" | "hosts">): Promise<{
    readonly hosts: readonly HostStatus[];
    readonly missing: readonly string[];
    /** Of all servers, so a host may appear several times. */
    readonly refusals: readonly HostRefusal[];
  }> {
    const response = await this.#deps.others.query({
      topic: "statuses",
      body: { epoch: state.epoch },
      schema: statusesShare,
      freshMs: SESSIONS_FRESH_MS,
    });
    const remote = new Map(
      response.shares
        .flatMap(({ share }) => share.hosts)
        .filter(({ name, sinceMs, isOriginal }) => {
          if (isOriginal) return !isOriginalAt(this.#deps.hub, name);
          const own = this.#deps.hub.sessionOf(name);
          return own === undefined || (own.isSilent && own.sinceMs <= sinceMs);
        })
        .sort((a, b) => Number(a.isOriginal) - Number(b.isOriginal) || a.sinceMs - b.sinceMs)
        .map(({ name, status }) => [name, status]),
    );
    const hosts = hostStatuses(state, this.#deps).map((own) =>
      withSession(own, remote.get(own.name)),
    );
    const missing = missingIn(response);
    const refusals = response.shares
      .flatMap(({ share }) => share.refusals)
      .concat(this.#deps.hub.refusals.recent);
    return {
      hosts,
      refusals,
      missing: missing.length > 0 ? missing : await this.#unaccounted(hosts),
    };
  }

  /** Never rejects. */
  async remoteCapabilities(): Promise<RemoteCapabilities> {
    const servers = this.olderServers();
    const response = await this.#deps.others.query({
      topic: "capabilities",
      body: {},
      schema: capabilitiesShare,
      freshMs: SESSIONS_FRESH_MS,
    });
    const capabilities = new HostCapabilities();
    for (const { announced, hosts } of response.shares.flatMap(({ share }) => share.builds))
      capabilities.recordAll(hosts, announced);
    return { capabilities, olderServers: (await servers).older, missing: missingIn(response) };
  }

  /** The other servers that run an earlier release, and a sentence for each that did not respond. */
  async olderServers(): Promise<{ older: OlderServer[]; missing: readonly string[] }> {
    const query = { topic: "server", body: {}, schema: serverStatus, freshMs: SESSIONS_FRESH_MS };
    const { shares, missing } = await this.#deps.others.query(query);
    const all = shares.map(({ url, share }) => ({ url, release: share.serverVersion }));
    return { older: all.filter(({ release }) => compareReleases(release, VERSION) < 0), missing };
  }

  /** The hosts that other servers list in the store, a few seconds stale. It may reject. */
  listedElsewhere(): Promise<ReadonlySet<string>> {
    return this.#deps.seenByOthers();
  }

  /** Pings the host's session at this server. */
  async liveHere(host: string): Promise<LiveSession | undefined> {
    const session = this.#deps.hub.sessionOf(host);
    if (session === undefined || !(await session.isAlive(SILENCE_WHEN_LOST_MAX_MS)))
      return undefined;
    const { remoteAddress, ownAddresses, sinceMs } = session;
    return { remoteAddress, ownAddresses, sinceMs };
  }

  /**
   * Has the other servers ping their sessions of the host. Without `isComplete`, a server that did
   * not respond may have another one. Never rejects.
   */
  async liveElsewhere(
    host: string,
  ): Promise<{ readonly sessions: readonly LiveSession[]; readonly isComplete: boolean }> {
    const { shares, missing } = await this.#deps.others.query({
      topic: "session",
      body: { host },
      schema: liveSession.optional(),
      deadlineMs: SILENCE_WHEN_LOST_MAX_MS + SHARE_DEADLINE_MS,
      freshMs: 0,
    });
    const isComplete = shares.length > 0 && missing.length === 0;
    return { sessions: shares.flatMap(({ share }) => share ?? []), isComplete };
  }

  /** Finds sessions at servers that cannot be queried, such as those behind one shared URL. */
  async #unaccounted(hosts: readonly HostStatus[]): Promise<string[]> {
    if (hosts.every(({ isConnected }) => isConnected)) return [];
    const listed = await this.#deps.seenByOthers().catch(() => undefined);
    if (listed === undefined) return ["The other config servers' sessions cannot be read."];
    const names = hosts.filter((one) => !one.isConnected && listed.has(one.name));
    if (names.length === 0) return [];
    const text = hostListText(names.map(({ name }) => name));
    return [`Consul lists a session of ${text} at a config server that did not report it.`];
  }
}

/** This server's response to the query of `statuses()`. */
export function statusesShareOf(epoch: number, deps: HostStatusDeps, omitsPeers = false) {
  const all = connectedHosts(epoch, deps, omitsPeers);
  const hosts = fitting(all);
  // Servers of 0.1.0 reject a hint. The agent tries every server, so each has the refusal itself.
  const refusals = deps.hub.refusals.recent.map(({ host, reason }) => ({ host, reason }));
  return { hosts, refusals, isCut: hosts.length < all.length };
}

/** This server's response to the query of `remoteCapabilities()`. Common builds come first. */
export function capabilitiesShareOf(hub: Hub) {
  const all = hub.connectedBuilds().sort((a, b) => b.hosts.length - a.hosts.length);
  const builds = fitting(all.slice(0, BUILDS_MAX));
  return { builds, isCut: builds.length < all.length };
}

export const missingIn = ({ shares, missing }: Shares<{ readonly isCut: boolean }>): string[] => [
  ...missing,
  ...shares.flatMap(({ url, share }) =>
    share.isCut ? missingDataMessage(url, "its list of hosts was truncated") : [],
  ),
];

export function hostListText(hosts: readonly string[]): string {
  return formatList(hosts, HOSTS_LISTED_MAX);
}
