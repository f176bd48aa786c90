// Gossip member lists, tagged by a hash of their content, and the deltas between recent ones. All
// sessions share these values.

import { createHash } from "node:crypto";
import { GOSSIP_MEMBERS_MAX, type MemberChange } from "#agent/api/session/gossip.ts";
import { BoundedMap } from "#agent/base/bounded-map.ts";
import type { HostRecord } from "#registry/store/store.ts";

export type ListedHost = Pick<HostRecord, "name" | "addresses" | "memberSinceMs">;

export interface MemberList {
  readonly tag: string;
  /** Sorted, in the format of MemberChange.put. */
  readonly entries: readonly string[];
}

/** One member is reserved for the server. */
export const POOLED_HOSTS_MAX = GOSSIP_MEMBERS_MAX - 1;
/**
 * An agent with an older list gets a full one. A cached list costs 8 bytes per member, because
 * lists share their strings.
 */
const LISTS_CACHED = 64;

/** A 96-bit content hash. */
export const tagOf = (lines: readonly string[]): string =>
  createHash("sha256").update(lines.join("\n")).digest("base64url").slice(0, 16);

export const nameOfEntry = (entry: string): string => entry.slice(0, entry.indexOf(" "));

export class MemberLists {
  /** By tag, the most recently used last. */
  readonly #lists = new BoundedMap<string, MemberList>(LISTS_CACHED);
  /** By both tags. */
  readonly #changes = new Map<string, MemberChange>();
  #strings = new Map<string, string>();

  /**
   * Builds the list for hosts that have an address. If the pool is full, the oldest hosts are
   * included.
   */
  ofHosts(hosts: readonly ListedHost[]): MemberList {
    const pooled =
      hosts.length > POOLED_HOSTS_MAX ? hosts.toSorted(byAge).slice(0, POOLED_HOSTS_MAX) : hosts;
    const entries = pooled.map(entryOf).map((entry) => this.#strings.get(entry) ?? entry);
    this.#strings = new Map(entries.map((entry) => [entry, entry]));
    this.#changes.clear();
    return this.of(entries.sort());
  }

  /** Tags and caches a list. `entries` must be sorted. */
  of(entries: readonly string[]): MemberList {
    const list = { tag: tagOf(entries), entries };
    this.#lists.set(list.tag, list);
    return list;
  }

  /** The delta from the list with that tag, or the whole list if the tag is unknown. */
  change(from: string, to: MemberList): MemberChange {
    const base = from === to.tag ? to : this.#lists.get(from);
    if (base === undefined) return { to: to.tag, put: to.entries, remove: [] };
    const key = `${from} ${to.tag}`;
    return this.#changes.getOrInsertComputed(key, () => difference(base, to));
  }
}

function difference(base: MemberList, next: MemberList): MemberChange {
  const gone = new Set(base.entries);
  const put = next.entries.filter((entry) => !gone.delete(entry));
  const replaced = new Set(put.map(nameOfEntry));
  const remove = [...gone].map(nameOfEntry).filter((name) => !replaced.has(name));
  return { from: base.tag, to: next.tag, put, remove };
}

function entryOf({ name, addresses, memberSinceMs }: ListedHost): string {
  const generation = memberSinceMs.toString(36).slice(-4);
  return `${name} ${addresses[0]} ${generation}`;
}

const byAge = (a: ListedHost, b: ListedHost): number =>
  a.memberSinceMs - b.memberSinceMs || (a.name < b.name ? -1 : 1);
