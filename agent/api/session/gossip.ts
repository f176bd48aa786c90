// Messages that give a gossip member its keys and the member list, and the types of the members
// API. Member names and addresses come only from the config server.

import { GOSSIP_PORT } from "#agent/api/schema/constants.ts";
import { CLOCK_RIGHT_MS } from "#agent/base/clock.ts";

/** Config servers use a different port, because a server may share a host with an agent. */
export const SERVER_GOSSIP_PORT = 15947;
/** The config server's member name. It is not a valid host name. */
export const SERVER_MEMBER = "_config-server";

export const GOSSIP_KEYS_MAX = 4;
export const GOSSIP_MEMBERS_MAX = 10_000;

export interface GossipPeer {
  readonly name: string;
  readonly address: string;
  readonly port: number;
  /** Differs between two hosts that had the same name. Absent: unknown. */
  readonly generation?: string;
}

/** Orders and authenticates a set of keys, so that hosts can pass it on (ADR 124). */
export interface KeysProof {
  /** The store's epoch, and a count of the key changes. */
  readonly epoch: number;
  readonly generation: number;
  /** The revocation list's public key, and its signature of keysStatement(). */
  readonly signer: string;
  readonly signature: string;
}
export type KeysVersion = Pick<KeysProof, "epoch" | "generation">;

export const keysStatement = (
  keys: readonly string[],
  { epoch, generation }: KeysVersion,
): string => `gossip ${epoch} ${generation} ${keys.join(" ")}`;

export const areKeysNewer = (a: KeysVersion, b: KeysVersion): boolean =>
  (a.epoch - b.epoch || a.generation - b.generation) > 0;

export interface GossipView {
  /** Keys of 32 bytes, in base64. The first encrypts, and all of them decrypt. */
  readonly keys: readonly string[];
  readonly members: readonly GossipPeer[];
}

/**
 * A delta between two member lists. Tags are hashes of the content, so all servers of a
 * mesh agree on them.
 */
export interface MemberChange {
  /** Tag of the list that the change applies to. Absent: `put` is the whole list. */
  readonly from?: string;
  readonly to: string;
  /** `NAME ADDRESS` or `NAME ADDRESS GENERATION`. A list includes the receiving host. */
  readonly put: readonly string[];
  /** Names of the members to remove. */
  readonly remove: readonly string[];
  /** Sent with each whole list, and whenever it changes. */
  readonly access?: PoolAccess;
}

export interface PoolAccess {
  readonly tag: string;
  /** As in GossipView. */
  readonly keys: readonly string[];
  readonly proof?: KeysProof | undefined;
  /** The config server's gossip address. Absent: it is not a member. */
  readonly server?: string;
}

/** Identifies the member list and the PoolAccess that an agent has. */
export interface PoolTags {
  readonly list: string;
  readonly access: string;
}

export const isPoolTag = (value: unknown): value is string =>
  typeof value === "string" && /^[\w-]{1,24}$/.test(value);

/** Reads an entry of MemberChange.put. Does not validate it. */
export function peerOfEntry(entry: string): GossipPeer {
  const [name = "", address = "", generation] = entry.split(" ");
  return { name, address, port: GOSSIP_PORT, ...(generation === undefined ? {} : { generation }) };
}

/** One member's view of another. Times use this host's wall clock. */
export interface MemberReport {
  readonly name: string;
  readonly address: string;
  /** The status according to gossip. `unknown`: no information yet. */
  readonly status: "alive" | "suspect" | "dead" | "left" | "unknown";
  readonly sinceMs: number | undefined;
  readonly incarnation: number;
  /** Whether this member has stopped sending traffic there, based on its own observations. */
  readonly isDown: boolean;
  readonly rttMs: number | undefined;
  /**
   * The member's clock skew against the majority of the pool, rounded to seconds. Absent: the member has
   * not reported its clock.
   */
  readonly clockAheadMs?: number;
}

/**
 * Returns the clock skew if it is the reason that the member gets no traffic, otherwise undefined.
 */
export const wrongClockOf = ({ isDown, clockAheadMs = 0 }: MemberReport): number | undefined =>
  isDown && Math.abs(clockAheadMs) >= CLOCK_RIGHT_MS ? clockAheadMs : undefined;

/** GET /v1/members on the server, GET /members on an agent's admin socket. */
export interface MembersResponse {
  /** The member that produced this view. */
  readonly observer: string;
  readonly members: readonly MemberReport[];
  /**
   * Number of further members in a large pool about which this agent has no information. Absent:
   * none.
   */
  readonly unlisted?: number;
}
