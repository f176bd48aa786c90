// The server's member list, sorted by ring position. It is immutable and holds no member state, so
// the members of a simulated pool can share one. Lookups use binary search, so it needs no index.
import { lowerBound } from "#agent/base/binary-search.ts";
import { isMemberName } from "./codec.ts";
import { ringHash } from "./neighbour-order.ts";

/** Provided by the server. Names and addresses never come from gossip. */
export interface MemberAddress {
  readonly name: string;
  readonly address: string;
  readonly port: number;
  /** Differs between two members that had the same name. Absent: unknown. */
  readonly generation?: string | undefined;
}

interface Entry extends MemberAddress {
  readonly ringPosition: number;
}

export class Roster {
  readonly entries: readonly Entry[];

  private constructor(entries: readonly Entry[]) {
    this.entries = entries;
  }

  /**
   * If two members have the same name, the last one wins. Names that are invalid in a gossip packet
   * are skipped.
   */
  static of(members: readonly MemberAddress[]): Roster {
    const unique = new Map(members.filter(isNamed).map((member) => [member.name, entryOf(member)]));
    return new Roster(
      [...unique.values()].sort((a, b) => (isBefore(a, b.ringPosition, b.name) ? -1 : 1)),
    );
  }

  get size(): number {
    return this.entries.length;
  }

  get(name: string): MemberAddress | undefined {
    const entry = this.entries[this.indexOf(name)];
    return entry?.name === name ? entry : undefined;
  }

  /** The index that the name has, or would have. */
  indexOf(name: string): number {
    return search(this.entries, name);
  }

  /** Removes first, then adds or replaces. */
  changed(put: readonly MemberAddress[], remove: readonly string[]): Roster {
    const entries = this.entries.slice();
    for (const name of remove) {
      const at = search(entries, name);
      if (entries[at]?.name === name) entries.splice(at, 1);
    }
    for (const member of put.filter(isNamed)) {
      const at = search(entries, member.name);
      entries.splice(at, entries[at]?.name === member.name ? 1 : 0, entryOf(member));
    }
    return new Roster(entries);
  }
}

const isNamed = ({ name }: MemberAddress): boolean => isMemberName(name);

function entryOf({ name, address, port, generation }: MemberAddress): Entry {
  return { name, address, port, generation, ringPosition: ringHash(name) };
}

const isBefore = (entry: Entry, ringPosition: number, name: string): boolean =>
  entry.ringPosition < ringPosition || (entry.ringPosition === ringPosition && entry.name < name);

function search(entries: readonly Entry[], name: string): number {
  const ringPosition = ringHash(name);
  return lowerBound(entries, (entry) => isBefore(entry, ringPosition, name));
}
