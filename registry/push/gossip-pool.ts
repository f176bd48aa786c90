// The gossip pool as agents receive it: the keys, every joined host at its address, and this server at the address where the agent
// reached it. Changes are gathered into rounds, and each round sends a delta to every agent (record 85).
import {
  type GossipPeer,
  type PoolAccess,
  type PoolTags,
  peerOfEntry,
  poolTagsIn,
  SERVER_GOSSIP_PORT,
  SERVER_MEMBER,
  SPEAKS_GOSSIP,
} from "../../agent/api/session/gossip.ts";
import type { ServerMessage } from "../../agent/api/session/session.ts";
import type { Timer, Timers } from "../../agent/base/clock.ts";
import type { Log } from "../../agent/base/log.ts";
import { HostNetworks } from "../model/network-gateways.ts";
import {
  type ListedHost,
  type MemberList,
  MemberLists,
  nameOfEntry,
  POOLED_HOSTS_MAX,
  tagOf,
} from "./member-lists.ts";

/** Returns the message that makes one session's agent current, and counts it as sent. Undefined: none is due. */
export type MemberFeed = () => ServerMessage | undefined;

export interface GossipPoolDeps {
  readonly timers: Timers;
  readonly log: Log;
  /** Some feeds may have a message. */
  onChange(): void;
}

/** A round costs a message for each host, so the pause after it grows with the pool. */
const PAUSE_MS_PER_HOST = 1;
const PAUSE_MAX_MS = 2_000;
/** Older agents need whole lists. All of them together get about 2 MB a second, and each waits 30 s at most. */
const WHOLE_ENTRIES_PER_MS = 32;
const WHOLE_PAUSE_MAX_MS = 30_000;

export class GossipPool {
  /** Called after each change, for this server as a member. */
  onMembers: (() => void) | undefined;
  readonly #deps: GossipPoolDeps;
  readonly #lists = new MemberLists();
  #keys: readonly string[] = [];
  #hasServer = false;
  #all = this.#lists.of([]);
  /** Members of one network ask each other alone: others are reached by gateways, which carry no datagrams. */
  #networks = new HostNetworks();
  readonly #byNetwork = new Map<string | undefined, MemberList>();
  /** By the server's address. */
  readonly #accesses = new Map<string | undefined, PoolAccess>();
  /** The newest hosts, while they wait for the next round. */
  #gathered: { readonly hosts: readonly ListedHost[]; readonly networks: HostNetworks } | undefined;
  #pause: Timer | undefined;
  /** Rounds of whole lists: their number, the entries sent in the current one, and whether a change waits for the next. */
  readonly #whole = { round: 0, entries: 0, isDue: false, pause: undefined as Timer | undefined };
  #isFull = false;

  constructor(deps: GossipPoolDeps) {
    this.#deps = deps;
  }

  /** `speaks`: of the agent's hello. `serverAddress`: where it reached this server. Undefined: the agent takes no part. */
  feedFor(
    host: string,
    serverAddress: string | undefined,
    features: readonly string[],
  ): MemberFeed | undefined {
    const agentTags = poolTagsIn(features);
    if (agentTags !== undefined) return this.#deltaFeed(host, serverAddress, agentTags);
    return features.includes(SPEAKS_GOSSIP) ? this.#wholeFeed(host, serverAddress) : undefined;
  }

  setKeys(keys: readonly string[]): void {
    if (keys.join() === this.#keys.join()) return;
    this.#keys = keys;
    this.#changed();
  }

  /** This server is a member itself. */
  addServer(): void {
    this.#hasServer = true;
    this.#changed();
  }

  /** A host without an address of its own (it reaches the server by loopback only) is no member. */
  setHosts(hosts: readonly ListedHost[], networks = new HostNetworks()): void {
    this.#gathered = { hosts, networks };
    if (this.#pause === undefined) this.#release();
  }

  stop(): void {
    this.#pause?.cancel();
    this.#whole.pause?.cancel();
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
      this.#deps.log.warn("the gossip pool is full: the newest hosts are not watched", {
        hostsMax: POOLED_HOSTS_MAX,
        next: "remove hosts that are gone: `meshctl host prune`, `meshctl expel HOST`",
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
    this.#whole.isDue = true;
    if (this.#whole.pause === undefined) this.#releaseWhole();
    else this.#deps.onChange();
  }

  #releaseWhole(): void {
    const whole = this.#whole;
    const pauseMs = Math.min(WHOLE_PAUSE_MAX_MS, Math.floor(whole.entries / WHOLE_ENTRIES_PER_MS));
    whole.pause = undefined;
    if (!whole.isDue) return;
    whole.entries = 0;
    whole.round++;
    whole.isDue = false;
    // The last round's size predicts this one's.
    if (pauseMs > 0) whole.pause = this.#deps.timers.after(pauseMs, () => this.#releaseWhole());
    this.#deps.onChange();
  }

  #deltaFeed(host: string, serverAddress: string | undefined, first: PoolTags): MemberFeed {
    let agentTags = first;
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

  #wholeFeed(host: string, serverAddress: string | undefined): MemberFeed {
    let round = -1;
    return () => {
      if (this.#keys.length === 0 || round === this.#whole.round) return undefined;
      round = this.#whole.round;
      const { keys, server } = this.#accessAt(serverAddress);
      const members = this.#listFor(host).entries.flatMap((entry): GossipPeer | [] => {
        const { name, address, port } = peerOfEntry(entry);
        return name === host ? [] : { name, address, port };
      });
      if (server !== undefined)
        members.push({ name: SERVER_MEMBER, address: server, port: SERVER_GOSSIP_PORT });
      this.#whole.entries += members.length;
      return { type: "gossip", gossip: { keys, members } };
    };
  }

  #listFor(host: string): MemberList {
    const network = this.#networks.networkOf(host);
    if (network === undefined) return this.#all;
    const isNear = (entry: string) => this.#networks.areNeighbours(host, nameOfEntry(entry));
    const list = this.#byNetwork.get(network) ?? this.#lists.of(this.#all.entries.filter(isNear));
    this.#byNetwork.set(network, list);
    return list;
  }

  #accessAt(address: string | undefined): PoolAccess {
    const server = this.#hasServer ? address : undefined;
    const access = this.#accesses.get(server) ?? {
      tag: tagOf([...this.#keys, server ?? ""]),
      keys: this.#keys,
      ...(server === undefined ? {} : { server }),
    };
    this.#accesses.set(server, access);
    return access;
  }
}
