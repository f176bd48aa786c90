// Splits a snapshot into pieces for sending to a worker thread, and reassembles them. A structured
// clone of a whole snapshot blocks the receiver for 100 ms or more with 5,000 services. A piece
// takes a millisecond or two, and traffic flows between pieces.
import type { Cluster, Endpoint } from "#agent/policy/clusters.ts";
import type { Service, Snapshot } from "#agent/policy/snapshot.ts";

/** Sent in order over an ordered channel. The first has the head; a small snapshot is one piece. */
export interface SnapshotPiece {
  readonly head?: SnapshotHead;
  readonly services: readonly Service[];
  readonly clusters: readonly Cluster[];
  readonly endpoints: readonly Endpoint[];
  readonly isLast: boolean;
}

export type SnapshotHead = Omit<Snapshot, "services" | "clusters" | "endpoints">;

/** Maximum total number of services, clusters and endpoints in one piece. */
export const PIECE_ITEMS_MAX = 128;

export function* splitSnapshot(
  snapshot: Snapshot,
  itemsMax = PIECE_ITEMS_MAX,
): Generator<SnapshotPiece> {
  const { services, clusters, endpoints, ...head } = snapshot;
  const count = services.length + clusters.length + endpoints.length;
  for (let at = 0; at === 0 || at < count; at += itemsMax) {
    const clustersAt = at - services.length;
    const endpointsAt = clustersAt - clusters.length;
    yield {
      ...(at === 0 ? { head } : {}),
      services: part(services, at, itemsMax),
      clusters: part(clusters, clustersAt, itemsMax),
      endpoints: part(endpoints, endpointsAt, itemsMax),
      isLast: at + itemsMax >= count,
    };
  }
}

const part = <T>(items: readonly T[], at: number, count: number): readonly T[] =>
  items.slice(Math.max(0, at), Math.max(0, at + count));

/** Reassembles pieces. A new head discards an unfinished snapshot. */
export class SnapshotAssembly {
  #head: SnapshotHead | undefined;
  #services: Service[] = [];
  #clusters: Cluster[] = [];
  #endpoints: Endpoint[] = [];

  /** Returns the whole snapshot after its last piece, otherwise undefined. */
  add({ head, services, clusters, endpoints, isLast }: SnapshotPiece): Snapshot | undefined {
    if (head !== undefined) this.#reset(head);
    this.#services.push(...services);
    this.#clusters.push(...clusters);
    this.#endpoints.push(...endpoints);
    return isLast ? this.#finish() : undefined;
  }

  #reset(head: SnapshotHead | undefined): void {
    this.#head = head;
    this.#services = [];
    this.#clusters = [];
    this.#endpoints = [];
  }

  #finish(): Snapshot | undefined {
    if (this.#head === undefined) return undefined;
    const whole = {
      ...this.#head,
      services: this.#services,
      clusters: this.#clusters,
      endpoints: this.#endpoints,
    };
    this.#reset(undefined);
    return whole;
  }
}
