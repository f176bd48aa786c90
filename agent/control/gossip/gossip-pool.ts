// This host's seat in the gossip pool, and what the pool says of others as data threads read it.

import { GOSSIP_PORT } from "../../api/schema/constants.ts";
import { type MembersAnswer, SERVER_MEMBER } from "../../api/session/gossip.ts";
import type { Clock, Random, Timers } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import type { Slots } from "../../base/slots.ts";
import type { HeartbeatPlan } from "../../membership/heartbeats.ts";
import type { HeartbeatSeat } from "../../membership/neighbours.ts";
import type { HeartbeatPorts } from "../../os/udp/heartbeat-sockets.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import type { HeartbeatNews } from "../supervisor/thread-messages.ts";
import { FarHosts } from "./cross-network-hosts.ts";
import type { GossipSession } from "./gossip-session.ts";
import { HostBoard, type HostHealth } from "./host-health.ts";
import { PoolList } from "./member-list.ts";

export interface GossipPoolConfig {
  readonly hasIpv6: boolean;
  readonly stateDir: string;
  /** The IPv4 address to bind. Default: all addresses. */
  readonly address?: string | undefined;
}

export interface GossipPoolDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  readonly log: Log;
  readonly slots: Slots;
  /** A data thread sends heartbeats: DataThreads. */
  sendHeartbeats(plan: HeartbeatPlan | undefined): void;
  /** Some host takes no traffic any more, or does again. */
  onChange(): void;
}

export class GossipPool {
  readonly list: PoolList;
  readonly #config: GossipPoolConfig;
  readonly #deps: GossipPoolDeps;
  readonly #hosts: HostBoard;
  readonly #farHosts: FarHosts;
  #session: GossipSession | undefined;
  #hasLeft = false;
  #ports: HeartbeatPorts | undefined;
  readonly #heartbeats: HeartbeatSeat = {
    portFor: (address) => (address.includes(":") ? this.#ports?.ipv6 : this.#ports?.ipv4),
    follow: (plan) => this.#deps.sendHeartbeats(plan),
    isNeighbour: (name) => name !== SERVER_MEMBER,
  };

  constructor(config: GossipPoolConfig, deps: GossipPoolDeps) {
    this.#config = config;
    this.#deps = deps;
    this.list = new PoolList(config, { ...deps, onChange: (pool) => this.#session?.follow(pool) });
    this.#hosts = new HostBoard(deps);
    this.#farHosts = new FarHosts({
      ...deps,
      onHealth: (host, health) => this.#lower(host, health),
    });
  }

  get report(): Omit<MembersAnswer, "observer"> {
    const members = this.#session?.members ?? [];
    const unlisted = (this.#session?.size ?? 0) - members.length;
    return { members, ...(unlisted > 0 ? { unlisted } : {}) };
  }

  get trouble(): GossipSession["trouble"] {
    return this.#session?.trouble;
  }

  /** To be called before threads get the snapshot. */
  useSnapshot(snapshot: Snapshot): void {
    this.#hosts.useSnapshot(snapshot);
    this.#session?.callsChanged();
  }

  /** Loads what join() needs. A successor does so before its predecessor falls silent. */
  async load(): Promise<typeof GossipSession> {
    await this.list.recall();
    return (await import("./gossip-session.ts")).GossipSession; // not before traffic flows
  }

  /** As the host of that name. Traffic does not wait for it. */
  async join(name: string, isSuccessor: boolean): Promise<void> {
    const session = await (await this.load()).open(
      {
        hasIpv6: this.#config.hasIpv6,
        address: this.#config.address,
        name,
        port: GOSSIP_PORT,
        isSuccessor,
      },
      {
        ...this.#deps,
        heartbeats: this.#heartbeats,
        isCalled: (host) => this.#hosts.hasEndpoints(host),
        onHealth: (host, health) => this.#lower(host, health),
      },
    );
    if (this.#hasLeft) return session.stop();
    this.#session = session;
    if (this.list.pool !== undefined) session.follow(this.list.pool);
    this.#deps.sendHeartbeats({ sent: [], awaited: [] });
  }

  hearHeartbeats(news: HeartbeatNews): void {
    if (news.is === "opened") this.#ports = news.ports;
    this.#session?.hearHeartbeats(news);
  }

  /** Of another network, whose members are in another pool. */
  lose(host: string): void {
    if (!this.#hasLeft) this.#farHosts.lose(host);
  }

  #lower(host: string, health: HostHealth): void {
    const { log } = this.#deps;
    const isDown = health !== "up";
    const wasDown = this.#hosts.isDown(host);
    this.#hosts.set(host, health);
    if (isDown && !wasDown) log.warn("a host takes no traffic", { host, health });
    else if (wasDown && !isDown) log.info("a host takes traffic again", { host });
  }

  /** Says nothing more, and no goodbye: a successor goes on as the same member. */
  handOver(): void {
    this.#deps.sendHeartbeats(undefined);
    this.#ports = undefined;
    this.#session?.stop();
    this.#session = undefined;
  }

  /** Tells the others that no more traffic should come. */
  leave(): void {
    this.#hasLeft = true;
    this.#hosts.stop();
    this.#farHosts.stop();
    this.#session?.leave();
  }

  async stop(): Promise<void> {
    this.#session?.stop();
    await this.list.flush();
  }
}
