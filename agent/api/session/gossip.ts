// What the server tells a member of the gossip pool: the keys, and who else is one. Names and addresses come from here alone.

import { CLOCK_RIGHT_MS } from "../../base/clock.ts";
import { GOSSIP_PORT } from "../schema/constants.ts";

/** Config servers: another one, since a server may share a host with an agent. */
export const SERVER_GOSSIP_PORT = 15947;
/** The config server's name in the pool; no host can have it. */
export const SERVER_MEMBER = "_config-server";
/** What an agent says in its hello when it takes part. */
export const SPEAKS_GOSSIP = "gossip/1";

/** The agent accepts MemberChange. */
const SPEAKS_MEMBERS = "members/1";

export const GOSSIP_KEYS_MAX = 4;
export const GOSSIP_MEMBERS_MAX = 10_000;

export interface GossipPeer {
  readonly name: string;
  readonly address: string;
  readonly port: number;
  /** Differs between two hosts that had the same name. Absent: unknown. */
  readonly generation?: string;
}

export interface GossipView {
  /** base64 of 32 bytes; the first seals, all open. */
  readonly keys: readonly string[];
  readonly members: readonly GossipPeer[];
}

/** Turns one member list into another (record 85). Tags are hashes of the content, so all servers of a mesh agree on them. */
export interface MemberChange {
  /** Tag of the list that the change applies to. Absent: `put` is the whole list. */
  readonly from?: string;
  readonly to: string;
  /** `NAME ADDRESS` or `NAME ADDRESS GENERATION`. A list includes the receiving host. */
  readonly put: readonly string[];
  /** Names. */
  readonly remove: readonly string[];
  /** Comes with each whole list, and whenever it changes. */
  readonly access?: PoolAccess;
}

export interface PoolAccess {
  readonly tag: string;
  /** As in GossipView. */
  readonly keys: readonly string[];
  /** The config server's address as a member. Absent: it is no member. */
  readonly server?: string;
}

/** Names the list and the PoolAccess that an agent holds. */
export interface PoolTags {
  readonly list: string;
  readonly access: string;
}

export const isPoolTag = (value: unknown): value is string =>
  typeof value === "string" && /^[\w-]{1,24}$/.test(value);

/** A word for the hello's `speaks`. It carries the tags, because older servers reject a hello with an unknown field. */
export const speaksMembers = (tags: PoolTags | undefined): string =>
  tags === undefined ? SPEAKS_MEMBERS : `${SPEAKS_MEMBERS}=${tags.list}.${tags.access}`;

/** The inverse of speaksMembers(). Undefined: the agent needs whole lists. An empty tag matches no list. */
export function poolTagsIn(speaks: readonly string[]): PoolTags | undefined {
  const feature = speaks.find((one) => one.split("=")[0] === SPEAKS_MEMBERS);
  if (feature === undefined) return undefined;
  const [list = "", access = ""] = feature.slice(SPEAKS_MEMBERS.length + 1).split(".");
  return { list, access };
}

/** Reads an entry of MemberChange.put. Does not validate it. */
export function peerOfEntry(entry: string): GossipPeer {
  const [name = "", address = "", generation] = entry.split(" ");
  return { name, address, port: GOSSIP_PORT, ...(generation === undefined ? {} : { generation }) };
}

/** How one member sees another; times are this host's wall clock. */
export interface MemberReport {
  readonly name: string;
  readonly address: string;
  /** What the pool says; `unheard`: nothing yet. */
  readonly status: "alive" | "suspect" | "dead" | "left" | "unheard";
  readonly sinceMs: number | undefined;
  readonly incarnation: number;
  /** Whether this member sends no traffic there, by what it saw itself. */
  readonly isDown: boolean;
  readonly rttMs: number | undefined;
  /** Its wall clock against most of the pool's, to the second; absent: of an earlier version. */
  readonly clockAheadMs?: number;
}

/** Undefined: that is not why it gets none. */
export const wrongClockOf = ({ isDown, clockAheadMs = 0 }: MemberReport): number | undefined =>
  isDown && Math.abs(clockAheadMs) >= CLOCK_RIGHT_MS ? clockAheadMs : undefined;

/** GET /v1/members on the server, GET /members on an agent's admin socket. */
export interface MembersResponse {
  /** Whose view this is. */
  readonly observer: string;
  readonly members: readonly MemberReport[];
  /** Further members of a large pool, which this agent has not asked or heard of. Absent: none. */
  readonly unlisted?: number;
}
