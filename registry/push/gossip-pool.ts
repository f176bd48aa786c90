// Distributes the gossip pool to agents: the keys, every joined host's address, and this server at
// the address that the agent connected to. Changes are batched into rounds, and each round sends a
// delta to every agent (docs/design/gossip.md).
import type { KeysProof, PoolAccess, PoolTags } from "#agent/api/session/gossip.ts";
import type { ServerMessage } from "#agent/api/session/session.ts";
import type { Timer, Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { HostNetworks } from "#registry/model/network-gateways.ts";
import {
  type ListedHost,
  type MemberList,
  MemberLists,
  nameOfEntry,
  POOLED_HOSTS_MAX,
  tagOf,
} from "./member-lists.ts";

/**
 * Returns the message that brings one session's agent up to date, and marks it as sent. Undefined:
 * nothing to send.
 */
export type MemberFeed = () => ServerMessage | undefined;

export interface GossipPoolDeps {
  readonly timers: Timers;
  readonly log: Log;
  /** Called when some feeds may have a message. */
  onChange(): void;
}

/** A round costs one message per host, so the pause after it grows with the pool. */
const PAUSE_MS_PER_HOST = 1;
const PAUSE_MAX_MS = 2_000;
/** An empty tag matches no list. */
const NO_TAGS: PoolTags = { list: "", access: "" };

export class GossipPool {
  /** Called after each change, for this server's own pool membership. */
  onMembers: (() => void) | undefined;
  readonly #deps: GossipPoolDeps;
  readonly #lists = new MemberLists();
  #keys: readonly string[] = [];
  #proof: KeysProof | undefined;
  #hasServer = false;
  #all = this.#lists.of([]);
  /**
   * Members probe only their own network. Other networks are behind gateways, which carry no
   * datagrams.
   */
  #networks = new HostNetworks();
  readonly #byNetwork = new Map<string | undefined, MemberList>();
  /** By the server's address. */
  readonly #accesses = new Map<string | undefined, PoolAccess>();
  /** The newest hosts, while they wait for the next round. */
  #gathered: { readonly hosts: readonly ListedHost[]; readonly networks: HostNetworks } | undefined;
  #pause: Timer | undefined;
  #isFull = false;

  constructor(deps: GossipPoolDeps) {
    this.#deps = deps;
  }

  /**
   * Creates a session's feed. `tags` come from the agent's hello, and `serverAddress` is where it
   * reached this server.
   */
  feedFor(host: string, serverAddress: string | undefined, tags?: PoolTags): MemberFeed {
    let agentTags = tags ?? NO_TAGS;
    return () => {
      if (this.#keys.length === 0) return undefined;
      const [list, access] = [this.#listFor(host), this.#accessAt(serverAddress)];
      if (list.tag === agentTags.list && access.tag === agentTags.access) return undefined;
      const change = this.#lists.change(agentTags.list, list);
      const hasAccess = change.from !== undefined && access.tag === agentTags.access;
      agentTags = { list: list.tag, access: access.tag };
      return { type: "members", ...change, ...(hasAccess ? {} : { access }) };
    };
  }

  setKeys(keys: readonly string[], proof?: KeysProof): void {
    if (keys.join() === this.#keys.join() && proof?.signature === this.#proof?.signature) return;
    this.#proof = proof;
    this.#keys = keys;
    this.#changed();
  }

  /** Adds this server itself as a member. */
  addServer(): void {
    this.#hasServer = true;
    this.#changed();
  }

  /**
   * Updates the members. A host without an address (it connects only over loopback) is left out.
   */
  setHosts(hosts: readonly ListedHost[], networks = new HostNetworks()): void {
    this.#gathered = { hosts, networks };
    if (this.#pause === undefined) this.#release();
  }

  stop(): void {
    this.#pause?.cancel();
  }

  #release(): void {
    this.#pause = undefined;
    if (this.#gathered === undefined) return;
    const { networks } = this.#gathered;
    const hosts = this.#gathered.hosts.filter(({ addresses }) => addresses.length > 0);
    this.#gathered = undefined;
    const pauseMs = Math.min(PAUSE_MAX_MS, PAUSE_MS_PER_HOST * hosts.length);
    this.#pause = this.#deps.timers.after(pauseMs, () => this.#release());
    if (hosts.length > POOLED_HOSTS_MAX && !this.#isFull)
      this.#deps.log.warn("gossip pool is full; the newest hosts are not monitored", {
        hostsMax: POOLED_HOSTS_MAX,
        hint: "remove hosts that are gone: `meshctl host prune`, `meshctl host remove HOST`",
      });
    this.#isFull = hosts.length > POOLED_HOSTS_MAX;
    const all = this.#lists.ofHosts(hosts);
    if (all.tag === this.#all.tag && networks.isSameAs(this.#networks)) return;
    this.#all = all;
    this.#networks = networks;
    this.#changed();
  }

  #changed(): void {
    this.#byNetwork.clear();
    this.#accesses.clear();
    this.onMembers?.();
    this.#deps.onChange();
  }

  #listFor(host: string): MemberList {
    const network = this.#networks.networkOf(host);
    if (network === undefined) return this.#all;
    const isNear = (entry: string) => this.#networks.areNeighbours(host, nameOfEntry(entry));
    return this.#byNetwork.getOrInsertComputed(network, () =>
      this.#lists.of(this.#all.entries.filter(isNear)),
    );
  }

  #accessAt(address: string | undefined): PoolAccess {
    const server = this.#hasServer ? address : undefined;
    return this.#accesses.getOrInsertComputed(server, () => ({
      tag: tagOf([...this.#keys, server ?? "", this.#proof?.signature ?? ""]),
      keys: this.#keys,
      ...(this.#proof && { proof: this.#proof }),
      ...(server === undefined ? {} : { server }),
    }));
  }
}
