// The watched objects of a cluster, and the lookups between them. It records which Services each
// change can affect. Pure.
import { isSameJson } from "#agent/base/same-json.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { PeerAuthentications } from "#agent/policy/compile/services/peer-authentication.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { type Kind, keyOf, type ObjectOf, oldestFirst, type Pod, type Slice } from "./objects.ts";

type Listed = Slice["endpoints"][number];

export class ClusterIndex {
  /** By keyOf(). */
  readonly objects: { readonly [K in Kind]: Map<string, ObjectOf<K>> } = {
    services: new Map(),
    endpointslices: new Map(),
    pods: new Map(),
    namespaces: new Map(),
    nodes: new Map(),
    gateways: new Map(),
    peerauthentications: new Map(),
  };
  /** The changes since its reader last reset them. `isWide`: any Service may be affected. */
  changes = { services: new Set<string>(), isWide: true };
  readonly #rootNamespace: string;
  readonly #slicesByService = new SetMap();
  readonly #slicesByAddress = new SetMap();
  readonly #podsByAddress = new SetMap();
  #peerAuthentications: PeerAuthentications | undefined;

  constructor(rootNamespace: string) {
    this.#rootNamespace = rootNamespace;
  }

  /** Stores an object, or deletes it if it is undefined. */
  set<K extends Kind>(kind: K, key: string, object: ObjectOf<K> | undefined): void {
    const objects: Map<string, ObjectOf<K>> = this.objects[kind];
    const before = objects.get(key);
    if (object === undefined) objects.delete(key);
    else objects.set(key, object);
    if (kind === "pods") this.#onPod(key, before as Pod | undefined, object as Pod | undefined);
    else if (kind === "endpointslices")
      this.#onSlice(key, before as Slice | undefined, object as Slice | undefined);
    else this.changes.isWide = true;
    if (kind === "peerauthentications") this.#peerAuthentications = undefined;
  }

  #onPod(key: string, before: Pod | undefined, after: Pod | undefined): void {
    const old = before?.status.addresses ?? [];
    const now = after?.status.addresses ?? [];
    for (const address of old) this.#podsByAddress.delete(address, key);
    if (after?.spec.hostNetwork === false)
      for (const address of now) this.#podsByAddress.add(address, key);
    for (const address of new Set([...old, ...now]))
      for (const slice of this.#slices(this.#slicesByAddress.get(address))) {
        // New objects invalidate the reader's caches.
        const endpoints = slice.endpoints.map((listed) =>
          addressOf(listed) === address ? { ...listed } : listed,
        );
        this.objects.endpointslices.set(keyOf(slice), { ...slice, endpoints });
        this.changes.services.add(serviceOf(slice));
      }
  }

  /** Unchanged parts of the slice keep their objects, so that the reader can cache by them. */
  #onSlice(key: string, before: Slice | undefined, after: Slice | undefined): void {
    const known = new Map(before?.endpoints.map((listed) => [addressOf(listed), listed]));
    if (before !== undefined) {
      this.#slicesByService.delete(serviceOf(before), key);
      this.changes.services.add(serviceOf(before));
    }
    if (after !== undefined) {
      this.#slicesByService.add(serviceOf(after), key);
      this.changes.services.add(serviceOf(after));
      const isSameSlice = isSameJson({ ...before, endpoints: [] }, { ...after, endpoints: [] });
      const endpoints = after.endpoints.map((listed) => {
        const old = known.get(addressOf(listed));
        if (!known.delete(addressOf(listed))) this.#slicesByAddress.add(addressOf(listed), key);
        return old !== undefined && isSameSlice && isSameJson(old, listed) ? old : listed;
      });
      this.objects.endpointslices.set(key, { ...after, endpoints });
    }
    for (const address of known.keys()) this.#slicesByAddress.delete(address, key);
  }

  #slices(keys: readonly string[]): Slice[] {
    return keys.flatMap((key) => this.objects.endpointslices.get(key) ?? []);
  }

  /** The slices of a Service. A dual-stack Service lists each pod twice, so only one family counts. */
  slicesOf(service: string): Slice[] {
    const all = this.#slices(this.#slicesByService.get(service));
    const [family = all.some(({ addressType }) => addressType === "IPv4") ? "IPv4" : "IPv6"] =
      this.objects.services.get(service)?.spec.ipFamilies ?? [];
    return all.filter(({ addressType }) => addressType === family);
  }

  /**
   * The pod behind an endpoint of a slice in `namespace`. `unknown`: the slice names a pod that is
   * late, deleted or at another address. Undefined: it names none, and no pod has the address.
   */
  podOf(listed: Listed, namespace: string): Pod | "unknown" | undefined {
    const { targetRef: named } = listed;
    if (named?.kind !== "Pod") {
      const [key = "", rival] = this.#podsByAddress.get(addressOf(listed));
      return rival === undefined ? this.objects.pods.get(key) : "unknown";
    }
    const pod = this.objects.pods.get(`${named.namespace ?? namespace}/${named.name}`);
    const isSame = named.uid === undefined || named.uid === pod?.metadata.uid;
    return isSame && pod?.status.addresses.includes(addressOf(listed)) ? pod : "unknown";
  }

  /** The keys of the pods that have this address, outside their node's network. */
  podsAt(address: string): string[] {
    return this.#podsByAddress.get(address);
  }

  /** Undefined: the Namespace is unknown. */
  namespaceLabels(namespace: string): Labels | undefined {
    return this.objects.namespaces.get(namespace)?.metadata.labels;
  }

  get peerAuthentications(): PeerAuthentications {
    this.#peerAuthentications ??= new PeerAuthentications(
      oldestFirst(this.objects.peerauthentications.values()).map((policy) => ({
        ...policy.metadata,
        title: keyOf(policy),
        spec: policy.spec,
      })),
      this.#rootNamespace,
      new ProblemList(),
    );
    return this.#peerAuthentications;
  }
}

/** Kubernetes gives no meaning to further addresses. */
export const addressOf = ({ addresses }: Listed): string => addresses[0] ?? "";

const serviceOf = ({ metadata: { namespace, labels } }: Slice): string =>
  `${namespace}/${labels["kubernetes.io/service-name"] ?? ""}`;

class SetMap {
  readonly #sets = new Map<string, Set<string>>();

  /** Sorted, so that all servers get the same result, whatever the order of their events. */
  get(key: string): string[] {
    return [...(this.#sets.get(key) ?? [])].sort();
  }

  add(key: string, value: string): void {
    this.#sets.set(key, (this.#sets.get(key) ?? new Set<string>()).add(value));
  }

  delete(key: string, value: string): void {
    const values = this.#sets.get(key);
    if (values?.delete(value) && values.size === 0) this.#sets.delete(key);
  }
}
